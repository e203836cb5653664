"""Finding the holders of a log, reading from them and writing to them. Writers, readers and new holders all use this.

Every reply is verified; a node that sends a forgery, or lacks the route, counts as silent. What the answers prove is decided in
protocol/log.py. Source: docs/spec/log.md.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from dds.client.find.holders import find_addresses
from dds.client.find.network import Network
from dds.client.heads.holders import LINGER_S, TIMEOUT_S, Poll
from dds.ledger.records import SEGMENTS, Holding
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import ContentRefused, DDSError, IntegrityError, LogFenced, NotEnoughNodes, PeerRefused
from dds.primitives.ids import ID_BYTES, NodeID, SegmentID, id_text
from dds.primitives.units import KIB
from dds.protocol.heads import Group, registered_group, write_quorum
from dds.protocol.log import NO_FENCE, Marks, Replica, survey_quorum, votes
from dds.protocol.log_anchor import anchor_of
from dds.runtime.tasks import gather_all
from dds.wire.api import FOR_UPKEEP
from dds.wire.log import (
    FETCHED_MAX,
    LOG_PATH,
    MESSAGE_BYTES_MAX,
    Batch,
    BatchID,
    Fence,
    Header,
    LogReply,
    LogRequest,
    Mark,
    Report,
    Verified,
    VerifiedBatch,
    pack_ids,
    unpack_ids,
    verified,
    verify_batch,
)

if TYPE_CHECKING:
    from dds.runtime.ledger_client import LedgerClient

log = logging.getLogger(__name__)

HEDGE_S: Final = 1.0  # that a write waits for the preferred holders before it goes to all
VERIFIED_MAX: Final = 64  # most holders send the same few signed bytes
SAMPLED_MAX: Final = 24  # nodes
OLD_PART_MAX: Final = 4  # a log bears 6 of 16 holders that do not answer, and some will be offline
SHORT_HINT: Final = "try again when more nodes are online; nodes of older releases cannot keep logs until they are upgraded"

Answers = dict[NodeID, Replica]


async def has_log_nodes(network: Network) -> bool:
    """Whether an anchor would be of use: few of a sample of nodes run a release without logs."""
    request, is_old = LogRequest(bytes(ID_BYTES)), list[bool]()

    async def ask(node: NodeID) -> None:
        try:
            await network.client.call(node, LOG_PATH, request, LogReply, max_bytes=KIB, timeout_s=TIMEOUT_S)
        except DDSError as error:
            is_old.extend([True] if isinstance(error, PeerRefused) else [])
        else:
            is_old.append(False)

    pending = {asyncio.create_task(ask(node)) for node in network.storing_nodes()[:SAMPLED_MAX]}
    needed = len(pending) / 2
    for task in pending:
        network.connections.detach(task)
    while pending and len(is_old) <= needed:
        _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
    if pending:
        await asyncio.wait(pending, timeout=network.connections.wait_s(LINGER_S))
    return sum(is_old) * OLD_PART_MAX < len(is_old)


async def count_denials(network: Network, nodes: Iterable[NodeID], content: CID) -> int:
    """How many of the nodes say that the content is on their denylist."""

    async def denies(node: NodeID) -> bool:
        path, timeout_s = f"/v1/content/{cid_text(content)}?{FOR_UPKEEP}", network.connections.wait_s(TIMEOUT_S)
        try:
            await network.client.get(node, path, max_bytes=MESSAGE_BYTES_MAX, timeout_s=timeout_s)
        except DDSError as error:
            return isinstance(error, PeerRefused) and error.remote_code == ContentRefused.code
        return False

    return sum(await gather_all([denies(node) for node in set(nodes)]))


class Holders:
    """Of one log. Call `find` first. `key` is empty until a holder has named it. `own`: the node that asks, if it is one."""

    def __init__(
        self, network: Network, ledger: LedgerClient | None, anchor: SegmentID, key: bytes, room_bytes: int, own: bytes = b""
    ) -> None:
        self.key, self.group = key, Group(0, ())
        self.copies = self.former_copies = 0
        self._network, self._ledger, self._anchor, self._room_bytes, self._own = network, ledger, anchor, room_bytes, own
        self._claimed_copies: dict[NodeID, int] = {}
        self._preferred: list[NodeID] = []
        self._busy: Counter[NodeID] = Counter()  # requests that were left behind
        self._marked: dict[NodeID, Marks] = {}
        self._verified = lru_cache(VERIFIED_MAX)(verified)

    @property
    def preferred(self) -> list[NodeID]:
        """Those that acknowledged the last write."""
        return self._preferred[: self.copies]

    async def find(self, *, thorough: bool = False) -> bool:
        """Learn who the holders are now; False if there is no anchor. Without a ledger, `thorough` waits for every node.

        Raises:
            DDSError: the ledger cannot be read.
        """
        if self._ledger is None:
            return await self._find_claims(thorough)
        entry = await self._ledger.find(SEGMENTS, self._anchor)
        if entry is None:
            return False
        numbers = [each.node for each in entry.assignments if each.state == Holding.ACTIVE]
        self.group = registered_group(entry, dict(zip(numbers, await self._ledger.node_ids(numbers), strict=True)))
        self.copies = entry.stripes[0].m + 1
        self.former_copies = entry.former.stripes[0].m + 1 if entry.former else 0
        await find_addresses(self._network, [node for node in self.group.nodes if node != self._own])
        return True

    async def _find_claims(self, thorough: bool) -> bool:
        poll = Poll(self._network, self._anchor, b"")

        def is_enough() -> bool:
            group = poll.claimed
            return group is not None and len(group.holders) >= (group.width if thorough else write_quorum(group.width))

        await poll.search(is_enough)
        if poll.claimed is None and 2 * poll.silent >= len(poll.asked):
            raise NotEnoughNodes("cannot find the holders of a log: most nodes do not answer", hint=SHORT_HINT)
        self.group = poll.claimed or self.group
        return poll.claimed is not None

    async def former(self) -> list[NodeID]:
        """Nodes that have a share of the anchor, be it in the trash, without being holders."""
        poll = Poll(self._network, self._anchor, b"")
        await poll.search(lambda: len(poll.answers.keys() - set(self.group.nodes)) >= self.group.former_width)
        return [node for node in poll.answers if node not in self.group.nodes]

    # -- reading ----------------------------------------------------------------------------------------------------------

    def has_quorum(self, answers: Answers) -> bool:
        return bool(self.copies) and votes(self.group, answers) >= survey_quorum(self.group.width, self.copies)

    def too_few(self, answers: Answers, needed: int = 0) -> NotEnoughNodes:
        known, needed = votes(self.group, answers), needed or survey_quorum(self.group.width, self.copies or 1)
        message = f"{known} of the {self.group.width} holders of a log answer, and {needed} are needed"
        return NotEnoughNodes(message, hint=SHORT_HINT, needed=needed, known=known)

    async def survey(
        self,
        report: Report,
        fence: bytes = b"",
        others: Iterable[NodeID] = (),
        is_enough: Callable[[Answers], bool] | None = None,
    ) -> Answers:
        """Ask all holders, and `others`. Returns when all have answered or failed, or LINGER_S after a quorum has."""
        request, answers = LogRequest(self._anchor, self.key, fence, report=report), Answers()

        async def ask(node: NodeID) -> None:
            if (replica := await self._replica(node, request)) is not None:
                answers[node] = replica

        pending = {asyncio.create_task(ask(node)) for node in (*self.group.nodes, *others) if node != self._own}
        for task in pending:
            self._network.connections.detach(task)
        while pending and not (is_enough or self.has_quorum)(answers):
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        if pending:
            await asyncio.wait(pending, timeout=self._network.connections.wait_s(LINGER_S))
        self._preferred = self._preferred or random.SystemRandom().sample(list(answers), len(answers))
        return dict(answers)

    async def fetch(self, listings: Mapping[NodeID, Iterable[BatchID]]) -> AsyncIterator[list[VerifiedBatch]]:
        """Each listed batch once, as far as anybody gives it. A holder that gives nothing is not asked again. A batch with
        withheld posts is asked of every holder that lists it, and comes last."""
        whole, partial = set[BatchID](), dict[BatchID, VerifiedBatch]()
        for node, listing in listings.items():
            wanted = sorted(set(listing) - whole)
            while wanted and (batches := await self._batches(node, wanted[:FETCHED_MAX])):
                given = {each.header.id: each for each in batches}
                wanted = [each for each in wanted if each not in given]
                partial |= {at: partial[at].completed_by(each) if at in partial else each for at, each in given.items()}
                if page := [partial.pop(at) for at in given if partial[at].is_whole]:
                    whole.update(each.header.id for each in page)
                    yield page
        if partial:
            yield list(partial.values())

    async def _batches(self, node: NodeID, ids: list[BatchID]) -> list[VerifiedBatch]:
        reply = await self._call(node, LogRequest(self._anchor, fetch=pack_ids(ids)))
        found, wanted = {}, set(ids)
        for raw in () if reply is None else reply.batches:
            try:
                batch = verify_batch(self.key, self._network.name, raw)
            except DDSError as error:
                log.info("node %s sent a bad batch: %s", id_text(node), error.message)
                break
            if batch.header.id in wanted:
                found[batch.header.id] = batch
        return list(found.values())

    # -- writing ----------------------------------------------------------------------------------------------------------

    async def write(self, fence: Verified[Fence], marks: Marks, batch: Batch | None, *, to_all: bool = False) -> None:
        """Returns when m + 1 holders have the marks and the batch on disk.

        Raises:
            LogFenced, NotEnoughNodes; or the ledger cannot be read.
        """
        request, acked = LogRequest(self._anchor, self.key, fence.raw, batch=batch), Answers()
        await self._write(request, fence.value.epoch, marks, acked, to_all)
        if votes(self.group, acked) < self.copies and await self.find(thorough=True):  # holders may have been replaced
            await self._write(request, fence.value.epoch, marks, acked, True)
        if votes(self.group, acked) < self.copies:
            raise self.too_few(acked, self.copies)
        self._preferred = list(dict.fromkeys([*acked, *self._preferred]))

    async def _write(self, request: LogRequest, epoch: int, marks: Marks, acked: Answers, to_all: bool) -> None:
        nodes, loop = self.group.nodes, asyncio.get_running_loop()
        waiting = [node for node in dict.fromkeys([*self._preferred, *nodes]) if node in nodes]
        waiting.sort(key=lambda node: (self._busy[node] > 0, self._network.ranking.avoided(node, loop.time())))
        running: dict[asyncio.Task[Replica | None], NodeID] = {}
        hedge_at = loop.time() + self._network.connections.wait_s(HEDGE_S)
        try:
            while (missing := self.copies - votes(self.group, acked)) > 0 and (waiting or running):
                while waiting and (to_all or len(running) < missing):
                    node = waiting.pop(0)
                    running[asyncio.create_task(self._offer(node, request, marks))] = node
                timeout_s = hedge_at - loop.time() if waiting else None
                done, _ = await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                to_all |= not done
                for task in done:
                    node, replica = running.pop(task), task.result()
                    if replica is not None and replica.fence.value.epoch > epoch:
                        raise LogFenced("another writer has opened this log", hint="stop one of them, and open it again")
                    if replica is not None and replica.fence.value.epoch == epoch:
                        acked[node] = replica
        finally:
            for task, node in running.items():
                self._leave_behind(task, node)

    def _leave_behind(self, task: asyncio.Task[Replica | None], node: NodeID) -> None:
        self._busy[node] += 1
        task.add_done_callback(lambda _: self._busy.subtract([node]))
        self._network.connections.detach(task)

    async def _offer(self, node: NodeID, request: LogRequest, marks: Marks) -> Replica | None:
        """The marks go along until the node has them: it frees room by them."""
        replica = await self._replica(node, request if self._marked.get(node) is marks else replace(request, marks=marks.raw))
        if replica is not None:
            self._marked[node] = marks
        return replica

    # -- one request ------------------------------------------------------------------------------------------------------

    async def _replica(self, node: NodeID, request: LogRequest) -> Replica | None:
        reply = await self._call(node, request)
        if reply is None or not reply.copies:
            return None
        try:
            if reply.key and not self.key:
                if (await asyncio.to_thread(anchor_of, reply.key, self._room_bytes)).segment != self._anchor:
                    raise IntegrityError("the key does not belong to this anchor")
                self.key = reply.key
            replica = self._verify(reply)
        except DDSError as error:
            log.info("node %s sent a bad state of a log: %s", id_text(node), error.message)
            return None
        if self._ledger is None and node not in self._claimed_copies:
            self._claimed_copies[node] = min(reply.copies, self.group.width)
            self.copies = Counter(self._claimed_copies.values()).most_common(1)[0][0]
        return replica

    def _verify(self, reply: LogReply) -> Replica:
        key, network = self.key, self._network.name
        return Replica(
            self._verified(key, network, reply.fence, Fence) if reply.fence else NO_FENCE,
            Marks().merge(self._verified(key, network, raw, Mark) for raw in reply.marks) if reply.marks else Marks(),
            self._verified(key, network, reply.tail, Header).value if reply.tail else None,
            frozenset(unpack_ids(reply.listing)),
            reply.joined,
        )

    async def _call(self, node: NodeID, request: LogRequest) -> LogReply | None:
        timeout_s = self._network.connections.wait_s(TIMEOUT_S)
        try:
            return await self._network.client.call(
                node, LOG_PATH, request, LogReply, max_bytes=MESSAGE_BYTES_MAX, timeout_s=timeout_s
            )
        except DDSError as error:
            log.debug("node %s does not serve a log: %s", id_text(node), error.message)
            return None
