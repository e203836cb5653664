"""Opens the stored objects that an edit takes subtrees from, and finds the segment rows of a subtree without reading it.

Only this key's own manifests are believed. Anything else is read, verified and stored again.
Source: docs/spec/edits.md, "Finding the rows of a subtree".
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import accumulate
from typing import NamedTuple

from dds.client.discovery.pointers import Pointer
from dds.client.discovery.resolver import Found, Resolver, own_manifest
from dds.client.discovery.segments import Segment
from dds.client.objects.home_terms import remembered_segment
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.dag_host import Fetch
from dds.client.read.fetcher import Fetcher
from dds.client.read.memory_cache import MemoryCache
from dds.client.read.private import Key, PlainBlocks, find_envelope, open_envelope
from dds.client.session import ClientSession
from dds.client.write.packer import RUNS_WITH_REPEATS_MAX
from dds.client.write.splice import Rows
from dds.content.block import Block, Ref, child_refs
from dds.content.dagpb import decode_node
from dds.content.private import Envelope
from dds.content.reader import EMPTY_BLOCK
from dds.content.tree_editing import require_sized
from dds.primitives.cid import CID, DAG_PB, codec_of
from dds.primitives.errors import FormatError, NotFoundError
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.fragments.manifest_order import parse_stored
from dds.wire.api import ContentReply
from dds.wire.log import LOGGED_CLASS
from dds.wire.manifest import SegmentRow
from dds.wire.segment import encode_index, index_entry, index_sizes, segment_id_of


class _Run(NamedTuple):
    position: int
    segment: SegmentRow
    first: int
    rows: int


class _Index(NamedTuple):
    raw: bytes
    ends: list[int]  # the bytes of the blocks before each row, and of all


class OwnBlocks(ContentBlocks):
    """An object whose manifest this key has signed. Call `load` first."""

    def __init__(self, found: Found, resolver: Resolver, client: ClientSession, cache: MemoryCache) -> None:
        super().__init__(found, resolver, Fetcher(client.network))
        self._catalog, self._network_name, self._cache = client.catalog, client.network.name, cache
        self._runs, self._positions = list[_Run](), list[int]()
        self._named: dict[SegmentID, SegmentRow] = {}
        self._indexes: dict[SegmentID, _Index] = {}
        self._remembered: dict[SegmentID, Segment | None] = {}
        self._walked = set[CID]()
        self._repeats = 0

    async def load(self) -> None:
        async for body in self.bodies():
            self._runs += [_Run(run.position, body.segments[run.segment], run.first, run.count) for run in body.runs]
        self._positions = [*(run.position for run in self._runs), self.found.manifest.dag_bytes]
        self._named = {run.segment.segment_id: run.segment for run in self._runs}

    async def cached(self, refs: Sequence[Ref]) -> list[bytes]:
        """As `fetch`. The blocks that earlier edits of this session wrote need no request."""
        return await self._cache.fetch(refs, self.fetch)

    async def rows_of(self, refs: Sequence[Ref]) -> list[Rows]:
        """Cover subtrees that follow each other. The caller must use all results. Raises as `fetch`."""
        if (whole := await self._between(refs[0], refs[-1])) is not None:
            return whole
        # Here the tree repeats a block, which has its row elsewhere, perhaps in the part that is being removed.
        found = {ref: await self._between(ref, ref) if len(refs) > 1 else None for ref in refs}
        places = {ref: await self._locate(ref) for ref, rows in found.items() if rows is None}
        inner = [ref for ref, (_, entry) in places.items() if entry.raw_bytes != ref.tsize]
        blocks = dict(zip(inner, await self.cached(inner), strict=True))
        covering = list[Rows]()
        for ref in refs:
            if ref not in places:
                covering += found[ref] or ()
                continue
            segment, entry = places[ref]
            row = self._named[segment.segment_id]
            self._repeats += ref.cid in self._walked
            if ref.cid in self._walked and len(self._runs) + self._repeats > RUNS_WITH_REPEATS_MAX:
                covering.append(self._rows_at(row, 0, 0, ref.tsize or 0))
                continue
            if ref in blocks:
                children = list(child_refs(ref.start, decode_node(blocks[ref]).links))
                for each in children:
                    require_sized(each)
                if entry.raw_bytes + sum(each.tsize or 0 for each in children) != ref.tsize:
                    raise FormatError("this content is malformed: a link states the wrong size")
                covering += await self.rows_of(children)
            self._walked.add(ref.cid)
            covering.append(self._rows_at(row, segment.by_cid[ref.cid], 1, entry.raw_bytes))
        return covering

    async def _between(self, first: Ref, last: Ref) -> list[Rows] | None:
        """The runs from one subtree to another, if their blocks fill those positions exactly, and end with the right one."""
        position, end = first.start or 0, last.end or 0
        covering = list[Rows]()
        at = bisect_right(self._positions, position, hi=len(self._runs)) - 1
        while position < end:
            if not 0 <= at < len(self._runs):
                return None
            run, stop = self._runs[at], min(end, self._positions[at + 1])
            raw, ends = await self._index(run.segment)
            limit = run.first + run.rows
            if limit >= len(ends):
                return None
            start_bytes, stop_bytes = (ends[run.first] + each - run.position for each in (position, stop))
            low = bisect_right(ends, start_bytes, run.first, limit) - 1
            high = bisect_left(ends, stop_bytes, run.first, limit)
            if (ends[low], ends[high]) != (start_bytes, stop_bytes) or (stop < end and ends[limit] != stop_bytes):
                return None
            if stop == end and last.tsize and index_entry(raw, high - 1).cid != last.cid:
                return None
            covering += [self._rows_at(run.segment, low, high - low, stop - position)] * (high > low)
            position, at = stop, at + 1
        return covering if last.tsize or not covering else None  # an empty file at the end confirms nothing

    def _rows_at(self, row: SegmentRow, first: int, count: int, size_bytes: int) -> Rows:
        return Rows(
            Pointer(row, PublisherID(self.found.manifest.publisher)), first, count, size_bytes, partial(self._read, row)
        )

    async def _read(self, row: SegmentRow, first: int, count: int) -> list[Block]:
        raw, _ = await self._index(row)
        entries = [index_entry(raw, at) for at in range(first, first + count)]
        by_cid = {each.cid: each for each in entries}

        async def fetch(refs: Sequence[Ref]) -> list[bytes]:
            return await self.read(await self._loaded(row), [by_cid[ref.cid] for ref in refs])

        wanted = [each.cid for each in entries if each.cid != EMPTY_BLOCK]
        return list(map(Block, wanted, await self._cache.fetch([*map(Ref, wanted)], fetch), strict=True))

    async def _index(self, row: SegmentRow) -> _Index:
        if (at := row.segment_id) not in self._indexes:
            cached = await asyncio.to_thread(self._catalog.segment, at)
            raw = b"" if cached is None else cached.index_raw
            if segment_id_of(raw) != at:
                raw = encode_index((await self._loaded(row)).entries or [])
            self._indexes[at] = _Index(raw, list(accumulate(index_sizes(raw, stored=False), initial=0)))
        return self._indexes[at]

    async def _loaded(self, row: SegmentRow) -> Segment:
        if (at := row.segment_id) not in self._remembered:
            self._remembered[at] = await asyncio.to_thread(remembered_segment, self._catalog, at, self._network_name)
        return self._remembered[at] or await super()._loaded(row)


@dataclass(frozen=True, slots=True, eq=False)
class Origin:
    """A stored tree. `root` and `fetch` are of the plaintext if it is private."""

    root: Ref
    read: Fetch
    own: OwnBlocks | None = None
    envelope: Envelope | None = None
    plain: PlainBlocks | None = None

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        return await self.read(refs)


class Origins:
    """For one attempt at a version. Close it afterwards."""

    def __init__(self, client: ClientSession, cache: MemoryCache) -> None:
        self._client, self._cache = client, cache
        self._resolver = Resolver(client.network)

    def close(self) -> None:
        self._resolver.close()

    async def open_version(self, content: CID) -> Origin:
        """With the home's keys. Another home may have stored it just now, so it need not be listed."""
        return await self.open(content, self._client.keys.key_of, is_version=True)

    async def open(self, content: CID, key: Key, *, is_version: bool = False) -> Origin:
        """Raises as `ClientSession.open`."""
        client = self._client
        note, found = await asyncio.to_thread(_recorded, client.catalog, content)
        if found is None and (note is not None or is_version):
            with suppress(NotFoundError), closing(Resolver(client.network)) as resolver:
                noted = await asyncio.to_thread(client.catalog.care.manifest, content)
                found = await own_manifest(client.network, resolver, note or ContentNote(content, "", 0, "", "", 0), noted)
        own, fetch = None, None
        if found is not None and found.manifest.class_name != LOGGED_CLASS:
            own = OwnBlocks(found, self._resolver, client, self._cache)
            await own.load()
            root, fetch = own.root, own.cached
        else:
            async with client.reading(content) as (held, root):
                fetch = held.fetch
                root = await _with_size(root, fetch)
        if (envelope := await find_envelope(root, fetch)) is None:
            return Origin(root, fetch, own)
        plain = await open_envelope(envelope, fetch, key)
        return Origin(plain.root, partial(MemoryCache().fetch, fetch=plain.fetch), own, envelope, plain)


def _recorded(catalog: Catalog, content: CID) -> tuple[ContentNote | None, Found | None]:
    """The manifest that the home has, unless a repack or another home has replaced it."""
    note = catalog.content(content)
    manifest = None if note is None else parse_stored(catalog.care.manifest(content))
    named = None if manifest is None or manifest.sections else {row.segment_id for row in manifest.body.segments}
    if manifest is None or named != catalog.terms.needs([content]).get(content, {}).keys():
        return note, None
    return note, Found(manifest, b"", NodeID(b""), ContentReply([], [], []))


async def _with_size(root: Ref, fetch: Fetch) -> Ref:

    (block,) = await fetch([root])
    links = decode_node(block).links if codec_of(root.cid) == DAG_PB else ()
    return root._replace(start=root.start or 0, tsize=len(block) + sum(each.tsize or 0 for each in links))
