"""LAN discovery for a node: announces it to local nodes and asks them for their peers."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dds.client.discovery.lan import LanPeers
from dds.node.part import Part
from dds.node.peers.host import PeerHost
from dds.primitives.ids import NodeID
from dds.storage.homes.home import NodeConfig
from dds.transport.client import PeerClient
from dds.transport.lan import LanService


class LanDiscovery(Part):
    """`port` returns the server's port."""

    def __init__(
        self, node_id: NodeID, config: NodeConfig, client: PeerClient, peers: PeerHost, port: Callable[[], int]
    ) -> None:
        self._node_id, self._config, self._client, self._peers, self._port = node_id, config, client, peers, port
        self._lan: LanPeers | None = None

    async def start(self) -> None:
        service = LanService(self._node_id, self._port())
        self._lan = LanPeers(self._client, self._config.network, self._config.host, self._peers.offer, service)
        self._lan.start()

    async def stop(self) -> None:
        if self._lan is not None:
            await self._lan.stop()

    def health(self) -> Mapping[str, object]:
        return {} if self._lan is None else {"lan": len(self._lan.answered)}
