"""A TLS connection directly on its socket, driven by the event loop's readiness callbacks.

The loop's own TLS transport is not used: it copies every byte twice more and keeps about 1 MB for each connection.
Decides when the socket is read, written and closed. tls.py decides who the peer may be, and tls_records.py moves the bytes.

Source: docs/why/identity.md, "The TLS transport"; RFC 8446, section 6.1.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections import deque
from contextlib import suppress
from typing import Any, Final, Protocol

from dds import platforms
from dds.primitives.hashing import Buffer
from dds.primitives.units import KIB
from dds.transport.limits import TLS_CLOSE_TIMEOUT_S
from dds.transport.tls_records import BLOCKED, ENDED, FAILED, MORE, YIELDED, Records

TURN_READS_MAX: Final = 6  # reads from one connection before the loop serves others; tls_records.py bounds each
DISCARD_BYTES: Final = 256 * KIB  # per read, of what a peer sends after we have closed


class Receiver(Protocol):
    """A connection's callbacks, all called on the event loop."""

    def connection_made(self, connection: TlsSocket) -> None: ...

    def get_buffer(self) -> memoryview:
        """Return a non-empty buffer for the next bytes. It is released before `buffer_updated`."""
        ...

    def buffer_updated(self, count: int) -> None: ...

    def writing_resumed(self) -> None:
        """`is_full` has become false."""
        ...

    def connection_lost(self) -> None:
        """Called once, after all other callbacks."""
        ...


async def connect(family: int, address: Any) -> socket.socket:
    """`address` is in getaddrinfo's form for this family.

    Raises:
        OSError
    """
    plain = socket.socket(family, socket.SOCK_STREAM)
    try:
        plain.setblocking(False)
        if (code := plain.connect_ex(address)) == platforms.CONNECTING:
            await _ready(plain, to_write=True)
            code = plain.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise platforms.socket_error(code)
    except BaseException:
        plain.close()
        raise
    return plain


async def start_tls(plain: socket.socket, context: ssl.SSLContext, receiver: Receiver, *, server_name: str | None) -> None:
    """Run the handshake, as the server if `server_name` is None, and hand the connection to `receiver`. A failure closes the
    socket.

    Raises:
        OSError: an SSLError if the peer is not accepted or does not speak TLS 1.3; a ConnectionError if it disconnects.
    """
    try:
        plain.setblocking(False)
        if plain.family in (socket.AF_INET, socket.AF_INET6):  # a tunnel ends in a socket pair
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        records, started_s = Records(plain, context, server_name), time.perf_counter()
        await _shake_hands(plain, records)
        connection = TlsSocket(plain, records, receiver)
        connection.handshake_s = time.perf_counter() - started_s
    except BaseException:
        plain.close()
        raise
    receiver.connection_made(connection)


async def _shake_hands(plain: socket.socket, records: Records) -> None:
    is_done = False
    while True:
        try:
            records.ssl_object.do_handshake()
            is_done = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            raise ConnectionResetError("closed during the handshake") from None
        except ssl.SSLError:
            records.flush()  # the alert that says why
            raise
        while (outcome := records.flush()) == BLOCKED:
            await _ready(plain, to_write=True)
        if outcome == MORE:
            if is_done:
                return
            await _ready(plain, to_write=False)
            outcome = records.fill()
        if outcome in (ENDED, FAILED):
            raise ConnectionResetError("closed during the handshake")


async def _ready(connection: socket.socket, *, to_write: bool) -> None:
    watcher, descriptor, is_ready = platforms.readiness(asyncio.get_running_loop()), connection.fileno(), asyncio.Event()
    (watcher.add_writer if to_write else watcher.add_reader)(descriptor, is_ready.set)
    try:
        await is_ready.wait()
    finally:
        (watcher.remove_writer if to_write else watcher.remove_reader)(descriptor)


