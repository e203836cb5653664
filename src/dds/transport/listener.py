"""Accepts connections, finishes their TLS handshakes within limits and sweeps out those that last too long.

It applies connections.py to real sockets. HTTP is behind `protocol_factory`. Connections are counted from accept() on, so
half-open ones and those that never finish a handshake are limited too.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Final

from dds import platforms
from dds.primitives.errors import ConfigError
from dds.transport.connections import Connection, ConnectionTable, Phase
from dds.transport.limits import ServerCounters, ServerLimits
from dds.transport.splicing import read_opening
from dds.transport.tls_socket import Receiver, start_tls

BACKLOG: Final = 256
SWEEP_S: Final = 0.5
OUT_OF_FILES_PAUSE_S: Final = 0.1
_OUT_OF: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))

Detour = Callable[[socket.socket, str], Awaitable[bool]]  # gets a new connection and its address; True: it has taken it

_log = logging.getLogger(__name__)


class Listener:
    """One listening socket and the connections that came in through it."""

    def __init__(
        self,
        context: ssl.SSLContext,
        limits: ServerLimits,
        counters: ServerCounters,
        protocol_factory: Callable[[Connection], Receiver],
        is_pressed: Callable[[], bool],
    ) -> None:
        self.table = ConnectionTable(limits, counters)
        self.detour: Detour | None = None
        self.notes_outdated = False  # whether to look at each ClientHello for a program before release 0.4
        self.relayed_context: ssl.SSLContext | None = None  # for connections that came through a relay
        self._next_sweep: asyncio.TimerHandle | None = None  # none while all connections are idle
        self._has_newcomers = False  # connections that may not have sent a request yet
        self._context = context
        self._limits = limits
        self._counters = counters
        self._protocol_factory = protocol_factory
        self._is_pressed = is_pressed
        self._socket: socket.socket | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._handshakes: set[asyncio.Task[None]] = set()

    async def start(self, host: str, port: int) -> int:
        """Bind exactly one address of `host`, begin to accept, return the port.

        Raises:
            ConfigError: no such address here, or the port is taken.
        """
        loop = asyncio.get_running_loop()
        try:
            family, kind, protocol, _, address = (await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM))[0]
            self._socket = _listen(family, kind, protocol, address)
        except OSError as error:
            raise ConfigError(f"cannot listen on {host} port {port}: {error.strerror or error}") from None
        self._tasks = [loop.create_task(self._accept(self._socket))]
        return int(self._socket.getsockname()[1])

    async def close(self) -> None:
        """Stop accepting and abandon unfinished handshakes; finished connections stay."""
        tasks, self._tasks, self._has_newcomers = [*self._tasks, *self._handshakes], [], False
        self.rest()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._socket is not None:
            self._socket.close()

    async def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                accepted, address = await loop.sock_accept(listening)
            except OSError as error:
                if error.errno in _OUT_OF:  # the connection stays in the kernel's queue; trying again at once would spin
                    _log.warning("cannot accept connections: %s", error.strerror)
                    await asyncio.sleep(OUT_OF_FILES_PAUSE_S)
                continue
            self.admit(accepted, Connection(str(address[0]).removeprefix("::ffff:"), lambda: None, loop.time()))

    def admit(self, accepted: socket.socket, connection: Connection) -> None:
        """Begin the handshake on a new connection, or close it at a limit."""
        loop = asyncio.get_running_loop()
        if not self._tasks or not self.table.admit(connection, loop.time()):
            accepted.close()
            return
        self._has_newcomers = True
        self.watch()
        task = loop.create_task(self._handshake(accepted, connection))
        connection.abort = _canceller(task)
        self._handshakes.add(task)
        task.add_done_callback(self._handshakes.discard)

    async def _handshake(self, accepted: socket.socket, connection: Connection) -> None:
        """Run the handshake. After that the protocol owns the connection, and removes it from the table."""
        try:
            async with asyncio.timeout(self._limits.handshake_timeout_s):
                # A connection that is relayed already is never passed on, so relays cannot form a loop.
                if self.detour is not None and connection.is_direct and await self.detour(accepted, connection.address):
                    self.table.remove(connection)
                    return
                connection.is_outdated = self.notes_outdated and (await read_opening(accepted)).is_outdated
                context = self._context if connection.relay is None else self.relayed_context or self._context
                await start_tls(accepted, context, self._protocol_factory(connection), server_name=None)
        except (OSError, asyncio.CancelledError) as error:  # ssl.SSLError and timeouts are OSErrors
            accepted.close()
            self._counters.handshakes_failed += 1
            self.table.remove(connection)
            _log.debug("no handshake with %s: %s", connection.address, error)

    def watch(self) -> None:
        """Call when a connection stops being idle."""
        if self._next_sweep is None and self._tasks:
            self._next_sweep = asyncio.get_running_loop().call_later(SWEEP_S, self._sweep)

    def rest(self) -> None:
        """Call when the last request has ended, so that an idle process is not woken for a sweep."""
        if self._next_sweep is not None and not self._has_newcomers:
            self._next_sweep.cancel()
            self._next_sweep = None

    def _sweep(self) -> None:
        self._next_sweep = None
        self.table.cut_overdue(asyncio.get_running_loop().time(), pressed=self._is_pressed())
        phases = {connection.phase for connection in self.table}
        self._has_newcomers = Phase.HANDSHAKE in phases or Phase.FRESH in phases
        if phases - {Phase.IDLE, Phase.PARKED}:
            self.watch()


def _canceller(task: asyncio.Task[None]) -> Callable[[], None]:
    def cancel() -> None:
        task.cancel()

    return cancel


def _listen(family: int, kind: int, protocol: int, address: object) -> socket.socket:
    listening = socket.socket(family, kind, protocol)
    try:
        if not platforms.IS_WINDOWS:  # there it would share a port that is in use
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:  # "::" is dual stack, whatever the system's default
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listening.setblocking(False)
        listening.bind(address)  # type: ignore[arg-type]  # as getaddrinfo gave it for this family
        listening.listen(BACKLOG)
    except OSError:
        listening.close()
        raise
    return listening
