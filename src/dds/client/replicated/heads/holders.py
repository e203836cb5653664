"""Finds the holders of an anchor, for heads and logs, and asks them for a head in parallel. Nodes use this too.

Every reply is verified; a node that sends a forgery, or lacks the route, counts as unreachable. protocol/heads.py decides what
the answers prove. Source: docs/spec/heads.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from dds.client.discovery.holders import NODES_ASKED_MAX, find_addresses, referred_holders
from dds.client.discovery.network import Network
from dds.client.discovery.silence import GONE_S
from dds.ledger.records import ENDED, SEGMENTS, Holding
from dds.primitives.errors import DDSError, FormatError, IntegrityError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.group import Group, claimed_group, is_heard, registered_group
from dds.protocol.heads import EMPTY, Replica, is_read, merged, write_quorum
from dds.protocol.lookup import Lookup
from dds.runtime.tasks import gather_all
from dds.wire.heads import (
    HEADS_PATH,
    MESSAGE_BYTES_MAX,
    NOTHING,
    FullHeadReply,
    HeadRequest,
    Numbered,
    anchor_of,
    verify_promise,
    verify_record,
)
from dds.wire.providers import segment_key
from dds.wire.standing import Query

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

log = logging.getLogger(__name__)

TIMEOUT_S: Final = 15.0
HEARING_S: Final = GONE_S  # the wait for slow nodes before an irreversible decision
SAMPLED_FIRST: Final = 8  # known nodes to ask first, if the provider index did not suffice
LINGER_S: Final = 0.3  # the wait once enough have answered: fast liars must not drown out honest holders


async def look_up_group(ledger: LedgerClient, anchor: SegmentID) -> Lookup[Group]:
    """Find the current holders. They are absent only if the ledger proves that it has no such anchor."""
    try:
        if (entry := await ledger.find(SEGMENTS, anchor)) is None:
            return Lookup()
        numbers = [each.node for each in entry.assignments if each.state == Holding.ACTIVE]
        return Lookup(registered_group(entry, dict(zip(numbers, await ledger.node_ids(numbers), strict=True))))
    except DDSError as error:
        return Lookup(doubt=error)


async def ledger_group(ledger: LedgerClient, anchor: SegmentID) -> Group | None:
    """As `look_up_group`, but raises DDSError if the ledger cannot be read."""
    return (await look_up_group(ledger, anchor)).certain()


async def has_lapsed(ledger: LedgerClient, anchor: SegmentID) -> bool:
    """Whether the anchor expired so recently that nodes may still hold it. Raises as `ledger_group`."""
    ended = await ledger.find(ENDED, anchor)
    return ended is not None and not ended.is_removed


async def wait_until(
    pending: Collection[asyncio.Task[None]], is_enough: Callable[[], bool], timeout_s: float | None = None
) -> None:
    """Wait until `is_enough`, until all requests have ended, or until the timeout."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while (running := [task for task in pending if not task.done()]) and not is_enough():
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)


async def wait_for_late(
    network: Network,
    pending: Mapping[asyncio.Task[Any], NodeID],
    local_s: float,
    is_enough: Callable[[], bool] = lambda: False,
    *,
    is_holder: bool,
) -> None:
    """Wait for answers beyond a quorum. A holder's vote rests on them, so it waits in full even for a node that was silent."""
    if is_holder:
        await wait_until(pending, is_enough, network.connections.wait_s(local_s))
    else:
        await network.connections.silence.wait(pending, local_s, is_enough)


