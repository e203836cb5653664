"""Reads an object's blocks by reference: finds the segment and entry that hold a block, then fetches its bytes.

A manifest lists runs of entries by their position in the DAG's post-order walk, so the run that should hold a block is found by
bisection and only that segment's index is loaded. A block that is not at its expected position, as repeats are in the manifests
of earlier releases, is searched for in the other segments, loaded ones first.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple, TypeVar

from dds.client.discovery.resolver import Found, Resolver
from dds.client.discovery.retry import SilentAnswers
from dds.client.discovery.segments import Segment
from dds.client.read.fetcher import Fetcher
from dds.client.read.known_packs import KnownPacks
from dds.client.read.read_ahead import ReadAhead
from dds.content.block import Ref
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, cid_text, matches
from dds.primitives.errors import DDSError, FormatError, IntegrityError, LongBlockError, NotEnoughFragments, NotFoundError
from dds.primitives.ids import SegmentID, id_text
from dds.runtime.tasks import gather_all
from dds.wire.manifest import Body, Run, SegmentRow, decode_section
from dds.wire.segment import IndexEntry

T = TypeVar("T")
log = logging.getLogger(__name__)

RECORDS_TRIED_MAX: Final = 8  # per segment; more nodes than any class tolerates would have to lie at once
SECTIONS_CACHED_MAX: Final = 64  # 16 MiB of manifest sections
INDEXES_AT_ONCE: Final = 4  # this many full indexes fit the smallest cache
LEAD_BYTES: Final = 64 << 10  # a compressed section
SEGMENTS_CACHED_MAX: Final = 512
ENTRIES_CACHED_MAX: Final = 200_000  # in all loaded indexes; about 400 bytes each


class Kept(NamedTuple):
    """Cache limits for loaded segments and for their index entries."""

    segments: int
    entries: int
    ahead: ReadAhead | None = None  # set if blocks are cached too
    packs: KnownPacks | None = None  # shared by a session's objects


class ContentBlocks:
    """An object's blocks according to one manifest."""

    def __init__(self, found: Found, resolver: Resolver, fetcher: Fetcher, kept: Kept | None = None) -> None:
        self.found, self._kept = found, kept or Kept(SEGMENTS_CACHED_MAX, ENTRIES_CACHED_MAX)
        self._resolver, self._fetcher = resolver, fetcher
        self._segments: dict[SegmentID, asyncio.Task[Segment]] = {}
        self._loading: dict[SegmentID, asyncio.Lock] = {}
        self._rows: dict[SegmentID, SegmentRow] = {}  # the segments in use
        self._replacing = asyncio.Lock()
        self._sections: dict[CID, Body] = {}
        self._reading_section = asyncio.Lock()
        self._root_block: bytes | DDSError | None = None
        manifest = found.manifest
        self.root = Ref(manifest.content, 0, manifest.dag_bytes)
        self.kind = manifest.kind
        self.content_bytes: int | None = manifest.content_bytes
        self._section_starts = [section.position for section in manifest.sections]
        # The last section and the root block lie just before the first two indexes that are read.
        self._leads_left = 2 if len(manifest.sections) > 1 else 0

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order. Blocks of one segment are fetched together.

        Raises:
            NotFoundError: the manifest lacks a block that the DAG needs.
            LongBlockError: blocks are larger than their references allow; nothing was fetched.
            NotEnoughFragments, IntegrityError: see Fetcher.
        """
        await self._load_ahead(refs)
        places: list[tuple[Segment, IndexEntry]] = []
        for ref in refs:
            near = places[-1][0].entry_of(ref.cid) if places else None  # most blocks lie beside the one before
            places.append(await self._locate(ref) if near is None else (places[-1][0], near))
        too_long = [ref.cid for ref, (_, entry) in zip(refs, places, strict=True) if entry.raw_bytes > ref.bytes_max]
        if too_long:
            raise LongBlockError(too_long)
        if self._kept.ahead and len(places) == 1:
            block = await self._kept.ahead.block(self._fetcher, *places[0], self.root.cid, refs[0].tsize or 0)
            if block is not None:
                return [block]
        groups: dict[SegmentID, list[int]] = {}
        for at, (segment, _) in enumerate(places):
            groups.setdefault(segment.segment_id, []).append(at)
        reads = [self.read(places[group[0]][0], [places[at][1] for at in group]) for group in groups.values()]
        blocks: list[bytes] = [b""] * len(refs)
        for group, got in zip(groups.values(), await gather_all(reads), strict=True):
            for at, block in zip(group, got, strict=True):
                blocks[at] = block
        return blocks

    async def root_block(self) -> bytes:
        """Return the root block. The result, or the failure, is cached. Raises as `fetch`."""
        if self._root_block is None:
            try:
                (self._root_block,) = await self.fetch([self.root])
            except DDSError as error:
                self._root_block = error
        if isinstance(self._root_block, DDSError):
            raise self._root_block
        return self._root_block

    async def has(self, ref: Ref) -> bool:
        """Whether a segment that the manifest names lists the block. Only indexes are fetched."""
        return await self._place_of(ref) is not None

    async def bodies(self) -> AsyncGenerator[Body]:
        """Yield the manifest's bodies, section by section."""
        if not self._section_starts:
            yield self.found.manifest.body
        for at in range(len(self._section_starts)):
            yield await self._body(at)

    async def segment(self, row: SegmentRow) -> Segment:
        """Load a segment with its encoding record."""
        return await self._segment(row)

    async def load_index(self, row: SegmentRow) -> Segment:
        """Load a segment with its encoding record and its index."""
        return await self._loaded(row)

    async def avoid(self, row: SegmentRow) -> None:
        """From now on, load the segment under another encoding record."""
        self._resolver.refuse(await self._segment(row))
        self._drop(row.segment_id)

    def forget(self, segment_id: SegmentID) -> None:
        """Drop a segment from the cache."""
        self._drop(segment_id)

    async def rows(self) -> list[SegmentRow]:
        """Return every segment that the object uses, with those of the manifest's own sections last."""
        bodies = [body async for body in self.bodies()]
        rows = {row.segment_id: row for body in (*bodies, self.found.manifest.meta) for row in body.segments}
        return list(rows.values())

    async def stored(self, segment: Segment, entries: Sequence[IndexEntry]) -> list[bytes | memoryview]:
        """Return verified blocks in their stored form, trying another encoding record if this one fails."""
        return await self._trying_others(segment, lambda current: self._fetcher.stored(current, entries))

    async def read(self, segment: Segment, entries: Sequence[IndexEntry]) -> list[bytes]:
        """Return blocks of a segment, trying another encoding record if this one fails."""
        return await self._trying_others(segment, lambda current: self._fetcher.blocks(current, entries))

    async def _trying_others(self, segment: Segment, read: Callable[[Segment], Awaitable[T]]) -> T:
        for _ in range(RECORDS_TRIED_MAX):
            try:
                return await read(segment)
            except NotEnoughFragments, IntegrityError:
                other = await self._other(segment)
                if other is None:
                    raise
                segment = other
        return await read(segment)

    async def _other(self, failed: Segment) -> Segment | None:
        """Replace `failed` with the segment under another encoding record, if a node has one. Concurrent callers share it."""
        row = self._rows.get(failed.segment_id) or SegmentRow(failed.segment_id, tuple(failed.nodes()))
        async with self._replacing:
            current = await self._segment(row)
            if current is not failed:
                return current
            self._resolver.refuse(failed)
            try:
                other = await self._fetcher.unless_failed((row, "other"), lambda: self._resolver.segment(row, self.found))
            except NotFoundError, NotEnoughFragments:
                return None
            log.warning("segment %s: unusable encoding record; trying another", id_text(failed.segment_id))
            other.entries, other.by_cid = failed.entries, failed.by_cid
            self._segments[failed.segment_id] = asyncio.create_task(_at_hand(other))
            return other

    # -- locating a block -------------------------------------------------------------------------------------------------

    async def _load_ahead(self, refs: Sequence[Ref]) -> None:
        """Load a batch's indexes in parallel. In sequence, each would cost two round trips."""
        if len(refs) < 2 or len(self.found.manifest.body.segments) == 1:
            return
        rows = {body.segments[run.segment]: None for ref in refs for body, run in await self._likely(ref)}
        new = [row for row in rows if row.segment_id not in self._segments][:INDEXES_AT_ONCE]
        if len(new) > 1:
            await gather_all([self._loaded(row) for row in new])

    async def _locate(self, ref: Ref) -> tuple[Segment, IndexEntry]:
        place = await self._place_of(ref)
        if place is None:
            raise NotFoundError(
                f"the manifest has no location for block {cid_text(ref.cid)}",
                hint="its publisher stored only part of the content, or the manifest is invalid",
            )
        return place

    async def _place_of(self, ref: Ref) -> tuple[Segment, IndexEntry] | None:
        for body, run in await self._likely(ref):
            try:
                segment = await self._loaded(body.segments[run.segment])
            except NotFoundError, NotEnoughFragments:
                if (place := self._among_loaded(ref.cid)) is None:
                    raise
                return place
            entry = segment.entry_of(ref.cid)
            if entry is not None:
                return segment, entry
        return self._among_loaded(ref.cid) or await self._search(ref.cid)

    async def _likely(self, ref: Ref) -> list[tuple[Body, Run]]:
        """Return the run that the block's position points to. A block is the last of its subtree in post-order."""
        if ref.start is None or ref.tsize is None:
            return []
        last = ref.start + max(ref.tsize, 1) - 1
        body = self.found.manifest.body
        if self._section_starts:
            body = await self._body(max(0, bisect_right(self._section_starts, last) - 1))
        at = bisect_right(body.runs, last, key=lambda run: run.position) - 1
        return [(body, body.runs[at])] if at >= 0 else []

    def _among_loaded(self, cid: CID) -> tuple[Segment, IndexEntry] | None:
        for task in list(self._segments.values()):
            if task.done() and not _has_failed(task):
                entry = task.result().entry_of(cid)
                if entry is not None:
                    return task.result(), entry
        return None

    async def _search(self, cid: CID) -> tuple[Segment, IndexEntry] | None:
        """Search all the manifest's segments, one by one. A get that keeps going also looks beyond the lost ones."""
        failure: DDSError | None = None
        async with aclosing(self.bodies()) as bodies:
            async for body in bodies:
                for row in body.segments:
                    try:
                        segment = await self._loaded(row)
                    except (NotFoundError, NotEnoughFragments) as error:
                        if self._fetcher.failures is None:
                            raise
                        failure = error
                        continue
                    if (entry := segment.entry_of(cid)) is not None:
                        return segment, entry
        if failure is not None:
            raise failure
        return None

    # -- cached loads -----------------------------------------------------------------------------------------------------

    async def _loaded(self, row: SegmentRow) -> Segment:
        """Return the segment with its index. Concurrent callers share one load."""
        segment = await self._segment(row)
        if segment.entries is None:
            async with self._loading.setdefault(row.segment_id, asyncio.Lock()):
                if segment.entries is None:
                    segment = await self._fetcher.unless_failed((row, "index"), partial(self._load_index, segment))
                    self._make_room()
            self._loading.pop(row.segment_id, None)
        return segment

    def _make_room(self) -> None:
        """Evict the oldest indexes when there are too many entries. Current readers keep their references."""
        loaded = {at: task.result() for at, task in self._segments.items() if task.done() and not _has_failed(task)}
        entries = sum(len(segment.by_cid) for segment in loaded.values())
        for at, segment in list(loaded.items())[:-1]:
            if entries <= self._kept.entries:
                return
            entries -= len(segment.by_cid)
            self._drop(at)

    def _drop(self, segment_id: SegmentID) -> None:
        self._segments.pop(segment_id, None)
        self._rows.pop(segment_id, None)

    async def _load_index(self, segment: Segment) -> Segment:
        for _ in range(RECORDS_TRIED_MAX):
            try:
                if self._leads_left:
                    self._leads_left -= 1
                    await self._fetcher.index(segment, LEAD_BYTES)
                elif self._kept.packs is None:
                    await self._fetcher.index(segment)
                else:
                    await self._kept.packs.load_index(self.found.manifest, segment, self._fetcher)
            except NotEnoughFragments, IntegrityError:
                other = await self._other(segment)
                if other is None:
                    raise
                segment = other
            else:
                return segment
        raise NotFoundError(f"segment {id_text(segment.segment_id)} has no usable encoding record ({RECORDS_TRIED_MAX} tried)")

    async def _segment(self, row: SegmentRow) -> Segment:
        """Load a segment, retrying if no node had its record and some timed out."""
        fetcher = self._fetcher
        silence = SilentAnswers(fetcher.network.count_silent)
        return await fetcher.unless_failed(row, lambda: fetcher.patience.run(lambda: self._known_segment(row), silence))

    async def _known_segment(self, row: SegmentRow) -> Segment:
        self._rows[row.segment_id] = row
        task = self._segments.get(row.segment_id)
        if task is None or (task.done() and _has_failed(task)):
            if len(self._segments) >= self._kept.segments:
                self._drop(next(iter(self._segments)))
            task = self._segments[row.segment_id] = self._resolver.start(row, self.found)
        return await shielded(task)

    async def _body(self, at: int) -> Body:
        """Read a section's body from the meta segments, like any block."""
        section = self.found.manifest.sections[at]
        if section.cid not in self._sections:
            async with self._reading_section:  # the entries of a listing all want the same one
                if section.cid not in self._sections:
                    raw = await self._section_bytes(section.cid)
                    if not matches(section.cid, raw):
                        raise FormatError("a manifest section does not match the manifest's root")
                    if len(self._sections) >= SECTIONS_CACHED_MAX:
                        self._sections.pop(next(iter(self._sections)))
                    self._sections[section.cid] = decode_section(raw)
        return self._sections[section.cid]

    async def _section_bytes(self, cid: CID) -> bytes:
        for row in self.found.manifest.meta.segments:
            segment = await self._loaded(row)
            entry = segment.entry_of(cid)
            if entry is not None:
                return (await self.read(segment, [entry]))[0]
        raise NotFoundError(f"manifest section {cid_text(cid)} is in none of the segments that the root lists")


def _has_failed(task: asyncio.Task[Segment]) -> bool:
    return task.cancelled() or task.exception() is not None


async def _at_hand(segment: Segment) -> Segment:
    return segment
