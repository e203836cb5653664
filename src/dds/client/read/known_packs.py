"""Remembers the packs that a session has read from, so that their other posts need no lookup, manifest or index.

A segment's index lists its blocks by CID, and every block is verified, so a stale pack costs only a failed attempt.
Source: docs/spec/reading.md, "Files that stay open".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from dds.client.discovery.segments import Segment
from dds.client.read.fetcher import Fetcher
from dds.content.block import Ref
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.primitives.units import MIB
from dds.wire.manifest import Manifest
from dds.wire.segment import INDEX_ROW_BYTES

ENTRIES_MAX: Final = 32_768  # about 100 full packs, and 15 MB
PACKS_MAX: Final = 512
MEMBER_BYTES_MAX: Final = MIB


class KnownPacks:
    def __init__(self) -> None:
        self._packs: dict[SegmentID, Segment] = {}  # oldest first
        self._by_block: dict[CID, Segment] = {}
        self._entries = 0
        self._loading: dict[bytes, asyncio.Event] = {}  # by encoding record

    async def load_index(self, manifest: Manifest, segment: Segment, fetcher: Fetcher) -> None:
        """Load the segment's index; concurrent reads from a pack share one download. Raises as `Fetcher.index`."""
        if not _is_pack(manifest, segment):
            await fetcher.index(segment)
            return
        if (other := self._loading.get(segment.encoding)) is not None:
            await other.wait()
        if (known := self._packs.get(segment.segment_id)) is not None:
            segment.entries, segment.by_cid = known.entries, known.by_cid
            return
        loaded = self._loading[segment.encoding] = asyncio.Event()
        try:
            await fetcher.index(segment)
            self._add(segment)
        finally:
            self._loading.pop(segment.encoding, None)
            loaded.set()

    def _add(self, segment: Segment) -> None:
        if segment.segment_id in self._packs:  # under another encoding
            return
        self._packs[segment.segment_id] = segment
        self._by_block.update(dict.fromkeys(segment.by_cid, segment))
        self._entries += len(segment.by_cid)
        while self._entries > ENTRIES_MAX or len(self._packs) > PACKS_MAX:
            self.forget(next(iter(self._packs.values())))

    def forget(self, segment: Segment) -> None:
        if self._packs.get(segment.segment_id) is segment:
            del self._packs[segment.segment_id]
            self._entries -= len(segment.by_cid)
            for cid in segment.by_cid:
                if self._by_block.get(cid) is segment:
                    del self._by_block[cid]

    def source(self, content: CID, fetcher: Fetcher) -> PackedBlocks | None:
        segment = self._by_block.get(content)
        return None if segment is None else PackedBlocks(self, segment, content, fetcher)


def _is_pack(manifest: Manifest, segment: Segment) -> bool:
    """Whether the segment has all of a small object, and more blocks of others."""
    blocks, own = segment.record.index_bytes // INDEX_ROW_BYTES, sum(run.count for run in manifest.body.runs)
    return len(manifest.body.segments) == 1 and manifest.dag_bytes <= MEMBER_BYTES_MAX and blocks > 2 * own


class PackedBlocks:
    """A BlockSource for an object whose root is in a known pack."""

    kind = ""
    content_bytes: int | None = None

    def __init__(self, packs: KnownPacks, segment: Segment, content: CID, fetcher: Fetcher) -> None:
        self.root, self._packs, self._segment = Ref(content, 0), packs, segment
        self._fetcher = Fetcher(
            fetcher.network, pieces=fetcher.pieces, culprits=fetcher.culprits
        )  # no retries: it may have moved

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Raises NotFoundError for any failure, so that the object's own manifest decides."""
        found = ((ref, self._segment.entry_of(ref.cid)) for ref in refs)
        entries = [entry for ref, entry in found if entry is not None and entry.raw_bytes <= ref.bytes_max]
        if len(entries) < len(refs):
            raise NotFoundError("a block is not in the pack that has the object's root")
        try:
            return await self._fetcher.blocks(self._segment, entries)
        except DDSError as error:
            self._packs.forget(self._segment)
            raise NotFoundError(error.message, hint=error.hint) from None
