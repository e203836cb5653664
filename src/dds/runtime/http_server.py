"""Listens for plain HTTP/1.1 from browsers and other foreign clients, with bounded request lines and headers."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final

from aiohttp import web

from dds.primitives.errors import ConfigError
from dds.primitives.text import counted
from dds.primitives.units import KIB
from dds.runtime.logs import TOLD
from dds.runtime.tasks import cancel_all, wait_for_event

BACKLOG: Final = 1024  # connections that wait to be accepted
IDLE_S: Final = 75.0  # before an idle connection is closed
LINE_BYTES_MAX: Final = 8 * KIB
HEADERS_MAX: Final = 100
DRAIN_S: Final = 25.0  # for requests in progress at shutdown; systemd and Kubernetes kill a server after 30 s or more
LINGER_S: Final = 3600.0  # for downloads after a restart, while the successor serves
HANDOVER_S: Final = 0.5  # for the requests of connections that were accepted just before a restart

_QUIET_LOG: Final = logging.getLogger(__name__)  # would log a traceback for each malformed request
_QUIET_LOG.setLevel(logging.CRITICAL)

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


@dataclass(slots=True)
class SharedPort:
    """Listening sockets that other processes use too. If there are none yet, `listening` adds those that it binds."""

    sockets: list[socket.socket] = field(default_factory=list)
    stays_open: bool = False  # after the server has stopped: connections then wait for the next one
    is_handed_over: bool = False  # a successor accepts the connections now
    bound_for: tuple[str, tuple[int, ...]] | None = None  # the host and ports asked for; None if systemd bound them
    successor_left: asyncio.Event = field(default_factory=asyncio.Event)  # it has stopped, failed or been replaced

    async def linger(self, tasks: Collection[asyncio.Task[Any]]) -> None:
        """Wait for the tasks, but only while the successor serves: a stop must not wait, and old servers must not pile up."""
        limit = asyncio.create_task(wait_for_event(self.successor_left, LINGER_S))
        try:
            while not limit.done() and (running := next((each for each in tasks if not each.done()), None)):
                await asyncio.wait([limit, running], return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all([limit])

    def copy_for(self, host: str, ports: Sequence[int]) -> SharedPort:
        """For a successor. It has no sockets if that is to listen elsewhere."""
        if self.bound_for not in (None, (host, tuple(ports))):
            assert self.bound_for is not None
            if (self.bound_for[0], self.sockets[0].getsockname()[1]) != (host, ports[0]):
                return SharedPort()
        return SharedPort([each.dup() for each in self.sockets], bound_for=self.bound_for)

    def close(self) -> None:
        for each in self.sockets:
            each.close()


@asynccontextmanager
async def listening(
    handle: Handler,
    host: str,
    ports: Sequence[int],
    drain_s: float = 0,
    shared: SharedPort | None = None,
    headers_max: int = HEADERS_MAX,
) -> AsyncIterator[int]:
    """Serve on the first free port, and yield it. On exit, release the port and then wait up to `drain_s` for requests in
    progress; cancellation ends that wait.

    Raises:
        ConfigError: the address cannot be bound.
    """
    requests = _Requests(handle)
    server = web.Server(
        requests.handle,
        access_log=None,
        auto_decompress=False,
        keepalive_timeout=IDLE_S,
        max_line_size=LINE_BYTES_MAX,
        max_field_size=LINE_BYTES_MAX,
        max_headers=headers_max,
        logger=_QUIET_LOG,
    )
    runner = web.ServerRunner(server, shutdown_timeout=1.0)
    await runner.setup()
    listeners = list[asyncio.Server]()
    try:
        loop = asyncio.get_running_loop()
        for each in shared.sockets if shared else ():
            listeners.append(await loop.create_server(server, sock=each.dup(), backlog=BACKLOG))
        if not listeners:
            listeners.append(await _bound(server, host, ports))
            if shared is not None:
                shared.sockets = [socket.socket(fileno=os.dup(each.fileno())) for each in listeners[0].sockets]
                shared.bound_for = host, tuple(ports)
        yield address[1] if isinstance(address := listeners[0].sockets[0].getsockname(), tuple) else 0
    finally:
        try:
            for listener in listeners:
                listener.close()
            requests.is_draining = True
            if shared is not None:
                if not shared.stays_open:
                    shared.close()
                if shared.is_handed_over:
                    requests.is_handed_over = True
                    drain_s = max(drain_s, DRAIN_S)
                    await asyncio.sleep(HANDOVER_S)
                    await shared.linger(requests.tasks)
            await requests.drain(drain_s)
        finally:
            await runner.cleanup()


class _Requests:
    """Tracks requests in progress. aiohttp's own shutdown waits for them too, but stops reading their bodies first."""

    def __init__(self, handle: Handler) -> None:
        self._handle, self.tasks, self.is_draining = handle, set[asyncio.Task[object]](), False
        self.is_handed_over = False

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.tasks.add(task := asyncio.current_task() or request.task)  # which also sends the response
        task.add_done_callback(self.tasks.discard)
        response = await self._handle(request)
        # A response that is sent cannot announce the close. After a handover the next one, which is relayed, does.
        if self.is_draining and not (response.prepared and self.is_handed_over):
            response.force_close()
        return response

    async def drain(self, timeout_s: float) -> None:
        if self.tasks and timeout_s:
            logging.getLogger(TOLD).warning("waiting up to %g s for %s to end", timeout_s, counted(len(self.tasks), "request"))
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.tasks:
                    await asyncio.wait(self.tasks)


async def _bound(server: web.Server, host: str, ports: Sequence[int]) -> asyncio.Server:
    for port in ports:
        try:
            return await asyncio.get_running_loop().create_server(server, host, port, backlog=BACKLOG)
        except OSError as error:
            if port != ports[-1]:
                continue
            raise ConfigError(
                f"cannot listen on {host}, port {port}: {error.strerror or error}", hint="--port 0 picks a free port"
            ) from None
    raise AssertionError("no port is given")
