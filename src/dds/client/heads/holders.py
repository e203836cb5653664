"""Finding the holders of a head and asking them side by side. Readers, writers and new holders all use this.

Every reply is verified; a node that sends a forgery, or lacks the route, counts as silent. What the answers prove is decided in
protocol/heads.py. Source: docs/spec/heads.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from dds.client.find.holders import NODES_ASKED_MAX, find_addresses, referred_holders
from dds.client.find.network import Network
from dds.ledger.records import SEGMENTS, Holding
from dds.primitives.errors import DDSError, IntegrityError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.heads import EMPTY, Group, Replica, claimed_group, is_read, merged, registered_group
from dds.runtime.tasks import gather_all
from dds.wire.heads import (
    HEADS_PATH,
    MESSAGE_BYTES_MAX,
    NOTHING,
    HeadReply,
    HeadRequest,
    Numbered,
    anchor_of,
    verify_promise,
    verify_record,
)
from dds.wire.providers import segment_key

if TYPE_CHECKING:
    from dds.runtime.ledger_client import LedgerClient

log = logging.getLogger(__name__)

TIMEOUT_S: Final = 15.0
SAMPLED_FIRST: Final = 8  # known nodes, where the provider index did not suffice
LINGER_S: Final = 0.3  # for the other nodes once enough have answered: fast liars must not drown out honest holders


async def ledger_group(ledger: LedgerClient, anchor: SegmentID) -> Group | None:
    """The holders now; None if the ledger proves that it has no such anchor.

    Raises:
        DDSError: the ledger cannot be read.
    """
    entry = await ledger.find(SEGMENTS, anchor)
    if entry is None:
        return None
    numbers = [each.node for each in entry.assignments if each.state == Holding.ACTIVE]
    return registered_group(entry, dict(zip(numbers, await ledger.node_ids(numbers), strict=True)))


class Poll:
    """One offer to the holders of one anchor, and their answers. `key` is empty until a holder has named it."""

    def __init__(self, network: Network, anchor: SegmentID, key: bytes, offer: Replica = EMPTY) -> None:
        self.key = key
        self.answers: dict[NodeID, Replica] = {}
        self.asked: set[NodeID] = set()
        self._network, self._anchor = network, anchor
        self._request = HeadRequest(anchor, key, offer.promise.raw, offer.record.raw)
        self._claims: dict[NodeID, tuple[int, bytes]] = {}  # of all that replied, holders or not
        self._promises = {b"": NOTHING, offer.promise.raw: offer.promise}  # verified: most holders send the same bytes
        self._records = {b"": NOTHING, offer.record.raw: offer.record}
        self._pending: set[asyncio.Task[None]] = set()

    @property
    def newest(self) -> Numbered:
        return merged(self.answers.values()).record

    @property
    def claimed(self) -> Group | None:
        return claimed_group(self._claims)

    @property
    def silent(self) -> int:
        return len(self.asked - self._claims.keys())

    def has_quorum(self) -> bool:
        """Of the nodes that claim to be holders."""
        return (group := self.claimed) is not None and is_read(group, self.answers)

    def has_record(self) -> bool:
        return self.newest != NOTHING and self.has_quorum()

    async def ask(self, nodes: Iterable[NodeID], is_enough: Callable[[], bool]) -> None:
        """Ask those that were not asked yet. Returns when all have answered or failed, or LINGER_S after `is_enough`."""
        for node in [each for each in dict.fromkeys(nodes) if each not in self.asked][:NODES_ASKED_MAX]:
            self.asked.add(node)
            task = asyncio.create_task(self._ask(node))
            self._pending.add(task)
            self._network.connections.detach(task)
        while self._pending and not is_enough():
            _, self._pending = await asyncio.wait(self._pending, return_when=asyncio.FIRST_COMPLETED)
        if self._pending:
            _, self._pending = await asyncio.wait(self._pending, timeout=self._network.connections.wait_s(LINGER_S))

    async def tell(self, nodes: Iterable[NodeID]) -> None:
        """Make the offer, and wait for every answer."""
        await gather_all([self._ask(node) for node in nodes])

    async def ask_group(self, group: Group, is_enough: Callable[[], bool]) -> None:
        await find_addresses(self._network, [node for node in group.nodes if node not in self.asked])
        await self.ask(group.nodes, is_enough)

    async def search(self, is_enough: Callable[[], bool]) -> None:
        """Find holders without the ledger, by ever costlier means until `is_enough`."""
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

    async def _ask(self, node: NodeID) -> None:
        timeout_s = self._network.connections.wait_s(TIMEOUT_S)
        try:
            reply = await self._network.client.call(
                node, HEADS_PATH, self._request, HeadReply, max_bytes=MESSAGE_BYTES_MAX, timeout_s=timeout_s
            )
            if reply.width:
                self.answers[node] = self._verified(reply)
            self._claims[node] = reply.width, reply.indices
        except DDSError as error:
            log.debug("node %s gives no head: %s", id_text(node), error.message)

    def _verified(self, reply: HeadReply) -> Replica:
        if reply.key and not self.key:
            if anchor_of(reply.key).segment != self._anchor:
                raise IntegrityError("the key does not belong to this anchor")
            self.key = reply.key
        if reply.promise not in self._promises:
            self._promises[reply.promise] = verify_promise(self.key, self._network.name, reply.promise)
        if reply.record not in self._records:
            self._records[reply.record] = verify_record(self.key, reply.record)
        return Replica(self._promises[reply.promise], self._records[reply.record], reply.joined)
