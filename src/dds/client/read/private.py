"""Reads private content: presents the plaintext DAG as an ordinary block source, on top of its encrypted file's source.

Decides which pieces are fetched together, and keeps plaintext blocks out of any cache that is keyed by CID alone.
Format: content/private.py.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Final

from cachetools import FIFOCache

from dds.client.links import is_plain_name
from dds.client.read.dag_host import READ_WINDOW, Fetch, drive
from dds.client.read.early_blocks import Receiver, early_receiver
from dds.client.read.edge_blocks import BlockSource
from dds.client.read.memory_cache import MemoryCache
from dds.client.read.opened import ReadableContent
from dds.content.block import Ref
from dds.content.events import Data
from dds.content.private import FOOTER_BYTES, Envelope, Table, envelope_of, table_bytes_in
from dds.content.reader import EMPTY_BLOCK, read_file
from dds.primitives.cid import CID, DAG_PB, codec_of
from dds.primitives.errors import IntegrityError, PrivateError
from dds.primitives.foreign_cid import inline_block
from dds.primitives.ids import ID_TEXT_CHARS
from dds.primitives.units import KIB, MIB
from dds.runtime.tasks import gather_all

GAP_BYTES_MAX: Final = 64 * KIB  # pieces closer than this are read as one range
RANGES_AT_ONCE: Final = 8
GET_CACHE_BYTES: Final = 32 * MIB  # neighbouring pieces share chunks of the file
OPEN_MAX: Final = 8  # private objects whose tables and plaintext blocks a client caches
PLAIN_CACHE_BYTES: Final = 16 * MIB  # per object

# The key from a link, or a function that finds it from the object's salt; empty if there is none.
Key = bytes | Callable[[bytes], bytes]


def _may_be_private(root: Ref) -> bool:
    return codec_of(root.cid) == DAG_PB and inline_block(root.cid) is None


async def find_envelope(root: Ref, fetch: Fetch) -> Envelope | None:
    """Return the envelope, or None for public content. Raises what reading the root raises."""
    return envelope_of(root.cid, (await fetch([root]))[0]) if _may_be_private(root) else None


def _key_for(envelope: Envelope, key: Key) -> bytes:
    found = key if isinstance(key, bytes) else key(envelope.salt)
    if not found:
        raise PrivateError(
            "this content is private, and its key is missing or cut off",
            hint=f"use the full link, including # and the {ID_TEXT_CHARS} characters after it; the owner can print it with: "
            "dds key link",
        )
    return found


async def _read(file: Ref, fetch: Fetch, start: int, stop: int | None = None) -> bytes:
    async with aclosing(drive(read_file(file, start, stop, READ_WINDOW), fetch)) as events:
        return b"".join([event.data async for event in events if isinstance(event, Data)])


async def _read_table(envelope: Envelope, fetch: Fetch, key: bytes) -> Table:
    footer_bytes = FOOTER_BYTES[envelope.version]
    size = table_bytes_in(await _read(envelope.file, fetch, -footer_bytes), envelope.version, key)
    piece = (await _read(envelope.file, fetch, -footer_bytes - size))[:-footer_bytes]
    return await asyncio.to_thread(Table, key, piece)


class PlainBlocks:
    """The plaintext blocks inside the encrypted `file`, whose own blocks come from `fetch`."""

    def __init__(self, table: Table, file: Ref, fetch: Fetch) -> None:
        self.root, self.kind, self.content_bytes = table.root, "", table.root.tsize
        self.table, self._file, self._fetch = table, file, fetch
        self._room = asyncio.Semaphore(RANGES_AT_ONCE)

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order."""
        spans = {ref: self.table.span(ref) for ref in refs if ref.cid != EMPTY_BLOCK}
        runs: list[list[Ref]] = []
        for ref in sorted(spans, key=spans.__getitem__):
            if not runs or spans[ref][0] - spans[runs[-1][-1]][1] > GAP_BYTES_MAX:
                runs.append([])
            runs[-1].append(ref)
        blocks = {EMPTY_BLOCK: b""}

        async def read(run: Sequence[Ref]) -> None:
            first = spans[run[0]][0]  # the offset of `data` in the file
            reader = read_file(self._file, first, spans[run[-1]][1], READ_WINDOW)
            data = b""
            waiting = deque(run)
            async with self._room, aclosing(drive(reader, self._fetch)) as events:
                async for event in events:
                    data += event.data if isinstance(event, Data) else b""
                    fresh = {}
                    while waiting and spans[waiting[0]][1] <= first + len(data):
                        start, stop = spans[ref := waiting.popleft()]
                        fresh[ref.cid] = self.table.block(ref, data[start - first : stop - first])
                    blocks.update(fresh)
                    if fresh and (receiver := early_receiver.get()) is not None:
                        receiver(fresh)
                    used_bytes = min(spans[waiting[0]][0] - first, len(data)) if waiting else 0
                    data = data[used_bytes:]
                    first += used_bytes
            if waiting:
                raise IntegrityError("this private content is malformed: a piece lies beyond its end")

        await gather_all([read(run) for run in runs])
        return [blocks[ref.cid] for ref in refs]


