"""A devnet node's link that can be cut while the node runs. It uses loopback relays, so it needs no firewall or privileges.

    others -> the node's address -> relay -> the port that it listens on now
    the node                     -> relay -> its ledger

A cut resets existing connections, and new ones get no response until it ends. The node's own requests to other nodes and DHT
datagrams bypass the relays. The relays run in the caller's event loop and see only TLS.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from typing import Final, Self

from dds.devnet.devnet import Devnet
from dds.primitives.errors import UnavailableError
from dds.primitives.units import KIB
from dds.runtime.ports import free_ports
from dds.runtime.tasks import cancel_all, finished, gather_all
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import load_node_config, write_node_config

HOST: Final = "127.0.0.1"
PIECE_BYTES: Final = 256 * KIB


class Cable:
    """Relays that are cut together. Use with `async with`."""

    def __init__(self) -> None:
        self._servers: list[asyncio.Server] = []
        self._carried: dict[asyncio.Task[None], asyncio.StreamWriter] = {}
        self._is_cut = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers:
            server.close()
        self._reset()
        await cancel_all(list(self._carried))

    async def lay(self, port: int, to: tuple[str, int]) -> int:
        """Relay connections to `port` (0: any free one), and return the port.

        Raises:
            UnavailableError: the port is taken.
        """

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.create_task(self._carry(reader, writer, to))
            self._carried[task] = writer
            task.add_done_callback(lambda done: self._carried.pop(done).close())

        try:
            self._servers.append(await asyncio.start_server(accept, HOST, port))
        except OSError as error:
            raise UnavailableError(f"no relay on port {port}: {error}") from None
        return int(self._servers[-1].sockets[0].getsockname()[1])

    @contextmanager
    def cut(self) -> Iterator[None]:
        self._is_cut = True
        self._reset()
        try:
            yield
        finally:
            self._is_cut = False
            self._reset()  # data sent during the cut is lost

    def _reset(self) -> None:
        for task, writer in self._carried.items():
            writer.transport.abort()
            task.cancel()

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, to: tuple[str, int]) -> None:
        with suppress(OSError):  # one end is gone, and the other sees that
            if self._is_cut:
                while await reader.read(PIECE_BYTES):
                    pass
                return
            far_reader, far_writer = await asyncio.open_connection(*to)
            try:
                await gather_all([_copy(reader, far_writer), _copy(far_reader, writer)])
            finally:
                far_writer.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while (piece := await reader.read(PIECE_BYTES)) and not writer.is_closing():
        writer.write(piece)
        await writer.drain()
    writer.close()


@asynccontextmanager
async def cables(devnet: Devnet, names: Sequence[str]) -> AsyncIterator[dict[str, Cable]]:
    """Restart these nodes, each behind relays. The devnet must be fully running, with one ledger host; afterwards it can only
    be taken down.

    Raises:
        DDSError: one does not start.
    """
    ports, laid = free_ports(len(names)), dict[str, Cable]()
    await finished(asyncio.to_thread(devnet.stop, names))
    async with AsyncExitStack() as stack:
        for name, port in zip(names, ports, strict=True):
            cable = laid[name] = await stack.enter_async_context(Cable())
            file = devnet.node_home(name).config_file
            config = load_node_config(file)
            host_id, _, address = config.ledger.partition("@")
            await cable.lay(config.port, (HOST, port))
            ledger = f"{host_id}@{HOST}:{await cable.lay(0, parse_host_port(address))}"
            write_node_config(file, replace(config, port=port, advertised=(f"{HOST}:{config.port}",), ledger=ledger))
        await finished(asyncio.to_thread(devnet.start, names))
        yield laid
