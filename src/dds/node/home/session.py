"""The home of a daemon: the identity, catalog and network view that its background jobs share.

They are opened on first use, and again after a failure. This part starts before the parts that use it, so it stops after them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

from dds.client.discovery.network import Network
from dds.ledger_client.client import LedgerClient
from dds.node.part import Part
from dds.protocol.addresses import all_loopback
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import ClientConfig, Home, NodeConfig, parse_host_port, parse_node_address
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode

if TYPE_CHECKING:
    from dds.client.session import ClientSession


class HomeSession(Part):
    """`config`: of the home's node, which lends its DHT node and its limits."""

    def __init__(
        self,
        home: Home,
        config: NodeConfig,
        bandwidth: Bandwidth,
        dht: DHTNode,
        peers: Callable[[], list[bytes]] = list,
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        """`peers`: signed records of nodes that the home's node knows."""
        self.home, self.identity, self._clock_ms = home, home.identity(), clock_ms
        self._config, self._bandwidth, self._dht, self._peers = config, bandwidth, dht, peers
        self._opening = asyncio.Lock()
        self._stack = AsyncExitStack()
        self._network: Network | None = None
        self._catalog: Catalog | None = None

    async def stop(self) -> None:
        await self._stack.aclose()

    async def catalog(self) -> Catalog:
        """
        Raises:
            ConfigError, StorageError: it cannot be opened.
        """
        async with self._opening:
            if self._catalog is None:
                self._catalog = await asyncio.to_thread(Catalog, self.home.catalog_file)
                self._stack.callback(self._catalog.close)
            return self._catalog

    async def network(self) -> Network:
        """With nodes as they are known now.

        Raises:
            UnavailableError: no bootstrap node answers. The next call tries again.
        """
        async with self._opening:
            is_new = self._network is None
            network = self._network = self._network or await self._connect()
        if not is_new:
            await network.refresh()
        network.learn(self._peers())
        return network

    @asynccontextmanager
    async def client(self) -> AsyncIterator[ClientSession]:
        """For one job that needs logs or heads, and so a session that knows the ledger. The node's bandwidth limits apply."""
        from dds.client.session import open_client

        async with open_client(self.home) as client:
            client.network.client.share_limits(self._bandwidth)
            yield client

    def ledger(self, network: Network) -> LedgerClient | None:
        """Where this home pays; config.toml is read each time, so that a change holds at once."""
        address = self.home.client_config().ledger_access if self.home.config_file.exists() else None
        return network.ledger(address) if address else None

    async def _connect(self) -> Network:
        config = self._config
        async with AsyncExitStack() as opened:
            client = PeerClient(self.identity, network=config.network, bandwidth=self._bandwidth)
            await opened.enter_async_context(client)
            known = ClientConfig(config.network, config.bootstrap, config.dht_bootstrap)
            ways_in = [parse_host_port(text) for text in config.dht_bootstrap]
            ways_in += [parse_node_address(text)[1:] for text in config.bootstrap]
            is_cut_off = all_loopback([(config.host, 0)]) and not all_loopback(ways_in)  # the node's: a command has its own
            dht = None if is_cut_off else self._dht
            remembered = self._peers()[1:]  # without this node, which answers offline too
            network = Network(self.identity, known, client, dht, remembered=remembered, clock_ms=self._clock_ms)
            await network.start()
            opened.push_async_callback(network.stop)
            self._stack.push_async_callback(opened.pop_all().aclose)
            return network
