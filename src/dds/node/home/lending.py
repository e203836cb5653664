"""The daemon keeps connections open for its home's commands (transport/borrowing.py).

They carry the commands' traffic, not the daemon's, so they are not part of its session (session.py): a command must neither
queue behind the daemon's uploads nor fall under the node's bandwidth limits just because a daemon is running.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import replace

from dds.client.discovery.network import Network
from dds.node.part import Part
from dds.primitives.errors import UnavailableError
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import Worker
from dds.storage.homes.home import Home
from dds.transport.borrowing import lend, socket_name
from dds.transport.client import PeerClient


class ConnectionLender(Part):
    def __init__(self, home: Home, peers: Callable[[], list[bytes]]) -> None:
        """`peers`: signed records of the nodes that the daemon knows."""
        self._home, self._peers = home, peers
        self._records: list[bytes] = []
        self._serving: set[asyncio.Task[None]] = set()

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-connections": Worker(self.run)} if sys.platform == "linux" and self._home.config_file.exists() else {}

    async def run(self) -> None:
        key, config = await asyncio.to_thread(lambda: (self._home.identity(), self._home.client_config()))
        async with PeerClient(key, network=config.network) as client:
            network = Network(key, replace(config, lan=False), client)
            try:
                with closing(await self._listen(network)):
                    with suppress(UnavailableError):  # commands name the addresses themselves
                        await network.start()
                    network.connections.keep_open()
                    await asyncio.Event().wait()
            finally:
                await cancel_all(self._serving)
                await network.stop()

    async def _listen(self, network: Network) -> asyncio.Server:
        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if not self._serving:
                self._records = self._peers()
                network.learn(self._records)
            network.connections.used()
            task = asyncio.create_task(lend(network.client, self._records, reader, writer))
            self._serving.add(task)
            task.add_done_callback(self._serving.discard)

        with socket.socket(socket.AF_UNIX) as listening:
            listening.bind(socket_name(self._home.root, network.key, network.name))
            return await asyncio.start_unix_server(accept, sock=listening.dup(), backlog=socket.SOMAXCONN)
