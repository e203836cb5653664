"""What a relay does with plain TCP connections: it sees whom a new one is for, and joins two of them.

The caller's TLS passes through unchanged, so a relay has none of its keys. node/peers/relay.py decides what is forwarded.
Source: docs/spec/nat.md, "Relays"; RFC 8446, section 5.1; RFC 6066, section 3.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import InputError
from dds.primitives.ids import ID_TEXT_CHARS, NodeID
from dds.primitives.units import KIB
from dds.transport.certificate import HOST_SUFFIX, parse_host_name
from dds.transport.limits import TLS_RECORD_BYTES
from dds.transport.tls_socket import _ready
from dds.wire.relay import TICKET_BYTES, TICKET_MARK

PIECE_BYTES: Final = 64 * KIB
UNSENT_BYTES_MAX: Final = 128 * KIB  # in the kernel; with more, a sender would take the relay's speed for the receiver's
TCP_NOTSENT_LOWAT: Final[int] = getattr(socket, "TCP_NOTSENT_LOWAT", 25)  # Linux's number; conda-forge's Python lacks the name
IDLE_S: Final = 120.0  # without a byte in either direction; a server closes an idle connection sooner
_HEADER_BYTES: Final = 5  # of a TLS record: type, version, length
_HANDSHAKE: Final = b"\x16"
_SERVER_NAME: Final = re.compile(rb"[a-z2-7]{%d}%s" % (ID_TEXT_CHARS, re.escape(HOST_SUFFIX.encode())))
_HTTP_ALONE: Final = b"\x00\x10\x00\x0b\x00\x09\x08http/1.1"  # the ALPN extension (RFC 7301) with no other protocol

Meter = Callable[[int], Awaitable[None]]  # awaited before so many bytes are passed on; may raise ConnectionError


@dataclass(frozen=True, slots=True)
class Opening:
    """How a connection begins. With neither field, it is for the listening node itself."""

    wanted: NodeID | None = None  # the server that a TLS ClientHello names
    ticket: bytes = b""  # a node comes to take the call with this ticket
    is_outdated: bool = False  # the caller does not offer `dds-relayed`, as every program does from release 0.4 on


async def read_opening(plain: socket.socket) -> Opening:
    """Wait for the first message. A ticket is consumed, and anything else stays in the socket.

    Raises:
        OSError
    """
    plain.setblocking(False)
    header = await _peek(plain, _HEADER_BYTES)
    if header == TICKET_MARK:
        size = len(TICKET_MARK) + TICKET_BYTES
        await _peek(plain, size)
        return Opening(ticket=plain.recv(size)[len(TICKET_MARK) :])
    if not header.startswith(_HANDSHAKE):
        return Opening()
    hello = await _peek(plain, min(_HEADER_BYTES + int.from_bytes(header[3:]), TLS_RECORD_BYTES))
    if (name := _SERVER_NAME.search(hello)) is not None:
        with suppress(InputError):
            return Opening(wanted=parse_host_name(name.group().decode()), is_outdated=_HTTP_ALONE in hello)
    return Opening()


async def _peek(plain: socket.socket, size: int) -> bytes:
    """Return the first `size` bytes without consuming them; fewer if the peer has stopped sending."""
    plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
    await _ready(plain, to_write=False)
    plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
    return plain.recv(size, socket.MSG_PEEK)


async def present_ticket(plain: socket.socket, ticket: bytes) -> None:
    """Take a call on a new connection to its relay. The caller's bytes follow.

    Raises:
        OSError
    """
    await asyncio.get_running_loop().sock_sendall(plain, TICKET_MARK + ticket)


async def splice(caller: socket.socket, callee: socket.socket, meter: Meter) -> None:
    """Copy in both directions until both have ended, one fails or neither moves. The sockets stay open.

    Raises:
        OSError
    """
    loop = asyncio.get_running_loop()

    async def copy(source: socket.socket, sink: socket.socket) -> None:
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sink.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        while piece := await loop.sock_recv(source, PIECE_BYTES):
            await meter(len(piece))
            await loop.sock_sendall(sink, piece)
            if not idle.expired():
                idle.reschedule(loop.time() + IDLE_S)
        sink.shutdown(socket.SHUT_WR)

    async with asyncio.timeout(IDLE_S) as idle:
        copies = [asyncio.create_task(copy(caller, callee)), asyncio.create_task(copy(callee, caller))]
        try:
            await asyncio.gather(*copies)
        finally:
            for each in copies:
                each.cancel()
            await asyncio.gather(*copies, return_exceptions=True)
