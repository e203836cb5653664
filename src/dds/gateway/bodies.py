"""Receives the bodies of users' writes in bounded memory and time, and turns the failure of a write into a response."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

from aiohttp import ClientPayloadError, HttpVersion11, web
from aiohttp.http import HttpProcessingError

from dds.client.uploads.store import Received
from dds.gateway.errors import Refusal
from dds.primitives.errors import DDSError
from dds.primitives.hashing import sha256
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
    def one(self, key: str, size: int) -> Iterator[None]:
        """Raises Refusal if there are too many."""
        if self._keys.count(key) >= KEY_WRITES_MAX:
            raise Refusal(429, f"this key has {KEY_WRITES_MAX} uploads in progress", "wait for one to end", wait_s=1)
        if len(self._keys) >= WRITES_MAX or self._spooled_bytes + size > SPOOLED_BYTES_MAX:
            raise Refusal(503, "this gateway has too many uploads in progress", "try again in a moment")
        self._keys.append(key)
        self._spooled_bytes += size
        try:
            yield
        finally:
            self._keys.remove(key)
            self._spooled_bytes -= size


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


def declared_bytes(request: web.BaseRequest) -> int:
    if request.content_length is None:
        raise Refusal(411, "an upload needs a Content-Length")
    return request.content_length


async def read_body(request: web.BaseRequest) -> bytes:
    """The caller has checked its declared size. Raises Refusal if it is too slow or cut off."""
    return b"".join([piece async for piece in _pieces(request)])


@asynccontextmanager
async def received(request: web.BaseRequest, type_: str, spool: Path) -> AsyncIterator[Received]:
    """As `read_body`, but what is too large for the log of posts goes into a temporary file."""
    if (size := declared_bytes(request)) <= POST_BYTES_MAX:
        body = await read_body(request)
        yield Received(sha256(body).hex(), size, type_, body)
        return
    hashed = hashlib.sha256()
    with disk_errors(f"writing to {spool}"):
        directory = await asyncio.to_thread(make_scratch, spool)
        try:
            with (path := directory / "body").open("wb") as file:
                async for piece in _pieces(request):
                    hashed.update(piece)
                    await asyncio.to_thread(file.write, piece)
            yield Received(hashed.hexdigest(), size, type_, path)
        finally:
            shutil.rmtree(directory, ignore_errors=True)


async def _pieces(request: web.BaseRequest) -> AsyncIterator[bytes]:
    now_s, left = asyncio.get_running_loop().time, declared_bytes(request)
    credit_s = PAUSE_S_MAX  # only the time spent waiting for the client counts
    try:
        if request.version >= HttpVersion11 and request.headers.get("Expect", "").lower() == "100-continue":
            await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            request.writer.output_size = 0
        while left:
            began_s = now_s()
            async with asyncio.timeout(credit_s):
                if not (piece := await request.content.read(min(left, PIECE_BYTES_MAX))):
                    raise ConnectionResetError
            credit_s, left = min(PAUSE_S_MAX, credit_s - (now_s() - began_s) + len(piece) / BYTES_PER_S_MIN), left - len(piece)
            yield piece
    except TimeoutError:
        raise Refusal(408, f"the body is slower than {BYTES_PER_S_MIN // KIB} KiB a second", "use a faster link") from None
    except (OSError, ClientPayloadError, HttpProcessingError):
        raise Refusal(400, "the body is shorter than its Content-Length") from None
