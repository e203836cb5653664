"""Gives a node's client the address of any node that the ledger names: from the peer table, or else from the provider index.

Source: docs/spec/discovery.md, "Beyond the peer table".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from cachetools import FIFOCache

from dds.client.discovery.address_finder import AddressFinder
from dds.client.discovery.connections import Connections
from dds.client.discovery.directory import Directory
from dds.client.discovery.providers import IndexClient
from dds.node.peers.questions import PeerRequests
from dds.primitives.errors import PeerUnreachable
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.addresses import dial_addresses
from dds.protocol.landmarks import LOOK_UP_FROM_PEERS
from dds.protocol.peers import PeerTable
from dds.protocol.providers import ASKED_MAX, Ring, is_member
from dds.runtime.tasks import gather_all
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import ClientConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.wire.discovery import NodeRecord
from dds.wire.providers import bucket_of

FOUND_KEPT_MS: Final = 15 * 60_000
MISSING_KEPT_MS: Final = 60_000
RESULTS_KEPT_MAX: Final = 4096
LOOKUPS_AT_ONCE: Final = 16

Learn = Callable[[NodeID], Awaitable[None] | None]  # as `AddressLookup.learn`; use it through `locate`


async def locate(learn: Learn, node: NodeID) -> None:
    """Make the node's address known to the client. Raises PeerUnreachable if none is found."""
    if (lookup := learn(node)) is not None:
        await lookup


async def dialable(learn: Learn, nodes: Iterable[NodeID]) -> list[NodeID]:
    """Locate these nodes, and return those that were found. An address that is not found is no fault of its node."""

    async def found(node: NodeID) -> NodeID | None:
        with suppress(PeerUnreachable):
            await locate(learn, node)
            return node
        return None

    return [node for node in await gather_all([found(node) for node in nodes]) if node is not None]


class AddressLookup:
    def __init__(
        self,
        key: SigningKey,
        client: PeerClient,
        table: PeerTable,
        requests: PeerRequests,
        bandwidth: Bandwidth,
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        self._key, self._client, self._table, self._requests = key, client, table, requests
        self._bandwidth, self._clock_ms = bandwidth, clock_ms
        self._results = FIFOCache[NodeID, tuple[int, NodeRecord | None]](RESULTS_KEPT_MAX)  # each with the time of its lookup
        self._room = asyncio.Semaphore(LOOKUPS_AT_ONCE)

    def learn(self, node: NodeID) -> Awaitable[None] | None:
        """Give the client the node's addresses, or return the lookup that will. Either may raise PeerUnreachable."""
        if len(self._table) >= LOOK_UP_FROM_PEERS and not self._table.is_up_to_date(node, self._clock_ms()):
            return self._look_up(node)
        self._requests.learn(node)
        return None

    def found(self, node: NodeID) -> NodeRecord | None:
        """The record from the node's last lookup, unless the peer table has one as new."""
        (_, record), peer = self._results.get(node, (None, None)), self._table.get(node)
        return None if record is None or (peer is not None and peer.seq >= record.seq) else record

    async def _look_up(self, node: NodeID) -> None:
        at_ms, record = self._results.get(node, (None, None))
        if at_ms is None or abs(self._clock_ms() - at_ms) >= (FOUND_KEPT_MS if record else MISSING_KEPT_MS):
            async with self._room:
                record = await self._search(node)
            self._results[node] = self._clock_ms(), record
        if (newer := self.found(node)) is None:
            self._requests.learn(node)
        else:
            self._client.learn(node, dial_addresses(newer))

    async def _search(self, node: NodeID) -> NodeRecord | None:
        """Follow referrals to the node's own bucket. A new client knows no address from before the node moved."""
        network, now_ms = self._table.network, self._clock_ms()
        members = {peer.node_id: peer.raw for peer in self._table if is_member(peer, now_ms) and peer.node_id != node}
        async with PeerClient(self._key, network=network, bandwidth=self._bandwidth) as client:
            directory, connections = Directory(ClientConfig(network), client, self._clock_ms), Connections(client, dict)
            directory.learn([members[each] for each in Ring(members).nearest(bucket_of(node), ASKED_MAX)], are_referrals=True)
            try:
                await AddressFinder(directory, IndexClient(client, directory, connections)).search(node)
            finally:
                await connections.close()
            return directory.latest(node)
