"""Serves any file of the network by the SHA-256 of its bytes: `GET /SHA256[.EXT]` (Blossom BUD-01).

A file of one block has that hash in its ContentID. For a larger one anybody may name a ContentID (wire/labels.py), so the
gateway hashes the whole file before it serves a byte, and remembers the result. HEAD serves none, and takes the label's word.
Source: docs/spec/uploads.md, "Reading".
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Final

from cachetools import FIFOCache

from dds.client.discovery.network import Network
from dds.client.read.by_digest import digest_of, first_found
from dds.client.read.labelled import best_value
from dds.client.read.opened import OpenedContent
from dds.client.read.sniffing import media_type
from dds.client.uploads.keeper import Keeper, with_rows
from dds.content.media_types import TEXT, UNKNOWN, type_by_name
from dds.gateway import headers
from dds.gateway.address import Place
from dds.gateway.errors import Deleted, NotServed, Refusal
from dds.gateway.interfaces import Contents, Refused
from dds.gateway.reply import Answer, GatewayRequest, part_of
from dds.gateway.walk import Reading, Step
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, RAW, cid_from_bytes, cid_from_digest, cid_text
from dds.primitives.errors import FormatError, InputError, IntegrityError, NotFoundError
from dds.protocol.file_responses import INERT
from dds.protocol.uploads import Blob
from dds.runtime.tasks import cancel_all
from dds.wire.labels import blob_label

BLOB_PATH: Final = re.compile(r"/(?P<digest>[0-9a-fA-F]{64})(?P<ending>\.[\w.+-]{0,20})?", re.ASCII)
VERIFIED_KEPT_MAX: Final = 16_384
SEARCHES_MAX: Final = 256  # for large blobs, at once
HASHED_AT_ONCE: Final = 4


class Blobs:
    """`own` looks a blob up among this gateway's uploads."""

    def __init__(
        self, network: Network, contents: Contents, refused: Refused, own: Callable[[str], Blob | None] = lambda digest: None
    ) -> None:
        self._network, self._contents, self._refused, self._own = network, contents, refused, own
        self._verified = FIFOCache[bytes, CID](VERIFIED_KEPT_MAX)  # oldest first
        self._digests = FIFOCache[CID, bytes](VERIFIED_KEPT_MAX)
        self._searches: dict[tuple[bytes, bool], asyncio.Task[CID | None]] = {}  # they outlive a request that times out
        self.knows_all: Callable[[], bool] = lambda: False  # `own` has every large blob that is served
        self.keeper: Keeper | None = None  # of the rows that `own` reads
        self._hashing = asyncio.Semaphore(HASHED_AT_ONCE)

    async def answer(self, digest: str, ending: str, wanted: dict[str, str], *, is_head: bool) -> Answer:
        """`wanted`: the request's headers, with lowercase names.

        Raises:
            Refusal, DDSError
        """
        single, blob = cid_from_digest(bytes.fromhex(digest), RAW), await with_rows(self.keeper, lambda: self._own(digest))
        if (no := self._refused(single)) is not None:
            raise Refusal(*no)
        if blob is not None and not blob.owners:
            raise Refusal(404, "this blob was deleted")
        blob = await self._checked(blob, digest)
        content = await self._find(single, bytes.fromhex(digest), is_head=is_head) if blob is None else CID(blob.content)
        is_sure = blob is not None or content in (single, self._verified.get(bytes.fromhex(digest)))
        asked = GatewayRequest(Place(content, content, (), False), "", wanted, is_head)
        made = {
            "ETag": f'"{digest}"',
            "Cache-Control": headers.OF_UPLOAD if is_sure else "no-store",
            "X-Ipfs-Path": f"/ipfs/{cid_text(content)}",
            "Content-Security-Policy": INERT,
            "X-Content-Type-Options": "nosniff",
        }
        async with self._opened(content) as opened:
            if asked.is_unmodified(made["ETag"]):
                return Answer(304, made)
            if blob is not None and blob.type != UNKNOWN:
                made["Content-Type"] = blob.type
            else:
                made["Content-Type"] = await _guess(opened, ending) if is_sure else type_by_name("blob" + ending) or UNKNOWN
        found = part_of(asked, made, opened.size, lambda start, stop: opened.read_range(start, stop))
        found.content = found.file = content
        return found

    async def open(self, digest: str) -> OpenedContent:
        """Open a blob, also one that was deleted here while the network has it. Raises as `answer`."""
        single, blob = cid_from_digest(bytes.fromhex(digest), RAW), await with_rows(self.keeper, lambda: self._own(digest))
        blob = await self._checked(blob, digest)
        async with self._opened(
            await self._find(single, bytes.fromhex(digest)) if blob is None else CID(blob.content)
        ) as opened:
            return opened

    async def _checked(self, blob: Blob | None, digest: str) -> Blob | None:
        """None if the row names a file with another SHA-256."""
        if blob is None or not blob.is_unchecked:
            return blob
        content = CID(blob.content)

        async def check() -> CID | None:
            if content not in self._digests:
                self._digests[content] = await self._hash(content)
            return content if self._digests[content].hex() == digest else None

        key = content + digest.encode(), False
        return blob if await shielded(self._searches.get(key) or self._start(key, check)) else None

    def digest_of(self, content: CID) -> bytes | None:
        """The SHA-256 of a file that this gateway has hashed."""
        return self._digests.get(content)

    @asynccontextmanager
    async def _opened(self, content: CID) -> AsyncIterator[OpenedContent]:
        async with self._contents.reading(content) as (held, ref):
            step = Step(content, ref)
            yield await Reading(held, step, self._refused, self._contents.saw).open(step)

    async def _find(self, single: CID, digest: bytes, *, is_head: bool = False) -> CID:
        if self.knows_all():
            return single
        if digest in self._verified:
            return self._verified[digest]

        async def find_single() -> CID:
            async with self._opened(single):
                return single

        def search() -> asyncio.Task[CID | None]:
            return self._searches.get((digest, is_head)) or self._search(digest, is_head)

        try:
            return await first_found(self._network, find_single(), search)
        except NotServed, Deleted:
            raise
        except NotFoundError:
            raise Refusal(404, "no node has a blob with this SHA-256") from None

    def _search(self, digest: bytes, is_head: bool) -> asyncio.Task[CID | None]:
        withheld: list[NotFoundError] = []

        async def search() -> CID | None:
            found = await best_value(self._network, blob_label(digest), check)
            if found is None and withheld:  # `best_value` takes that for a file that no node has
                raise withheld[0]
            return found

        async def check(_id: CID, value: bytes) -> CID:
            try:
                return await verify(cid_from_bytes(value))
            except (NotServed, Deleted) as error:
                withheld.append(error)
                raise

        async def verify(content: CID) -> CID:
            if is_head and content not in self._digests:
                async with self._opened(content):
                    return content
            if content not in self._digests:  # also of false labels, which would have one large file hashed again and again
                self._digests[content] = await self._hash(content)
            if self._digests[content] != digest:
                raise IntegrityError("it names a file with another SHA-256")
            self._verified[digest] = content
            return content

        return self._start((digest, is_head), search)

    def _start(
        self, key: tuple[bytes, bool], search: Callable[[], Coroutine[Any, Any, CID | None]]
    ) -> asyncio.Task[CID | None]:
        if len(self._searches) >= SEARCHES_MAX:
            raise Refusal(503, "too many blobs are being looked up at once", "try again in a moment")
        task = self._searches[key] = asyncio.create_task(search())
        task.add_done_callback(lambda done: (self._searches.pop(key), done.cancelled() or done.exception()))
        return task

    async def _hash(self, content: CID) -> bytes:
        try:
            async with self._hashing, self._opened(content) as opened:
                return await digest_of(opened)
        except InputError as error:  # not a file
            raise FormatError(error.message) from None

    async def aclose(self) -> None:
        await cancel_all(self._searches.values())


async def _guess(opened: OpenedContent, ending: str) -> str:
    """The bytes decide; the extension only where they say no more than text or binary."""
    type_ = await media_type(opened, "")
    is_vague = type_.partition(";")[0] in (TEXT, UNKNOWN)
    return await media_type(opened, "blob" + ending) if is_vague and type_by_name("blob" + ending) else type_
