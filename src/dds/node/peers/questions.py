"""The requests that a node sends to its peers: ping, peer exchange and provider lists.

host.py and protocol/peers.py choose the peers and the timing, and interpret the responses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from dds.client.discovery.queries import peers_of
from dds.node.peers.host import PeerHost
from dds.primitives.errors import PeerUnreachable
from dds.primitives.ids import NodeID, id_text
from dds.protocol.peers import PeerTable
from dds.transport.client import PeerClient
from dds.wire.codec import encode
from dds.wire.discovery import NODE_PATH, SIGNED_RECORD_BYTES_MAX, parse_address
from dds.wire.providers import PROVIDERS_PATH, ProviderLists

TIMEOUT_S: Final = 5.0
LISTS_TIMEOUT_S: Final = 20.0


class PeerRequests:
    """Asks by NodeID, at the addresses that the peer table knows."""

    def __init__(self, client: PeerClient, table: PeerTable, host: Callable[[], PeerHost]) -> None:
        """`host` supplies our record and receives the peer's."""
        self._client, self._table, self._host = client, table, host

    async def probe(self, node: NodeID) -> float:
        """Exchange node records with the peer. Returns the seconds that it took.

        Raises:
            RemoteError
        """
        self.learn(node)
        loop = asyncio.get_running_loop()
        began = loop.time()
        host, limit = self._host(), SIGNED_RECORD_BYTES_MAX
        raw = await self._client.put(node, NODE_PATH, host.own_record(), max_bytes=limit, timeout_s=TIMEOUT_S)
        host.offer(raw, node)
        return loop.time() - began

    async def fetch_peers(self, node: NodeID) -> list[bytes]:
        """Return the peer's new node records, unverified. Ours is sent first, so two nodes joining at once find each other.

        Raises:
            RemoteError
        """
        await self.probe(node)
        known = [peer.raw for peer in self._table if peer.raw]
        return await peers_of(self._client, node, timeout_s=TIMEOUT_S, known=known)

    async def send_lists(self, node: NodeID, lists: ProviderLists) -> None:
        """
        Raises:
            RemoteError
        """
        self.learn(node)
        await self._client.post(node, PROVIDERS_PATH, encode(lists), max_bytes=0, timeout_s=LISTS_TIMEOUT_S)

    def learn(self, node: NodeID) -> None:
        """Give the client the node's addresses from the peer table.

        Raises:
            PeerUnreachable: none is known.
        """
        peer = self._table.get(node)
        if peer is None or not peer.addresses:
            raise PeerUnreachable("no address of this node is known", peer=id_text(node))
        self._client.learn(node, [parse_address(address) for address in peer.addresses])
