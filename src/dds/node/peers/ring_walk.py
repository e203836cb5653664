"""Reaches index nodes beyond the peer table, by the lookups of a reader: this node's landmarks, and the keepers of its lists.

protocol/landmarks.py says which nodes are landmarks. Source: docs/spec/discovery.md, "Beyond the peer table".
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.node.part import Part
from dds.node.peers.host import PeerHost
from dds.node.peers.index_node import IndexNode
from dds.node.peers.questions import LISTS_TIMEOUT_S, TIMEOUT_S
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID
from dds.protocol.landmarks import LOOK_UP_FROM_PEERS, landmark_buckets
from dds.protocol.peers import FROM_RING
from dds.protocol.providers import REPLICAS
from dds.runtime.tasks import gather_all
from dds.runtime.workers import Wait, Worker
from dds.wire.codec import encode
from dds.wire.discovery import NODE_PATH, SIGNED_RECORD_BYTES_MAX
from dds.wire.providers import PROVIDERS_PATH, ProviderList, ProviderLists

PAUSE_S_MIN: Final = 15.0  # after the start; doubled after each walk
PAUSE_S_MAX: Final = 3600.0
REQUESTS_AT_ONCE: Final = 16


class RingWalk(Part):
    """`network` returns the node's own client."""

    def __init__(self, peers: PeerHost, index: IndexNode, network: Callable[[], Awaitable[Network]]) -> None:
        self._peers, self._index, self._network = peers, index, network
        self._pause_s = PAUSE_S_MIN
        self._room = asyncio.Semaphore(REQUESTS_AT_ONCE)

    def jobs(self) -> Mapping[str, Worker]:
        return {"landmarks": Worker(self._step, first=Wait(PAUSE_S_MIN))}

    async def _step(self) -> Wait:
        if len(self._peers.table) >= LOOK_UP_FROM_PEERS:
            await self.meet_landmarks()
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
        return Wait(self._pause_s)

    async def meet_landmarks(self) -> None:
        """Swap records with the landmarks that are new. That also tells this node's neighbours of it."""
        network, table, most = await self._network(), self._peers.table, SIGNED_RECORD_BYTES_MAX

        async def meet(node: NodeID) -> None:
            with suppress(DDSError):
                async with self._room:
                    raw = await network.client.put(
                        node, NODE_PATH, self._peers.own_record(), max_bytes=most, timeout_s=TIMEOUT_S
                    )
                self._peers.offer(raw, FROM_RING)
                self._peers.report(node, True)

        found = await gather_all([network.find_keepers(bucket, table.own_id) for bucket in landmark_buckets(table.own_id)])
        known = {table.own_id, *(peer.node_id for peer in table if peer.answers)}
        await gather_all([meet(node) for node in sorted({node for nodes in found for node in nodes} - known)])

    async def send_lists(self, lists: Sequence[ProviderList]) -> list[ProviderLists]:
        """Send each list to the REPLICAS nearest nodes that take it. Returns the requests.

        Raises:
            UnavailableError: no other node has taken any.
        """
        network, own_id = await self._network(), self._peers.table.own_id
        found = await gather_all([network.find_keepers(each.bucket) for each in lists])
        tried, failed, requests = set[tuple[NodeID, int]](), set[NodeID](), list[ProviderLists]()

        async def send(node: NodeID, message: ProviderLists) -> None:
            requests.append(message)
            try:
                async with self._room:
                    if node == own_id:
                        await self._index.keep(node, message)
                    else:
                        await network.client.post(node, PROVIDERS_PATH, encode(message), max_bytes=0, timeout_s=LISTS_TIMEOUT_S)
            except DDSError:
                failed.add(node)

        while True:
            due = defaultdict[NodeID, list[ProviderList]](list)
            for each, nodes in zip(lists, found, strict=True):
                for node in [node for node in nodes if node not in failed][:REPLICAS]:
                    if (node, each.bucket) not in tried:
                        tried.add((node, each.bucket))
                        due[node].append(each)
            if not due:
                break
            await gather_all([send(node, ProviderLists(self._peers.own_record(), its)) for node, its in due.items()])
        if {node for node, _ in tried} <= {own_id, *failed}:
            raise UnavailableError("no index node takes this node's lists", hint="check its connection: dds doctor")
        return requests
