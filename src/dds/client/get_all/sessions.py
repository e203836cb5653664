"""Opens a reading session for any key of an identity, on the network or on stopped nodes. No key is written to a file."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from dds.client.discovery.holders import LEDGER_TIMEOUT_S
from dds.client.discovery.network import open_network
from dds.client.resources import open_purse
from dds.client.session import ClientSession
from dds.ledger.records import PARAMS
from dds.primitives.errors import DDSError
from dds.primitives.keys import SigningKey
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.fileops import disk_errors
from dds.storage.homes.home import ClientConfig, Home, write_client_config

if TYPE_CHECKING:
    from dds.client.get_all.offline import Stores


class Sessions:
    """Each has an empty temporary home, and lasts as long as `stack`. `payer`: a home, whose key pays for reads from it."""

    def __init__(
        self,
        stack: AsyncExitStack,
        config: ClientConfig,
        known_nodes: Sequence[bytes],
        stores: Stores | None,
        payer: tuple[Home, SigningKey] | None,
        bytes_per_s_max: int,
    ) -> None:
        self.stores = stores
        self.is_ledger_silent = False
        self._stack = stack
        self._config = (
            replace(config, directory=config.directory if payer else "") if stores is None else ClientConfig(config.network)
        )
        self._known_nodes = known_nodes
        self._payer = payer
        self._bytes_per_s_max = bytes_per_s_max
        self._open: dict[bytes, ClientSession] = {}

    async def start(self, key: SigningKey) -> ClientSession:
        """Open the first session. If the ledger does not answer, all go on without it, so that the holders alone decide.

        Raises:
            UnavailableError: no node answers.
        """
        client = await self.of(key)
        if (ledger := client.network.configured_ledger()) is None:
            return client
        try:
            async with asyncio.timeout(client.network.connections.wait_s(LEDGER_TIMEOUT_S)):
                await ledger.find(PARAMS)
        except DDSError, TimeoutError:
            self.is_ledger_silent = True
            self._config = replace(self._config, ledger="", ledger_hosts=())
            self._open.clear()
        return await self.of(key)

    async def of(self, key: SigningKey) -> ClientSession:
        if key.public in self._open:
            return self._open[key.public]
        stack = self._stack
        with disk_errors("creating a temporary directory"):
            home = Home(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dds-", ignore_cleanup_errors=True))))
        write_client_config(home.config_file, self._config)
        catalog = stack.enter_context(closing(await asyncio.to_thread(Catalog, home.catalog_file)))
        if self.stores is not None:
            network = await stack.enter_async_context(self.stores.network_of(key))
        else:
            payer = self._payer[0] if self._payer is not None and self._payer[1].public == key.public else home
            purse = await stack.enter_async_context(open_purse(key, self._config, payer, b""))
            network = await stack.enter_async_context(open_network(key, self._config, purse, remembered=self._known_nodes))
            network.client.limit_rate(self._bytes_per_s_max)
        client = self._open[key.public] = ClientSession(network, catalog, home)
        stack.push_async_callback(client.close)
        return client