class TlsSocket:
    """After `close` or `abort`, and after the peer has closed, the receiver gets no more data and writes are dropped."""

    def __init__(self, plain: socket.socket, records: Records, receiver: Receiver) -> None:
        self.socket, self.ssl_object, self.is_open = plain, records.ssl_object, True
        self._loop, self._descriptor = asyncio.get_running_loop(), plain.fileno()
        self._watcher = platforms.readiness(self._loop)
        self._receiver: Receiver | None = receiver  # until the socket is closed
        self._records = records
        self.handshake_s, self.written_bytes, self.read_bytes = 0.0, 0, 0  # for tcp_info.py
        self._unsent: deque[memoryview] = deque()
        self._is_reading = self._awaits_room = False
        self._next_turn: asyncio.Handle | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self.resume_reading()

    @property
    def is_full(self) -> bool:
        """Whether the kernel has not yet taken all that was written."""
        return bool(self._unsent)

    def write(self, data: Buffer) -> None:
        """`data` is not copied: it must not change while `is_full`."""
        if self.is_open:
            self._unsent.append(memoryview(data))
            if not self._awaits_room:
                self._send()

    def pause_reading(self) -> None:
        if self._is_reading:
            self._is_reading = False
            self._watcher.remove_reader(self._descriptor)

    def resume_reading(self) -> None:
        if not self._is_reading and self.is_open:
            self._is_reading = True
            self._watcher.add_reader(self._descriptor, self._receive)
            self._receive_soon()  # TLS may have buffered bytes that the socket will not signal

    def close(self) -> None:
        """Send the rest and TLS's closure alert, then wait a moment for the peer to close: closing over unread bytes resets the
        connection, and the peer could lose ours."""
        if self.is_open:
            self.is_open = False
            self._deadline = self._loop.call_later(TLS_CLOSE_TIMEOUT_S, self.abort)
            self.pause_reading()
            if not self._unsent:
                self._linger()

    def abort(self) -> None:
        if (receiver := self._receiver) is None:
            return
        self._receiver, self.is_open, self._is_reading = None, False, False
        del self._records, self.ssl_object  # with their buffers
        self._unsent.clear()
        if self._deadline is not None:
            self._deadline.cancel()
        if not self._loop.is_closed():
            self._watcher.remove_reader(self._descriptor)
            self._watcher.remove_writer(self._descriptor)
            self._loop.call_soon(receiver.connection_lost)
        self.socket.close()

    def _send(self) -> None:
        while self._unsent:
            count, outcome = self._records.write(self._unsent[0])
            self.written_bytes += count
            if outcome == BLOCKED:
                self._unsent[0] = self._unsent[0][count:]
                if not self._awaits_room:
                    self._awaits_room = True
                    self._watcher.add_writer(self._descriptor, self._on_room)
                return
            if outcome != MORE:
                self.abort()
                return
            self._unsent.popleft()

    def _on_room(self) -> None:
        self._send()
        if not self._unsent and self._receiver is not None:
            self._awaits_room = False
            self._watcher.remove_writer(self._descriptor)
            if self.is_open:
                self._receiver.writing_resumed()
            else:
                self._linger()

    def _receive_soon(self) -> None:
        self._next_turn = self._next_turn or self._loop.call_soon(self._take_turn)

    def _take_turn(self) -> None:
        self._next_turn = None
        self._receive()

    def _receive(self) -> None:
        """Read until the socket blocks, over several turns if necessary, because uvloop reports a reset only once."""
        reads, outcome = 0, MORE
        try:
            while outcome == MORE and self._is_reading and (receiver := self._receiver) is not None:
                reads += 1
                count, outcome = self._records.read_into(receiver.get_buffer()) if reads <= TURN_READS_MAX else (0, YIELDED)
                if count:
                    self.read_bytes += count
                    receiver.buffer_updated(count)
        except BaseException:  # a bug in the receiver, which the loop logs; it would recur while the socket is readable
            self.abort()
            raise
        if outcome == ENDED and self.is_open and not self._unsent:
            self._send_alert()
        if outcome in (ENDED, FAILED):
            self.abort()
        elif outcome == YIELDED:
            self._receive_soon()

    def _send_alert(self) -> None:
        with suppress(OSError):  # usually because the peer's alert has not arrived yet
            self.ssl_object.unwrap()
        self._records.write(memoryview(b""))

    def _linger(self) -> None:
        self._send_alert()
        with suppress(OSError):  # the peer is gone, which `_discard` finds
            self.socket.shutdown(socket.SHUT_WR)
        self._watcher.add_reader(self._descriptor, self._discard)

    def _discard(self) -> None:
        """If uvloop reports a reset after much data, the deadline ends the connection."""
        try:
            for _ in range(TURN_READS_MAX):
                if not self.socket.recv(DISCARD_BYTES):
                    self.abort()
                    return
        except BlockingIOError:
            return
        except OSError:
            self.abort()
