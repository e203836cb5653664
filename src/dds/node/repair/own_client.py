"""The client that a node uses to move fragments, at lower priority than its readers and with direct access to its own store.

A node has one, shared by repair, tiering, graceful exit, the denylist, heads and logs. It signs with the node's key; the home's
identity has its own session (home/session.py). It is not the node's main client, whose audit answers must never be slowed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.segment import STRIPES_AT_ONCE
from dds.primitives.errors import NotFoundError, StorageError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.speeds import SourceLoads, SpeedMeter
from dds.runtime.metrics import Registry
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.homes.home import ClientConfig, NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode
from dds.transport.dialling import Distance
from dds.transport.limits import ClientLimits
from dds.wire.segment import FragmentRecord


@dataclass(frozen=True, slots=True)
class RepairContext:
    """The node's resources that repairs use."""

    config: NodeConfig
    key: SigningKey
    store: FragmentStore
    pool: Executor
    metrics: Registry
    bandwidth: Bandwidth
    dht: DHTNode | None
    distance: Distance | None
    peers: Callable[[], list[bytes]]  # signed records of known nodes
    repairs_file: Path


class OwnClient:
    """Call `stop` at the end."""

    def __init__(self, parts: RepairContext) -> None:
        self._parts = parts
        self._stack = AsyncExitStack()
        self._network: Network | None = None
        self._opening = asyncio.Lock()
        self.speeds = SpeedMeter()
        self.source_loads = SourceLoads(NodeID(parts.key.public))
        self.stripes = asyncio.Semaphore(max(STRIPES_AT_ONCE, parts.config.repair_workers // 2))  # bounds all repairs' memory

    async def stop(self) -> None:
        await self._stack.aclose()

    async def at_hand(self, row: FragmentRecord) -> bytes | None:
        """Read a fragment from the node's own store, if it is there."""
        store, loop = self._parts.store, asyncio.get_running_loop()
        if store.find(row.root) is None:
            return None
        with suppress(NotFoundError, StorageError):
            return await loop.run_in_executor(self._parts.pool, store.read, row.root, 0, row.size)
        return None

    async def network(self) -> Network:
        """Return the node's low-priority network, updated with all known peers."""
        async with self._opening:
            if self._network is None:
                node, config = self._parts, self._parts.config
                limits = ClientLimits(punches=config.nat != "off")
                client = PeerClient(
                    node.key, network=config.network, limits=limits, bandwidth=node.bandwidth, distance=node.distance
                )
                await self._stack.enter_async_context(client)
                known = ClientConfig(config.network, region=config.region, simulated_rtt_ms=config.simulated_rtt_ms)
                self._network = Network(node.key, known, client, node.dht)
                self._network.speeds = self.speeds
                self._network.source_loads = self.source_loads
                self._stack.push_async_callback(self._network.stop)
        self._network.learn(self._parts.peers())
        return self._network