class _WithRoot:
    """A source whose root block has been fetched already."""

    def __init__(self, source: BlockSource, block: bytes) -> None:
        self.root, self.kind, self.content_bytes = source.root, source.kind, source.content_bytes
        self._source, self._block = source, block

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        return [self._block] if [ref.cid for ref in refs] == [self.root.cid] else await self._source.fetch(refs)


class _SharedChunks:
    """The encrypted file's blocks for one get. A chunk that one batch fetched or cached reaches the others early too.
    Otherwise nothing behind it could be written before their end.
    """

    def __init__(self, fetch: Fetch) -> None:
        self._fetch = fetch
        self._cache = MemoryCache(GET_CACHE_BYTES)
        self._receivers: list[Receiver] = []

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        if (receiver := early_receiver.get()) is None:
            return await self._cache.fetch(refs, self._fetch)
        self._receivers.append(receiver)
        token = early_receiver.set(self._arrived)
        try:
            receiver(self._cache.cached(refs))
            blocks = await self._cache.fetch(refs, self._fetch)
        finally:
            early_receiver.reset(token)
            self._receivers.remove(receiver)
        self._arrived({ref.cid: block for ref, block in zip(refs, blocks, strict=True)})
        return blocks

    def _arrived(self, blocks: Mapping[CID, bytes]) -> None:
        for receiver in self._receivers:
            receiver(blocks)


async def plain_source(source: BlockSource, key: Key) -> BlockSource:
    """Return a source for one read: `source` itself for public content, or a decrypting one for private content.

    Raises:
        PrivateError: the key is missing or wrong. Whatever the source raises.
    """
    if not _may_be_private(source.root):
        return source
    block = (await source.fetch([source.root]))[0]
    envelope = envelope_of(source.root.cid, block)
    if envelope is None:
        return _WithRoot(source, block)
    return await open_envelope(envelope, _SharedChunks(source.fetch).fetch, key)


async def open_envelope(envelope: Envelope, fetch: Fetch, key: Key) -> PlainBlocks:
    """Raises as `plain_source`."""
    return PlainBlocks(await _read_table(envelope, fetch, _key_for(envelope, key)), envelope.file, fetch)


class _PlainContent:
    def __init__(self, held: ReadableContent, blocks: PlainBlocks, cache: MemoryCache) -> None:
        self.root, self.shelf = blocks.root, cache
        self._held, self._blocks = held, blocks

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        await self._held.fetch([])  # raises if the home has removed it since
        return await self.shelf.fetch(refs, self._blocks.fetch)

    def in_background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._held.in_background(work)


class PlainContents:
    """Like `plain_source`, for objects that a client opens repeatedly. Each has its own cache, so that a link in one object
    cannot reach a plaintext block of another.
    """

    def __init__(self) -> None:
        self._open = FIFOCache[tuple[CID, bytes], tuple[Table, MemoryCache]](OPEN_MAX)  # most recently opened last

    async def of(self, held: ReadableContent, key: Key) -> ReadableContent:
        """Raises as `plain_source`."""
        envelope = await find_envelope(held.root, held.fetch)
        if envelope is None:
            return held
        name = held.root.cid, _key_for(envelope, key)
        known = self._open.pop(name, None) or (await _read_table(envelope, held.fetch, name[1]), MemoryCache(PLAIN_CACHE_BYTES))
        table, cache = self._open[name] = known
        return _PlainContent(held, PlainBlocks(table, envelope.file, held.fetch), cache)

    async def name_of(self, held: ReadableContent, key: bytes) -> str:
        if await self.of(held, key) is held:
            return ""
        name = self._open[held.root.cid, key][0].name.decode("utf-8", "surrogateescape")
        return name if is_plain_name(name) else ""
