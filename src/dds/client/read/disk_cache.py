"""Puts the home's disk cache (storage/node_state/home_cache.py) in front of a block source.

Only reads that deliver content use it; whatever reports on the network's copy must not. It sits below decryption, so of
private content it sees only ciphertext. Blocks are written in the background, and skipped when the disk falls behind.
Source: docs/spec/reading.md, "The disk cache".
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Sequence
from itertools import starmap
from typing import TYPE_CHECKING, Final

from dds.client.read.dag_host import Fetch
from dds.client.read.edge_blocks import BlockSource
from dds.content.block import Ref
from dds.primitives.cid import CID
from dds.primitives.foreign_cid import is_kept
from dds.primitives.units import MIB
from dds.runtime.tasks import finished, within

if TYPE_CHECKING:
    from dds.storage.node_state.home_cache import HomeCache

QUEUED_BYTES_MAX: Final = 64 * MIB


class DiskCache:
    """One client's disk cache. Call `close` at the end."""

    def __init__(self, files: HomeCache) -> None:
        self.files = files
        self._queue: deque[tuple[CID, dict[CID, bytes]]] = deque()
        self._queued_bytes = 0
        self._writer: asyncio.Task[None] | None = None
        self._is_closed = False

    async def fetch(self, content: CID, refs: Sequence[Ref], fetch: Fetch) -> tuple[list[bytes], int]:
        """Return the blocks in order, and how many bytes came from the disk. Raises what `fetch` raises for the others."""
        cids, found = [ref.cid for ref in refs if is_kept(ref.cid)], dict[CID, bytes]()
        if len(cids) == 1 and not os.path.exists(self.files.path_of(cids[0])):  # cheaper than a thread
            self.files.note_read(cids[0])
        else:
            found = await asyncio.to_thread(self.files.get, cids)
        missing = [ref for ref in refs if ref.cid not in found or len(found[ref.cid]) > ref.bytes_max]
        fetched = dict(zip((ref.cid for ref in missing), await fetch(missing), strict=True)) if missing else {}
        self._write_later(content, {cid: block for cid, block in fetched.items() if is_kept(cid)})
        blocks = found | fetched
        return [blocks[ref.cid] for ref in refs], _size(found)

    def _write_later(self, content: CID, blocks: dict[CID, bytes]) -> None:
        if not blocks or self._is_closed or self._queued_bytes + _size(blocks) > QUEUED_BYTES_MAX:
            return
        if not self._queue or self._queue[-1][0] != content:  # each entry costs checks of the denylist and the disk
            self._queue.append((content, {}))
        queued = self._queue[-1][1]
        blocks = {cid: block for cid, block in blocks.items() if cid not in queued}
        queued.update(blocks)
        self._queued_bytes += _size(blocks)
        self.tidy()

    def tidy(self) -> None:
        """In the background, write what is queued and delete what has expired."""
        if not self._is_closed and (self._writer is None or self._writer.done()):
            self._writer = asyncio.create_task(self._write())

    async def _write(self) -> None:
        if not self._queue:
            await asyncio.to_thread(self.files.tidy)
        while self._queue:
            batch, self._queue = self._queue, deque()
            await asyncio.to_thread(deque, starmap(self.files.put, batch))
            self._queued_bytes -= sum(_size(blocks) for _, blocks in batch)

    async def close(self) -> None:
        """Finish the queued writes."""
        self._is_closed = True
        try:
            if self._writer is not None:
                await finished(within(self._writer, None))
        finally:
            self.files.close()


class CachedSource:
    """A BlockSource for one read of `content`."""

    def __init__(self, cache: DiskCache, content: CID, source: BlockSource) -> None:
        self.root, self.kind, self.content_bytes = source.root, source.kind, source.content_bytes
        self.cached_bytes = 0
        self._cache, self._content, self._source = cache, content, source

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        blocks, cached_bytes = await self._cache.fetch(self._content, refs, self._source.fetch)
        self.cached_bytes += cached_bytes
        return blocks


def _size(blocks: dict[CID, bytes]) -> int:
    return sum(map(len, blocks.values()))
