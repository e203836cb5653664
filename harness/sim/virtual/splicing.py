"""Relaying on the connections of network.py, replacing transport/splicing.py. The bytes take the relay's own links."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress

from dds.platforms.shielding import shielded
from dds.primitives.errors import InputError
from dds.runtime.tasks import cancel_all
from dds.transport.certificate import parse_host_name
from dds.transport.splicing import PIECE_BYTES, Meter, Opening
from dds.transport.tls_socket import TlsSocket
from harness.sim.virtual.network import Connection

_SCRATCH = memoryview(bytearray(PIECE_BYTES))


async def read_opening(plain: Connection) -> Opening:
    await shielded(plain.greeted)
    if isinstance(opening := plain.peer.opening, bytes):
        plain.greeted = asyncio.get_running_loop().create_future()  # the node's own greeting follows the caller's
        return Opening(ticket=opening)
    with suppress(InputError):
        return Opening(wanted=parse_host_name(opening))
    return Opening()


async def present_ticket(plain: Connection, ticket: bytes) -> None:
    plain.opening = ticket
    plain.greet()


async def splice(caller: Connection, callee: Connection, meter: Meter) -> None:
    """Each end of the handshake sees the key of the other."""
    callee.identity = caller.peer.identity
    callee.greet()
    await callee.greeted
    if not callee.is_open:
        return
    caller.identity = callee.peer.identity
    caller.greet()
    copies = [asyncio.create_task(_Pipe(source).copy_to(sink, meter)) for source, sink in ((caller, callee), (callee, caller))]
    try:
        done, _ = await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.gather(*done)
    finally:
        await cancel_all(copies)


class _Pipe:
    """Receives what arrives on one connection."""

    def __init__(self, source: Connection) -> None:
        self._source = source
        self._pieces: deque[bytes] = deque()
        self._news = asyncio.Event()

    async def copy_to(self, sink: Connection, meter: Meter) -> None:
        self._source.attach(self)
        while self._pieces or self._source.is_open:
            if self._pieces:
                piece = self._pieces.popleft()
                await meter(len(piece))
                sink.write(piece)
            else:
                self._news.clear()
                await self._news.wait()

    def connection_made(self, connection: TlsSocket) -> None:
        """The connection is known already."""

    def get_buffer(self) -> memoryview:
        return _SCRATCH

    def buffer_updated(self, count: int) -> None:
        self._pieces.append(bytes(_SCRATCH[:count]))
        self._news.set()

    def writing_resumed(self) -> None:
        """A simulated connection is never full."""

    def connection_lost(self) -> None:
        self._news.set()
