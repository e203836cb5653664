"""The daemon's one session under its home's identity, shared by uploads, scheduled jobs and the gateway.

They share connections, the catalog, the ledger's nonces, and the node's DHT and bandwidth limits. Traffic under the node's own
key is separate (repair/own_client.py), and so are the connections lent to commands (lending.py).

Everything opens on first use, and again after a failure. This part starts before the parts that use it, so it stops after them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

from dds.client.discovery.network import Network, open_network
from dds.client.payment.channels import Purse, PurseTerms
from dds.ledger_client.client import LedgerClient
from dds.node.part import Part
from dds.protocol.addresses import all_loopback
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.addresses import parse_host_port, parse_node_address
from dds.storage.homes.home import ClientConfig, Home, NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.dht import DHTNode

if TYPE_CHECKING:
    from dds.client.session import ClientSession


class HomeSession(Part):
    """`config`, `bandwidth` and `dht` belong to the home's node."""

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
        self._opened_with: ClientConfig | None = None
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

    async def config(self) -> ClientConfig:
        """Read the home's config.toml. A home without one has the defaults. Raises ConfigError."""
        home, default = self.home, ClientConfig(self._config.network)
        return await asyncio.to_thread(lambda: home.client_config() if home.config_file.exists() else default)

    async def network(self) -> Network:
        """Return the network with a current node list. After config.toml changes it is a new one; running jobs keep the old.

        Raises:
            UnavailableError: no bootstrap node answers. The next call tries again.
        """
        async with self._opening:
            config = await self.config()
            identity = await asyncio.to_thread(self.home.identity)  # `dds key protect` replaces it
            is_new = config != self._opened_with or identity.public != self.identity.public
            self.identity = identity
            if self._network is None or is_new:
                self._network, self._opened_with = await self._connect(config), config
            network = self._network
        if not is_new:
            await network.refresh()
        network.learn(self._peers())
        return network

    @asynccontextmanager
    async def client(self) -> AsyncIterator[ClientSession]:
        """The whole client API over this session, for one job. Raises as `network` does."""
        from dds.client.session import ClientSession

        client = ClientSession(await self.network(), await self.catalog(), self.home)
        try:
            yield client
            await client.batching.finish()
        finally:
            await client.close()

    def ledger(self, network: Network) -> LedgerClient | None:
        """The ledger on which this home pays, if any."""
        return network.configured_ledger()

    async def _connect(self, home: ClientConfig) -> Network:
        node = self._config
        config = replace(
            home,
            network=node.network,
            bootstrap=tuple(dict.fromkeys((*node.bootstrap, *home.bootstrap))),
            dht_bootstrap=tuple(dict.fromkeys((*node.dht_bootstrap, *home.dht_bootstrap))),
            lan=home.lan and not node.lan,  # the node passes on the peers that it finds
        )
        seeds = [*map(parse_host_port, config.dht_bootstrap), *(parse_node_address(text)[1:] for text in config.bootstrap)]
        is_cut_off = all_loopback([(node.host, 0)]) and not all_loopback(seeds)  # a DHT node on loopback cannot reach them
        dht = None if is_cut_off else self._dht
        remembered = self._peers()[1:]  # without this node, which answers even when the machine is offline
        terms = PurseTerms(config.reading_deposit, config.reading_price_max)
        async with AsyncExitStack() as opened:
            purse = await asyncio.to_thread(
                Purse, self.identity, node.network, self.home.catalog_file, terms, config.ledger_access
            )
            opened.push_async_callback(purse.close)
            opening = open_network(self.identity, config, purse, remembered=remembered, dht=dht, clock_ms=self._clock_ms)
            network = await opened.enter_async_context(opening)
            network.client.share_limits(self._bandwidth)
            self._stack.push_async_callback(opened.pop_all().aclose)
            return network
