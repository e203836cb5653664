"""A gateway's further processes (`--workers`). Linux and macOS only.

Workers accept connections on the main process's port, and answer from a response cache of their own and the shared disk cache.
They pass every other request to the main process, so that one process has the key, pays, and writes. They end with it.
"""

from __future__ import annotations

import signal

if __name__ == "__main__":  # before the slow imports. If every process gets one of these, the main one acts.
    for _number in (signal.SIGTERM, signal.SIGHUP, signal.SIGUSR2):
        signal.signal(_number, signal.SIG_IGN)

import asyncio
import logging
import os
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from dds import platforms
from dds.gateway.board import Board
from dds.gateway.front import REQUESTS_LOG, Front, Times
from dds.gateway.response_cache import Request
from dds.runtime.http_server import Handler, SharedPort, listening
from dds.runtime.logs import TOLD, logging_to_file
from dds.runtime.processes import python_command
from dds.runtime.proxies import Proxies
from dds.runtime.relay import Relay, receiving
from dds.runtime.workers import Wait, Worker, start_workers
from dds.storage.node_state.denylist import DenylistFile

HANDED_OVER: Final = b"1"  # on a worker's standard input, whose end stops it or ends its lingering
RESPAWN_S: Final = 1.0


class Orders(msgspec.Struct):
    """What a worker is started with."""

    board_fd: int
    denylist: str
    trusted_proxies: Sequence[str]
    request_log: str
    drain_s: float
    number: int = 0
    main: str = ""  # the main process's Unix socket
    port_fds: Sequence[int] = ()


class Workers:
    """Use `working`."""

    def __init__(self, orders: Orders) -> None:
        self._orders, self._stopping = orders, asyncio.Event()
        self._pipes: dict[int, asyncio.StreamWriter] = {}
        self._port = SharedPort()
        self.tasks: list[asyncio.Task[None]] = []

    def start(self, count: int, port: SharedPort) -> None:
        self._port = port
        self._orders.port_fds = [each.fileno() for each in port.sockets]
        self.tasks = start_workers({f"process-{at}": Worker(partial(self._run_process, at)) for at in range(1, count)})

    def stop(self) -> None:
        """They finish their requests, and exit."""
        self._stopping.set()
        for pipe in self._pipes.values():
            if self._port.is_handed_over and not pipe.is_closing():
                pipe.write(HANDED_OVER)
            else:
                pipe.close()

    async def aclose(self) -> None:
        self.stop()
        task = asyncio.current_task()
        try:
            if self._port.is_handed_over and not (task and task.cancelling()):
                await self._port.linger(self.tasks)
        finally:
            for pipe in self._pipes.values():
                pipe.close()
        await asyncio.gather(*self.tasks)

    async def _run_process(self, number: int) -> Wait | None:
        if self._stopping.is_set():
            return None
        orders = msgspec.structs.replace(self._orders, number=number)
        process = await asyncio.create_subprocess_exec(
            *python_command(__name__, msgspec.json.encode(orders).decode()),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.DEVNULL,
            pass_fds=[orders.board_fd, *orders.port_fds],
            start_new_session=True,  # Ctrl-C is for the main process
        )
        assert process.stdin is not None
        self._pipes[number] = process.stdin
        if self._stopping.is_set():
            self.stop()
        status = await process.wait()
        if self._stopping.is_set():
            return None
        logging.getLogger(TOLD).warning("worker %d ended with status %d, and is started again", number, status)
        return Wait(RESPAWN_S)


@asynccontextmanager
async def working(handle: Handler, orders: Orders) -> AsyncIterator[Workers]:
    """Serve the workers' requests until they have exited."""
    async with receiving(handle) as orders.main:
        workers = Workers(orders)
        try:
            yield workers
        finally:
            await workers.aclose()


class _Worker(Front):
    def __init__(self, orders: Orders) -> None:
        board, denylist = Board(orders.board_fd, orders.number), DenylistFile(Path(orders.denylist))
        super().__init__(denylist.revision, Proxies(orders.trusted_proxies), board, Times())
        self._main = Relay(orders.main)
        self._held_max = self._streams_max  # its streams hold only a buffer

    async def respond(self, request: web.BaseRequest, key: Request | None) -> web.StreamResponse:
        return await self._relay(self._main, request, key)


async def _work(orders: Orders) -> None:
    port = SharedPort([socket.socket(fileno=fd) for fd in orders.port_fds])
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()

    def on_input() -> None:
        stopping.set()
        if os.read(sys.stdin.fileno(), 1) == HANDED_OVER:
            port.is_handed_over = True
        else:
            loop.remove_reader(sys.stdin.fileno())
            port.successor_left.set()

    loop.add_reader(sys.stdin.fileno(), on_input)
    async with listening(_Worker(orders).handle, "", (), orders.drain_s, port):
        port.close()
        await stopping.wait()


def main(orders: Orders) -> None:
    log = logging_to_file(Path(f"{orders.request_log}.worker-{orders.number}"), REQUESTS_LOG)
    with log if orders.request_log else nullcontext(), asyncio.Runner(loop_factory=platforms.new_event_loop) as runner:
        runner.run(_work(orders))


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Orders))
