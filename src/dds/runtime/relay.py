"""Passes HTTP requests to another process of the same server, over a private Unix socket. Linux and macOS only.

The other process decides everything, including `100 Continue`. Only the framing is rewritten. aiohttp's client is not used:
it adds headers, re-encodes them and the target, and repeats requests. aiohttp has parsed all that a visitor sent.
A restart relays between two releases, so PEER_HEADER must not change.
"""

from __future__ import annotations

import asyncio
import socket
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from aiohttp import ClientPayloadError, HttpVersion11, web
from aiohttp.http import HttpProcessingError

from dds.primitives.errors import UnavailableError
from dds.primitives.units import KIB
from dds.runtime.http_server import HEADERS_MAX, IDLE_S, Handler, SharedPort, listening
from dds.runtime.proxies import peer_of
from dds.runtime.tasks import cancel_all

PEER_HEADER: Final = "X-Dds-Peer"
ADDED_HEADERS_MAX: Final = 2  # that one, and Host
BUFFER_BYTES: Final = 128 * KIB  # also bounds the head of a response
IDLE_MAX: Final = 64  # connections kept for further requests
_HOP_BY_HOP: Final = frozenset((b"connection", b"keep-alive", b"transfer-encoding", b"upgrade", b"te"))
_NOT_PASSED: Final = _HOP_BY_HOP | {PEER_HEADER.lower().encode()}
_BROKEN: Final = (OSError, EOFError, ValueError, asyncio.LimitOverrunError)


@asynccontextmanager
async def receiving(handle: Handler, drain_s: float = 0) -> AsyncIterator[str]:
    """Serve relayed requests as if they came from their visitors, and yield the path for `Relay`."""

    async def as_visitor(request: web.BaseRequest) -> web.StreamResponse:
        return await handle(request.clone(remote=request.headers[PEER_HEADER]))

    with tempfile.TemporaryDirectory(prefix="dds-") as directory, socket.socket(socket.AF_UNIX) as inner:
        inner.bind(path := f"{directory}/main")
        async with listening(as_visitor, "", (), drain_s, SharedPort([inner]), HEADERS_MAX + ADDED_HEADERS_MAX):
            yield path


class Reply:
    """The other process's response. `size`: its Content-Length, if any."""

    def __init__(self, head: bytes, reader: asyncio.StreamReader, method: str) -> None:
        first, *lines = head.decode("utf-8", "replace").split("\r\n")[:-2]
        self._reader = reader
        self.status = int(first.split()[1])
        self.headers = dict(line.split(": ", 1) for line in lines)
        self.headers.pop("Date", None)
        self.size = int(self.headers["Content-Length"]) if "Content-Length" in self.headers else None
        self.is_last = self.headers.pop("Connection", "") == "close"
        self._is_chunked = self.headers.pop("Transfer-Encoding", "") == "chunked"
        self.is_read = method == "HEAD" or not (self._is_chunked or self.size)

    async def pieces(self) -> AsyncGenerator[bytes]:
        """Raises UnavailableError if the body is cut off."""
        try:
            while not self.is_read:
                size = int(await self._reader.readline(), 16) if self._is_chunked else self.size or 0
                left = size
                while left:
                    if not (piece := await self._reader.read(left)):
                        raise EOFError
                    left -= len(piece)
                    yield piece
                if self._is_chunked:
                    await self._reader.readexactly(2)
                self.is_read = not (self._is_chunked and size)
        except _BROKEN:
            raise UnavailableError("the serving process has aborted the response") from None


class Relay:
    def __init__(self, path: str, idle_max: int = IDLE_MAX) -> None:
        self._idle_max = idle_max
        self._path = path
        self._idle: list[tuple[float, asyncio.StreamReader, asyncio.StreamWriter]] = []

    @asynccontextmanager
    async def ask(self, request: web.BaseRequest) -> AsyncIterator[Reply]:
        """Raises UnavailableError if the other process does not answer."""
        reader, writer = await self._connect()
        writer.write(_head_of(request))
        sending = [asyncio.create_task(_send_body(request, writer))] if request.body_exists else []
        is_reusable = False
        try:
            yield (reply := await _reply_to(request, reader))
            is_reusable = reply.is_read and not (reply.is_last or sending) and request.method in ("GET", "HEAD")
        finally:
            if is_reusable and len(self._idle) < self._idle_max:
                self._idle.append((time.monotonic(), reader, writer))
            else:
                writer.transport.abort()
                await cancel_all(sending)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while self._idle:
            since_s, reader, writer = self._idle.pop()
            if time.monotonic() - since_s < IDLE_S / 2 and not (reader.at_eof() or writer.is_closing()):
                return reader, writer
            writer.close()
        try:
            return await asyncio.open_unix_connection(self._path, limit=BUFFER_BYTES)
        except OSError:
            raise UnavailableError("the serving process accepts no request") from None

    async def forward(self, request: web.BaseRequest) -> web.StreamResponse:
        """Send the other process's response. Raises as `ask`."""
        async with self.ask(request) as reply:
            response = web.StreamResponse(status=reply.status, headers=reply.headers)
            response.force_close()
            try:
                await response.prepare(request)
                async for piece in reply.pieces():
                    await response.write(piece)
            except ConnectionError, UnavailableError:
                if request.transport is not None:
                    request.transport.abort()
        return response


def _head_of(request: web.BaseRequest) -> bytes:
    """Always HTTP/1.1, in which a body that is cut off can be told from a complete one."""
    dropped = _NOT_PASSED if request.version >= HttpVersion11 else _NOT_PASSED | {b"expect"}
    lines = [f"{request.method} {request.raw_path} HTTP/1.1".encode("utf-8", "surrogateescape")]
    lines += [b"%b:%b" % (name, value) for name, value in request.raw_headers if name.lower() not in dropped]
    lines.append(f"{PEER_HEADER}:{peer_of(request)}".encode())
    if "Host" not in request.headers:
        lines.append(b"Host:")
    if request.body_exists and request.content_length is None:
        lines.append(b"Transfer-Encoding:chunked")
    return b"\r\n".join([*lines, b"", b""])


async def _send_body(request: web.BaseRequest, writer: asyncio.StreamWriter) -> None:
    is_chunked = request.content_length is None
    try:
        while True:
            piece = await request.content.readany()
            if writer.is_closing():
                return
            writer.write(b"%x\r\n%b\r\n" % (len(piece), piece) if is_chunked else piece)
            await writer.drain()
            if not piece:
                return
    except OSError, ClientPayloadError, HttpProcessingError:
        writer.transport.abort()  # so that half a body never counts as a whole one


async def _reply_to(request: web.BaseRequest, reader: asyncio.StreamReader) -> Reply:
    try:
        while (head := await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 100 "):
            await request.writer.write(head)
            request.writer.output_size = 0
        return Reply(head, reader, request.method)
    except _BROKEN:
        raise UnavailableError("the serving process has not answered") from None
