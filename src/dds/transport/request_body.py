"""The body of one request, read whole or into a handler's buffers, within the node's download cap.

Sets the connection's phase, so that connections.py cuts a slow sender. Source: RFC 9112, sections 6.3, 7.1 and 9.6.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from dds.transport.answer import CHUNKED_FACTOR_MAX
from dds.transport.bandwidth import Gate
from dds.transport.connections import Phase
from dds.transport.incoming import READ_AHEAD_BYTES, Incoming
from dds.transport.limits import ServerCounters
from dds.transport.request_head import RequestHead

LINGER_S: Final = 1.0  # how long the rest of a refused body is read and dropped, so that the refusal arrives


class BodyTooLarge(Exception):
    """A body without a declared length has exceeded its limit."""


class RequestBody:
    """Reads raise ConnectionError when the client has left."""

    def __init__(self, incoming: Incoming, head: RequestHead, gate: Gate, counters: ServerCounters) -> None:
        self.left_bytes = head.length
        self._incoming, self._head, self._gate, self._counters = incoming, head, gate, counters
        self._began_s: float | None = None  # one deadline holds for all reads together
        self._awaits_continue = head.fields.get("expect", "").lower() == "100-continue"

    async def read(self, size_max: int) -> bytes:
        """Read the full body.

        Raises:
            BodyTooLarge, FormatError: only for a chunked body.
        """
        if self._head.is_chunked:
            return await self._read_chunked(size_max)
        if not self.left_bytes:
            return b""
        body = bytearray(self.left_bytes)
        await self.read_into(memoryview(body))
        return bytes(body)

    async def read_into(self, *views: memoryview) -> None:
        size, step = sum(map(len, views)), self._gate.piece_bytes
        assert size <= self.left_bytes
        await self._begin(self._head.length)
        if self._gate.is_open:
            await self._incoming.read_into(views)
        else:
            for piece in [view[at : at + step] for view in views for at in range(0, len(view), step)]:
                await self._incoming.read_into([piece])
                await self._gate.take(len(piece))
        self.left_bytes -= size
        self._counters.received_bytes += size
        self._incoming.connection.enter(Phase.HANDLING, asyncio.get_running_loop().time())

    async def drop_rest(self) -> bool:
        """Discard the rest of the body, and return whether its end was reached."""
        is_open_ended = self._head.is_chunked and not self._head.is_complete
        self._head.close()
        if self.left_bytes or is_open_ended:
            with suppress(TimeoutError):
                async with asyncio.timeout(LINGER_S):
                    while self.left_bytes:
                        self.left_bytes -= len(await self._incoming.read(self.left_bytes))
                    while is_open_ended:
                        await self._incoming.read(READ_AHEAD_BYTES)
        return not (self.left_bytes or is_open_ended)

    async def _begin(self, size: int) -> None:
        if self._began_s is None:
            self._began_s = asyncio.get_running_loop().time()
        self._incoming.connection.enter(Phase.RECEIVING, self._began_s, size)
        if self._awaits_continue:
            self._awaits_continue = False
            await self._incoming.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    async def _read_chunked(self, size_max: int) -> bytes:
        await self._begin(size_max)
        body, framed_bytes = bytearray(), 0
        while not self._head.is_complete:
            framed = await self._incoming.read(self._gate.piece_bytes)
            piece = self._head.unchunk(framed)
            body += piece
            framed_bytes += len(framed)
            self._counters.received_bytes += len(piece)
            if len(body) > size_max or framed_bytes > CHUNKED_FACTOR_MAX * len(body) + READ_AHEAD_BYTES:
                raise BodyTooLarge
            await self._gate.take(len(framed))
        return bytes(body)
