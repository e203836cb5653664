"""The server's end of one connection: one request at a time, and bodies decrypted straight into the reader's buffers.

Decides how much is read ahead and when the process is woken. server.py decides what the bytes mean.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from dds.primitives.errors import FormatError
from dds.primitives.hashing import Buffer
from dds.primitives.units import KIB
from dds.transport.connections import Connection, Phase
from dds.transport.limits import HEAD_END, TLS_RECORD_BYTES
from dds.transport.request_head import RequestHead
from dds.transport.tcp_info import tcp_info
from dds.transport.tls import peer_of
from dds.transport.tls_socket import TlsSocket

READ_AHEAD_BYTES: Final = 64 * KIB  # of a body that has no buffer yet; also the longest head
WAKE_BYTES: Final = 512 * KIB  # how much of a large body the kernel gathers before it wakes the process


class Incoming:
    """Calls `on_request` when a head has arrived, and again only after `next`. Reads and writes raise ConnectionError."""

    def __init__(
        self,
        connection: Connection,
        scratch: memoryview,
        idle_timeout_s: float,
        on_request: Callable[[Incoming], None],
        on_open: Callable[[Incoming], None],
        on_close: Callable[[Incoming], None],
    ) -> None:
        """`scratch` may be shared by all connections of one event loop."""
        self.connection = connection
        self._scratch, self._idle_timeout_s = scratch, idle_timeout_s
        self._on_request, self._on_open, self._on_close = on_request, on_open, on_close
        self._ahead = b""  # received, but not read yet
        self._targets: deque[memoryview] = deque()
        self._missing_bytes, self._wake_bytes = 0, 1
        self._is_serving = False
        self._news = asyncio.Event()

    @property
    def is_open(self) -> bool:
        return self._tls.is_open

    def head(self) -> RequestHead:
        """
        Raises:
            FormatError
        """
        end = self._ahead.find(HEAD_END, 0, READ_AHEAD_BYTES)
        if end < 0:
            raise FormatError("malformed HTTP request: its head is too long")
        return RequestHead(self._take(end + len(HEAD_END)))

    def next(self) -> None:
        self._is_serving = False
        self._look_for_request()

    async def read(self, bytes_max: int) -> bytes:
        """Read at least one byte."""
        while not self._ahead:
            await self._wait()
        return self._take(bytes_max)

    async def read_into(self, views: Iterable[memoryview]) -> None:
        """Fill all the buffers. Nothing is written to them after this returns or raises."""
        for view in views:
            early = self._take(len(view))
            view[: len(early)] = early
            if len(early) < len(view):
                self._targets.append(view[len(early) :])
                self._missing_bytes += len(view) - len(early)
        try:
            while self._targets:
                await self._wait()
        finally:
            self._targets.clear()
            self._missing_bytes = 0
            self._set_wake_bytes()

    async def write(self, data: Buffer) -> None:
        """Write, and return once the kernel has taken the data."""
        self._check_open()
        self._tls.write(data)
        while self._tls.is_full:
            await self._wait()
        self._check_open()

    def close(self) -> None:
        self._tls.close()

    def _take(self, bytes_max: int) -> bytes:
        taken, self._ahead = self._ahead[:bytes_max], self._ahead[bytes_max:]
        if len(self._ahead) < READ_AHEAD_BYTES:
            self._tls.resume_reading()
        return taken

    async def _wait(self) -> None:
        self._check_open()
        self._news.clear()
        await self._news.wait()

    def _check_open(self) -> None:
        if not self.is_open:
            raise ConnectionResetError("the client has left")

    def _look_for_request(self) -> None:
        if self.is_open and (HEAD_END in self._ahead or len(self._ahead) >= READ_AHEAD_BYTES):
            self._is_serving = True
            self._on_request(self)

    def _set_wake_bytes(self) -> None:
        """Set the wake threshold, never above what the socket will still deliver: TLS may hold one incomplete record."""
        wanted = WAKE_BYTES if self._missing_bytes >= WAKE_BYTES + TLS_RECORD_BYTES else 1
        if wanted != self._wake_bytes and self.is_open:
            self._wake_bytes = wanted
            with suppress(OSError):
                self._tls.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, wanted)

    def _close_if_idle(self) -> None:
        loop, is_idle = asyncio.get_running_loop(), self.connection.phase is Phase.IDLE and not self._is_serving
        left_s = self._idle_timeout_s - (loop.time() - self.connection.since_s if is_idle else 0)
        if left_s > 0:
            self._idle_timer = loop.call_later(left_s, self._close_if_idle)
        else:
            self.close()

    # -- called by the connection, and only once the handshake has succeeded ------------------------------------------------

    def connection_made(self, connection: TlsSocket) -> None:
        self._tls = connection
        self.connection.wire_bytes = lambda: tcp_info(connection).moved_bytes
        self.connection.abort = connection.abort
        self.connection.peer = peer_of(connection.ssl_object)
        self.connection.enter(Phase.FRESH, asyncio.get_running_loop().time())
        self._close_if_idle()
        self._on_open(self)

    def get_buffer(self) -> memoryview:
        return self._targets[0] if self._targets else self._scratch

    def buffer_updated(self, count: int) -> None:
        if self._targets:
            self._missing_bytes -= count
            if rest := self._targets.popleft()[count:]:
                self._targets.appendleft(rest)
            self._set_wake_bytes()
            if not self._targets:
                self._news.set()
            return
        self._ahead += self._scratch[:count]
        if len(self._ahead) >= READ_AHEAD_BYTES:
            self._tls.pause_reading()
        if self._is_serving:
            self._news.set()
        else:
            self._look_for_request()

    def writing_resumed(self) -> None:
        self._news.set()

    def connection_lost(self) -> None:
        self._news.set()
        self._idle_timer.cancel()
        self._on_close(self)
