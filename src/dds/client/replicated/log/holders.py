"""Reads from and writes to the holders of a log, which heads/holders.py finds. Writers, readers and new holders use this.

Every reply is verified; a node that sends a forgery, or lacks the route, counts as unreachable. protocol/log.py decides what
the answers prove. Source: docs/spec/log.md.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.replicated.heads.holders import HEARING_S, LINGER_S, TIMEOUT_S, Poll, ledger_group, wait_for_late, wait_until
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import (
    ContentRefused,
    DDSError,
    FormatError,
    IntegrityError,
    LogBehind,
    LogFenced,
    LogSealed,
    NotEnoughNodes,
    PeerRefused,
)
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.group import Group, is_heard
from dds.protocol.heads import Replica as HeadReplica
from dds.protocol.heads import write_quorum
from dds.protocol.log import NO_FENCE, Marks, Progress, Replica, copies_on, is_behind, is_renewal, survey_quorum, votes
from dds.protocol.log_anchor import anchor_of
from dds.protocol.log_compression import compressed
from dds.runtime.tasks import gather_all
from dds.wire.api import FOR_UPKEEP
from dds.wire.log import (
    FETCHED_MAX,
    LOG_PATH,
    MESSAGE_BYTES_MAX,
    VARIANT_BYTES,
    Batch,
    BatchID,
    Fence,
    FullLogReply,
    Header,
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
from dds.wire.standing import Query

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

log = logging.getLogger(__name__)

HEDGE_S: Final = 1.0  # how long a write waits for the preferred holders before it goes to all
VERIFIED_MAX: Final = 64  # most holders send the same few signed bytes
SHORT_HINT: Final = "try again when more nodes are online"

Answers = dict[NodeID, Replica]


async def count_denials(network: Network, nodes: Iterable[NodeID], content: CID) -> int:
    """Count the nodes that say that the content is on their denylist."""

    async def denies(node: NodeID) -> bool:
        path, timeout_s = f"/v1/content/{cid_text(content)}?{FOR_UPKEEP}", network.connections.wait_s(TIMEOUT_S)
        try:
            await network.client.get(node, path, max_bytes=MESSAGE_BYTES_MAX, timeout_s=timeout_s)
        except DDSError as error:
            return isinstance(error, PeerRefused) and error.remote_code == ContentRefused.code
        return False

    return sum(await gather_all([denies(node) for node in set(nodes)]))


class _Write(NamedTuple):
    request: LogRequest
    marks: Marks
    writer: Progress
    query: Query
    acked: Answers
    sealed: set[NodeID]

    def add(self, node: NodeID, replica: Replica) -> None:
        check_writer(self.writer, replica)
        if replica.sealed >= self.writer.epoch:
            self.sealed.add(node)
        elif replica.fence.value.epoch == self.writer.epoch and not replica.is_behind:
            self.acked[node] = replica


def check_writer(writer: Progress, replica: Replica, fence_epoch: int = 0) -> None:
    """Check a holder's state against the writer's. Only the writer's own signatures count, so no holder can stop it.
    `fence_epoch` is the epoch that it is renewing to, if any.

    Raises:
        LogFenced, LogBehind: the writer must stop.
    """
    epoch, own = replica.fence.value.epoch, fence_epoch or writer.epoch
    if epoch > own and not is_renewal(epoch, own):
        raise LogFenced("another writer has opened this log", hint="stop one of them, and open it again")
    if epoch > own or is_behind(writer, replica.tail, replica.marks.newest.value):
        message = "the log has later writes of this writer: its machine was put back to an earlier state"
        raise LogBehind(message, hint="open it again")


class Holders:
    """The holders of one log. Call `find` first. `key` is empty until a holder names it. `own`: the asking node, if any."""

    def __init__(
        self, network: Network, ledger: LedgerClient | None, anchor: SegmentID, key: bytes, room_bytes: int, own: bytes = b""
    ) -> None:
        self.key, self.group = key, Group(0, ())
        self.what = "a log"  # for messages
        self.copies = self.former_copies = 0
        self._network, self._ledger, self._anchor, self._room_bytes, self._own = network, ledger, anchor, room_bytes, own
        self._claimed_copies: dict[NodeID, int] = {}
        self._preferred: list[NodeID] = []
        self._busy: Counter[NodeID] = Counter()  # requests that still run in the background
        self._late: set[NodeID] = set()  # missed a thorough survey, and have not answered since
        self.unfetched: set[NodeID] = set()  # their last request for batches failed
        self._marked: dict[NodeID, Marks] = {}
        self._verified = lru_cache(VERIFIED_MAX)(verified)
        self._compressed = lru_cache(1)(compressed)

    @property
    def preferred(self) -> list[NodeID]:
        """The holders that acknowledged the last write."""
        return self._preferred[: self.copies]

    async def find(self, *, thorough: bool = False) -> bool:
        """Find the current holders. Returns False if there is no anchor. Without a ledger, `thorough` waits for every node.

        Raises:
            DDSError: the ledger cannot be read.
        """
        if self._ledger is None:
            return await self._find_claims(thorough)
        if (group := await ledger_group(self._ledger, self._anchor)) is not None:
            await self.use(group)
        return group is not None

    async def use(self, group: Group) -> None:
        """Use these holders, which the ledger has named."""
        assert group.encoding is not None
        self.group, self.copies, self.former_copies = group, group.encoding.copies, group.former.copies if group.former else 0
        await find_addresses(self._network, [node for node in group.nodes if node != self._own])

    async def find_as_holder(self, group: Group | None, copies: int, claim: tuple[int, bytes]) -> bool:
        """As `find`, for the node `own`. Without a `group` it relies on its own share for `copies` (m + 1) and for its `claim`
        of the width and its shares.
        """
        if group is not None:
            await self.use(group)
            return True
        poll = Poll(self._network, self._anchor, b"", is_holder=True)
        poll.add_own(NodeID(self._own), HeadReplica(), claim)
        await poll.search(lambda: (claimed := poll.claimed) is not None and len(claimed.holders) >= claimed.width)
        self.group, self.copies = poll.claimed or self.group, copies
        return poll.claimed is not None

    async def _find_claims(self, thorough: bool) -> bool:
        poll = Poll(self._network, self._anchor, b"")

        def is_enough() -> bool:
            group = poll.claimed
            return group is not None and len(group.holders) >= (group.width if thorough else write_quorum(group.width))

        await poll.search(is_enough)
        if poll.claimed is None and 2 * poll.silent >= len(poll.asked):
            raise NotEnoughNodes(f"cannot find the holders of {self.what}: most nodes do not answer", hint=SHORT_HINT)
        self.group = poll.claimed or self.group
        return poll.claimed is not None

    async def former(self) -> list[NodeID]:
        """Return the nodes that may be former holders. One whose share is gone looks like any other node."""
        if self._network.is_small:
            return self._network.storing_nodes()
        poll = Poll(self._network, self._anchor, b"", is_holder=True)
        await poll.search(
            lambda: len(poll.answers.keys() - set(self.group.nodes)) >= (self.group.former_width or self.group.width)
        )
        return list(poll.asked)

    # -- reading ----------------------------------------------------------------------------------------------------------

    def has_quorum(self, answers: Answers) -> bool:
        return bool(self.copies) and votes(self.group, answers) >= survey_quorum(self.group.width, self.copies)

    def too_few(self, answers: Answers, needed: int = 0) -> NotEnoughNodes:
        return self._too_few(votes(self.group, answers), needed or survey_quorum(self.group.width, self.copies or 1))

    def _too_few(self, known: int, needed: int) -> NotEnoughNodes:
        message = f"{known} of the {self.group.width} holders of {self.what} answer, and {needed} are needed"
        return NotEnoughNodes(message, hint=SHORT_HINT, needed=needed, known=known)

    async def survey(
        self,
        report: Report,
        fence: bytes = b"",
        others: Iterable[NodeID] = (),
        is_enough: Callable[[Answers], bool] | None = None,
        *,
        thorough: bool = False,
    ) -> Answers:
        """Ask all holders, and `others`. Returns when all have answered or failed, or LINGER_S after a quorum has. `thorough`
        waits up to HEARING_S for the rest, because the first to answer may have been rolled back without knowing it.
        """
        request, answers = LogRequest(self._anchor, self.key, fence, report=report), Answers()
        pending: dict[asyncio.Task[None], NodeID] = {}
        awaited = {node for node in (*self.group.nodes, *others) if node != self._own}

        def start(node: NodeID, query: Query) -> None:
            pending[task := asyncio.create_task(ask(node, query))] = node
            self._network.connections.detach(task)

        async def ask(node: NodeID, query: Query) -> None:
            replica = await self._replica(node, request, query)
            awaited.discard(node)
            if replica is not None:
                answers[node] = replica
                self._late.discard(node)
                if not (self._own or query.compare) and self.group.should_compare(node, replica):
                    start(node, Query(compare=True))

        def has_heard() -> bool:
            silent = self.group.width - len(self.group.voters(answers))
            return awaited <= self._late or (not self._own and is_heard(self.copies, silent))

        for node in dict.fromkeys((*self.group.nodes, *others)):
            if node in awaited:
                start(node, Query())
        wait_s = self._network.connections.wait_s
        await wait_until(pending, lambda: (is_enough or self.has_quorum)(answers), wait_s(HEARING_S) if self._own else None)
        await wait_for_late(self._network, pending, LINGER_S, is_holder=bool(self._own))
        if thorough:
            await wait_for_late(self._network, pending, HEARING_S, has_heard, is_holder=bool(self._own))
            self._late |= awaited
        self._preferred = self._preferred or random.SystemRandom().sample(list(answers), len(answers))
        return dict(answers)

    def forget_lateness(self) -> None:
        """Make the next thorough survey wait for every holder again."""
        self._late.clear()

    async def seal(self, fence: Verified[Fence], answers: Answers) -> Answers:
        """Make the nodes that gave these answers refuse further writes of that epoch, and return their listings."""
        request = LogRequest(self._anchor, self.key, fence.raw, report=Report.LISTING)
        sealed = await gather_all([self._replica(node, request, Query(seal=True)) for node in answers])
        return {node: replica for node, replica in zip(answers, sealed, strict=True) if replica is not None}

    async def fetch(self, *listings: Mapping[NodeID, Iterable[BatchID]]) -> AsyncIterator[list[VerifiedBatch]]:
        """Yield each listed batch that can be fetched, once, preferring earlier `listings`. A holder that returns nothing is
        not asked again. A batch with withheld posts is requested from every holder that lists it, and comes last.
        """
        whole, partial = set[BatchID](), dict[BatchID, VerifiedBatch]()
        for node, listing in (each for some in listings for each in some.items()):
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
        reply = await self._call(node, LogRequest(self._anchor, fetch=pack_ids(ids)), Query())
        if reply is None:
            self.unfetched.add(node)
        else:
            self.unfetched.discard(node)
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

    async def write(
        self, fence: Verified[Fence], marks: Marks, batch: Batch | None, *, to_all: bool = False, writer: Progress | None = None
    ) -> None:
        """Return when m + 1 holders have the marks and the batch on disk. With `to_all`, wait briefly for the others too.

        Raises:
            LogFenced, LogSealed, LogBehind, NotEnoughNodes; or the ledger cannot be read.
        """
        writer = writer or Progress(fence.value.epoch, None)
        write = _Write(
            LogRequest(self._anchor, self.key, fence.raw, batch=batch), marks, writer, Query(end=writer.end), {}, set()
        )
        await self._write(write, to_all=False)
        if self._missing(write) and not write.sealed and await self.find(thorough=True):  # holders may have been replaced
            await self._write(write, to_all=True)
        if self._missing(write):
            if write.sealed or any(self.group.should_compare(*each) for each in write.acked.items()):
                raise LogSealed("the holders of a log are changing", hint="try again shortly")
            raise self._too_few(copies_on(self.group, write.acked), self.copies)
        self._preferred = list(dict.fromkeys([*write.acked, *self._preferred]))
        others = [node for node in self.group.nodes if to_all and node not in write.acked]
        pending = {asyncio.create_task(self._offer(node, write)): node for node in others}
        for task, node in pending.items():
            self._detach(task, node)
        if pending:  # a program that ends now would cancel them, and those holders would go on serving dropped records
            await wait_for_late(self._network, pending, HEDGE_S, is_holder=bool(self._own))

    def _missing(self, write: _Write) -> int:
        return max(0, self.copies - copies_on(self.group, write.acked))

    async def _write(self, write: _Write, *, to_all: bool) -> None:
        """Try the holders of the last write first: only they can detect that the writer was rolled back."""
        nodes, loop = self.group.nodes, asyncio.get_running_loop()
        waiting = [node for node in dict.fromkeys([*self._preferred, *nodes]) if node in nodes]
        silence, avoided = self._network.connections.silence, self._network.ranking.avoided
        waiting.sort(key=lambda node: (silence.has_lasted(node), self._busy[node] > 0, avoided(node, loop.time())))
        running: dict[asyncio.Task[Replica | None], NodeID] = {}
        began_s = loop.time()
        hedge_at = began_s + self._network.connections.wait_s(HEDGE_S)
        try:
            while (missing := self._missing(write)) and (waiting or running) and len(write.sealed) <= len(nodes) - self.copies:
                while waiting and (to_all or len(running) < missing):
                    node = waiting.pop(0)
                    running[asyncio.create_task(self._offer(node, write))] = node
                timeout_s = hedge_at - loop.time() if waiting else None
                done, _ = await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                to_all |= not done
                for task in done:
                    node, replica = running.pop(task), task.result()
                    if replica is not None:
                        write.add(node, replica)
            if not missing:
                silence.suspect([node for node in running.values() if node in self.preferred], loop.time() - began_s)
        finally:
            for task, node in running.items():
                self._detach(task, node)

    def _detach(self, task: asyncio.Task[Replica | None], node: NodeID) -> None:
        self._busy[node] += 1
        task.add_done_callback(lambda _: self._busy.subtract([node]))
        self._network.connections.detach(task)

    async def _offer(self, node: NodeID, write: _Write) -> Replica | None:
        """Send a write to one node. The marks are included until it has them, because they let it free space."""
        request = write.request if self._marked.get(node) is write.marks else replace(write.request, marks=write.marks.raw)
        replica = await self._replica(node, request, write.query)
        if replica is not None and not replica.is_behind and replica.sealed < write.writer.epoch:
            self._marked[node] = write.marks
        return replica

    # -- one request ------------------------------------------------------------------------------------------------------

    async def _replica(self, node: NodeID, request: LogRequest, query: Query) -> Replica | None:
        reply = await self._call(node, request, query)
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
        if self.group.encoding is None and not self._own and node not in self._claimed_copies:
            self._claimed_copies[node] = min(reply.copies, self.group.width)
            self.copies = Counter(self._claimed_copies.values()).most_common(1)[0][0]
        return replica

    def _verify(self, reply: FullLogReply) -> Replica:
        if reply.standing is None:
            raise FormatError("the reply lacks the holder's standing")
        key, network, listing = self.key, self._network.name, unpack_ids(reply.listing)
        ends = (reply.variants[at : at + VARIANT_BYTES] for at in range(0, len(reply.variants), VARIANT_BYTES))
        return Replica(
            self._verified(key, network, reply.fence, Fence) if reply.fence else NO_FENCE,
            Marks().merge(self._verified(key, network, raw, Mark) for raw in reply.marks) if reply.marks else Marks(),
            self._verified(key, network, reply.tail, Header).value if reply.tail else None,
            frozenset(listing),
            reply.joined,
            reply.standing,
            reply.sealed,
            dict(zip(listing, ends, strict=False)),
            reply.is_behind,
        )

    async def _call(self, node: NodeID, request: LogRequest, query: Query) -> FullLogReply | None:
        timeout_s = self._network.connections.wait_s(TIMEOUT_S)
        smaller = None if request.batch is None else self._compressed(request.batch)
        sent = request if smaller is None else replace(request, batch=smaller)
        try:
            return await self._network.client.call(
                node, LOG_PATH + query.text, sent, FullLogReply, max_bytes=MESSAGE_BYTES_MAX, timeout_s=timeout_s
            )
        except DDSError as error:
            if not self._own:
                self._network.connections.silence.failed(node, error)
            log.debug("node %s does not serve a log: %s", id_text(node), error.message)
            return None