class Poll:
    """One offer to the holders of one anchor, and their answers. `key` is empty until a holder has named it.

    A holder without a vote is asked to compare with the others and answer again, unless the sender `is_holder` itself.
    """

    def __init__(
        self,
        network: Network,
        anchor: SegmentID,
        key: bytes,
        offer: Replica = EMPTY,
        query: Query = Query(),  # noqa: B008 - immutable
        *,
        is_holder: bool = False,
    ) -> None:
        self.key = key
        self.answers: dict[NodeID, Replica] = {}
        self.asked: set[NodeID] = set()
        self._network, self._anchor, self._query, self._is_holder = network, anchor, query, is_holder
        self._group: Group | None = None
        self._request = HeadRequest(anchor, key, offer.promise.raw, offer.record.raw)
        self._claims: dict[NodeID, tuple[int, bytes]] = {}  # from every node that replied, holder or not
        self._promises = {b"": NOTHING, offer.promise.raw: offer.promise}  # verified once: most holders send the same bytes
        self._records = {b"": NOTHING, offer.record.raw: offer.record}
        self._pending: dict[asyncio.Task[None], NodeID] = {}
        self._waited_for: set[NodeID] = set()  # their first answers are outstanding
        self._asked_to_compare: set[NodeID] = set()  # already asked to compare
        self._is_heard = False

    @property
    def newest(self) -> Numbered:
        return merged(self.answers.values()).record

    @property
    def claimed(self) -> Group | None:
        return claimed_group(self._claims)

    @property
    def silent(self) -> int:
        return len(self.asked - self._claims.keys())

    @property
    def holders(self) -> tuple[int, list[NodeID]]:
        """The anchor's width, and the nodes that have answered and claim a share."""
        claims = {node: width for node, (width, indices) in self._claims.items() if indices}
        return max(claims.values(), default=1), [*claims]

    def has_quorum(self) -> bool:
        """Whether a quorum of the nodes that claim to be holders has answered."""
        return (group := self.claimed) is not None and is_read(group, self.answers)

    def has_record(self) -> bool:
        return self.newest != NOTHING and self.has_quorum()

    def add_own(self, node: NodeID, replica: Replica, claim: tuple[int, bytes]) -> None:
        """Add the asking holder's own answer. `claim` is the anchor's width and the holder's shares."""
        self.asked.add(node)
        self.answers[node], self._claims[node] = replica, claim

    async def ask(self, nodes: Iterable[NodeID], is_enough: Callable[[], bool]) -> None:
        """Ask the nodes that were not asked yet. Returns when all have answered or failed, or LINGER_S after `is_enough`."""
        for node in [each for each in dict.fromkeys(nodes) if each not in self.asked][:NODES_ASKED_MAX]:
            self.asked.add(node)
            self._waited_for.add(node)
            self._is_heard = False
            self._start(node, self._query)
        for node in self.answers:
            self._ask_to_compare(node)
        wait_s = self._network.connections.wait_s
        await wait_until(self._pending, is_enough, wait_s(HEARING_S) if self._is_holder else None)
        await wait_for_late(self._network, self._pending, LINGER_S, is_holder=self._is_holder)

    async def hear(self) -> None:
        """Wait up to HEARING_S for slow nodes: those that have answered may have been rolled back without knowing it."""

        def is_enough() -> bool:
            if (group := self._group or self.claimed) is None or self._is_holder:
                return not self._waited_for
            late = self._waited_for if self._group is None else self._waited_for.intersection(group.nodes)
            return not late or is_heard(write_quorum(group.width), group.width - len(group.voters(self.answers)))

        if not self._is_heard:
            await wait_for_late(self._network, self._pending, HEARING_S, is_enough, is_holder=self._is_holder)
        self._is_heard = True

    def _start(self, node: NodeID, query: Query) -> None:
        self._pending[task := asyncio.create_task(self._ask(node, query))] = node
        self._network.connections.detach(task)

    def _ask_to_compare(self, node: NodeID) -> None:
        answer, group = self.answers[node], self._group
        lacks_vote = (
            (not answer.standing.is_sure and bool(self._claims[node][1]))
            if group is None
            else group.should_compare(node, answer)
        )
        if lacks_vote and not self._is_holder and node not in self._asked_to_compare:
            self._asked_to_compare.add(node)
            self._start(node, self._query._replace(compare=True))

    async def tell(self, nodes: Iterable[NodeID]) -> None:
        """Send the offer, and wait for every answer."""
        await gather_all([self._ask(node, self._query) for node in nodes])

    async def ask_group(self, group: Group, is_enough: Callable[[], bool]) -> None:
        if self._group is None:  # a node that has denied a share may have answered just before the anchor was stored
            for node in self._claims.keys() & set(group.nodes) - self.answers.keys():
                self.asked.remove(node)
                del self._claims[node]
        self._group = group
        await find_addresses(self._network, [node for node in group.nodes if node not in self.asked])
        await self.ask(group.nodes, is_enough)

    async def search(self, is_enough: Callable[[], bool]) -> None:
        """Find holders without the ledger, trying costlier methods until `is_enough`."""
        network = self._network
        if network.is_small:
            await self.ask(network.storing_nodes(), is_enough)
        if not is_enough():
            search = network.search_providers(segment_key(self._anchor))
            await search.finish()
            await self.ask((node for _, node in search.fragment_holders()), is_enough)
        for count in (SAMPLED_FIRST, NODES_ASKED_MAX):
            if not is_enough():
                await self.ask(network.storing_nodes()[:count], is_enough)
        if not is_enough() and self.answers:
            await self.ask((node for _, node in await referred_holders(network, self._anchor, list(self.answers))), is_enough)

    async def _ask(self, node: NodeID, query: Query) -> None:
        timeout_s = self._network.connections.wait_s(TIMEOUT_S)
        try:
            reply = await self._network.client.call(
                node, HEADS_PATH + query.text, self._request, FullHeadReply, max_bytes=MESSAGE_BYTES_MAX, timeout_s=timeout_s
            )
            if reply.width:
                self.answers[node] = self._verified(reply)
            self._claims[node] = reply.width, reply.indices
            if reply.width:
                self._ask_to_compare(node)
        except DDSError as error:
            log.debug("node %s gives no head: %s", id_text(node), error.message)
        finally:
            self._waited_for.discard(node)

    def _verified(self, reply: FullHeadReply) -> Replica:
        if reply.standing is None:
            raise FormatError("the reply lacks the holder's standing")
        if reply.key and not self.key:
            if anchor_of(reply.key).segment != self._anchor:
                raise IntegrityError("the key does not belong to this anchor")
            self.key = reply.key
        if reply.promise not in self._promises:
            self._promises[reply.promise] = verify_promise(self.key, self._network.name, reply.promise)
        if reply.record not in self._records:
            self._records[reply.record] = verify_record(self.key, reply.record)
        return Replica(self._promises[reply.promise], self._records[reply.record], reply.joined, reply.standing)
