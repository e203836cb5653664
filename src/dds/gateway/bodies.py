"""Receives the bodies of users' writes in bounded memory and time, and turns the failure of a write into a response."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

from aiohttp import ClientPayloadError, HttpVersion11, web
from aiohttp.http import HttpProcessingError

from dds.client.uploads.store import Received
from dds.content.media_types import SNIFFED_BYTES
from dds.gateway.errors import Refusal
from dds.primitives.errors import DDSError
from dds.primitives.units import GIB, KIB
from dds.protocol import uploads
from dds.protocol.buckets.errors import OutOfMoney
from dds.runtime.logs import TOLD
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.scratch import make_scratch
from dds.wire.log import POST_BYTES_MAX

PAUSE_S_MAX: Final = 20.0  # without a byte; a body may also fall this far behind the slowest rate
BYTES_PER_S_MIN: Final = 8 * KIB
PIECE_BYTES_MAX: Final = 256 * KIB
WRITES_MAX: Final = 512  # at once, each with up to a piece in memory
KEY_WRITES_MAX: Final = 16
SPOOLED_BYTES_MAX: Final = 4 * GIB  # in temporary files, together

_STATUS: Final[dict[type[DDSError], int]] = {
    uploads.NotAdmitted: 403,
    uploads.NotOwned: 404,
    uploads.StaleRecord: 409,
    uploads.TooLarge: 413,
    uploads.OverQuota: 429,
    uploads.TooFast: 429,
    uploads.GatewayFull: 507,
}


class Writes:
    """Counts the writes in progress."""

    def __init__(self) -> None:
        self._keys, self._spooled_bytes = list[str](), 0

    @contextmanager
    def one(self, key: str, size: int) -> Iterator[Callable[[int], None]]:
        """Yield a function that counts further bytes. Both raise Refusal if there are too many."""
        if self._keys.count(key) >= KEY_WRITES_MAX:
            raise Refusal(429, f"this key has {KEY_WRITES_MAX} uploads in progress", "wait for one to end", wait_s=1)
        counted = 0

        def arrived(count: int) -> None:
            nonlocal counted
            if len(self._keys) > WRITES_MAX or self._spooled_bytes + count > SPOOLED_BYTES_MAX:
                raise Refusal(503, "this gateway has too many uploads in progress", "try again in a moment")
            counted += count
            self._spooled_bytes += count

        self._keys.append(key)
        try:
            arrived(size)
            yield arrived
        finally:
            self._keys.remove(key)
            self._spooled_bytes -= counted


@contextmanager
def as_refusals() -> Iterator[None]:
    """Only the operator learns why storing failed: the reason may name the home's files and money."""
    try:
        yield
    except uploads.UploadRefused as error:
        wait_s = error.fields.get("wait_s")
        raise Refusal(_STATUS[type(error)], error.message, error.hint or "", wait_s if isinstance(wait_s, int) else 0) from None
    except DDSError as error:
        logging.getLogger(TOLD).warning("a user's write failed: %s", error.message)
        if isinstance(error, OutOfMoney):
            raise Refusal(
                507, "this gateway cannot pay for more uploads", "use another gateway, or tell its operator"
            ) from None
        raise Refusal(503, "this gateway cannot store anything now", "try again later") from None


async def invite_body(request: web.BaseRequest) -> None:
    """Call it before reading, once everything has been checked that needs no body."""
    if request.version >= HttpVersion11 and request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0


async def read_body(request: web.BaseRequest, bytes_max: int = POST_BYTES_MAX) -> bytes:
    """Raises Refusal if it is too large, too slow or cut off."""
    body, pieces = b"", body_pieces(request)
    while max(len(body), request.content_length or 0) <= bytes_max:
        if not (piece := await anext(pieces, b"")):
            return body
        body += piece
    raise Refusal(413, f"this body may have at most {bytes_max:,} bytes")


@asynccontextmanager
async def spooled(pieces: AsyncIterator[bytes], type_of: Callable[[bytes], str], spool: Path) -> AsyncIterator[Received]:
    """What is too large for the log of posts goes into a temporary file. `type_of` gets the first bytes, and may raise."""
    start = bytearray()
    while len(start) <= POST_BYTES_MAX and (piece := await anext(pieces, b"")):
        start += piece
    hashed, type_ = hashlib.sha256(start), type_of(bytes(start[:SNIFFED_BYTES]))
    if len(start) <= POST_BYTES_MAX:
        yield Received(hashed.hexdigest(), len(start), type_, bytes(start))
        return
    with disk_errors(f"writing to {spool}"):
        directory = await asyncio.to_thread(make_scratch, spool)
        try:
            with (path := directory / "body").open("wb") as file:
                size = await asyncio.to_thread(file.write, start)
                start.clear()
                async for piece in pieces:
                    hashed.update(piece)
                    size += await asyncio.to_thread(file.write, piece)
            yield Received(hashed.hexdigest(), size, type_, path)
        finally:
            shutil.rmtree(directory, ignore_errors=True)


async def body_pieces(request: web.BaseRequest) -> AsyncIterator[bytes]:
    """The body may be chunked. Raises Refusal if it is too slow or cut off."""
    now_s = asyncio.get_running_loop().time
    credit_s = PAUSE_S_MAX  # only the time spent waiting for the client counts
    try:
        await invite_body(request)
        while True:
            began_s = now_s()
            async with asyncio.timeout(credit_s):
                if not (piece := await request.content.read(PIECE_BYTES_MAX)):
                    return
            credit_s = min(PAUSE_S_MAX, credit_s - (now_s() - began_s) + len(piece) / BYTES_PER_S_MIN)
            yield piece
    except TimeoutError:
        raise Refusal(408, f"the body is slower than {BYTES_PER_S_MIN // KIB} KiB a second", "use a faster link") from None
    except OSError, ClientPayloadError, HttpProcessingError:
        raise Refusal(400, "the body was cut off") from None
