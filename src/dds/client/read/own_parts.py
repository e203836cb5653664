"""Reads parts of this home's own content by their CIDs, such as one file of a directory or one block of a file.

A part has no published manifest, so the network cannot find it. The home's catalog records each block's segment, and that
segment's record, index and holders. Decides what counts as a part and how many indexes stay in memory. It also tells reads
what the home has taken offline.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from cachetools import FIFOCache

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.discovery.segments import Segment, open_segment
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.content.block import Ref
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, LongBlockError, NotFoundError
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.client_state.catalog import Catalog
from dds.wire.api import ContentReply
from dds.wire.manifest import Manifest
from dds.wire.segment import IndexEntry

SEGMENTS_KEPT_MAX: Final = 8  # with their indexes, for all parts together


class OwnParts:
    """One client's reader of its home's own blocks."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._segments = FIFOCache[SegmentID, Segment](SEGMENTS_KEPT_MAX)  # most recently used last

    def is_part(self, cid: CID) -> bool:
        """Whether the home has stored this block as a part, and not as an object of its own, listed or removed."""
        catalog = self._catalog
        return bool(catalog.lookup([cid])) and catalog.content(cid) is None and not catalog.removed.segments(cid)

    def removals_around(self, cid: CID) -> int | None:
        """None if the block is no part. Otherwise 0, unless an object that may have contained it has been removed."""
        place = self._catalog.lookup([cid]).get(cid)
        return None if place is None or not self.is_part(cid) else self._catalog.removed.count_left(place.segment_id)

    async def is_served(self, cid: CID, fetcher: Fetcher) -> bool:
        """Whether it is a part of a listed object. A segment keeps the blocks of removed ones until it is repacked.

        Raises:
            UnavailableError, FormatError: a large object's manifest cannot be read.
        """
        if not (removals := self.removals_around(cid)):  # in a thread, it would keep concurrent lookups apart
            return removals is not None
        from dds.client.read.content_stat import Usage
        from dds.storage.fragments.manifest_order import parse_stored

        catalog = self._catalog
        for segment, row in catalog.lookup([cid]).values():
            users, unknown = await asyncio.to_thread(catalog.terms.users, [segment])
            for user in (*users[segment], *unknown):
                if (manifest := parse_stored(await asyncio.to_thread(catalog.care.manifest, user))) is None:
                    continue
                found, usage = Found(manifest, b"", NodeID(b""), ContentReply([], [], [])), Usage()
                with closing(Resolver(fetcher.network)) as resolver:
                    async for body in ContentBlocks(found, resolver, fetcher).bodies():
                        usage.add(body)
                if usage.bits.get(segment, 0) >> row & 1:
                    return True
        return False

    def offline_through(self, content: CID) -> int | None:
        """If the home has taken the object offline: the latest date of the manifests that this covers."""
        catalog = self._catalog
        through_ms = catalog.removed.offline_through(content)
        return None if through_ms is None or catalog.references(content) else through_ms

    def is_offline(self, network: Network, manifest: Manifest, through_ms: int) -> bool:
        """Another publisher's copy stays readable, and so does a later put or restore in another home."""
        from dds.client.discovery.former_keys import is_own  # most gets load nothing of the ledger

        return manifest.created_ms <= through_ms and is_own(network, self._catalog, manifest.publisher)

    async def has(self, cid: CID) -> bool:
        return await asyncio.to_thread(self.is_part, cid)

    async def stored(self, cids: Sequence[CID]) -> list[CID]:
        """Return the CIDs that the home has stored, as objects or as parts."""
        return list(await asyncio.to_thread(self._catalog.lookup, cids))

    async def fetch(self, refs: Sequence[Ref], fetcher: Fetcher) -> list[bytes]:
        """Return the verified blocks, in order.

        Raises:
            NotFoundError: one is not in the catalog. LongBlockError, NotEnoughFragments, IntegrityError: as any source.
        """
        places = await asyncio.to_thread(self._catalog.lookup, [ref.cid for ref in refs])
        groups: dict[SegmentID, list[Ref]] = {}
        for ref in refs:
            if ref.cid not in places:
                raise _unknown(ref.cid)
            groups.setdefault(places[ref.cid].segment_id, []).append(ref)
        blocks: dict[CID, bytes] = {}
        for segment_id, group in groups.items():
            blocks |= zip((ref.cid for ref in group), await self._of_segment(segment_id, group, fetcher), strict=True)
        return [blocks[ref.cid] for ref in refs]

    async def _of_segment(self, segment_id: SegmentID, refs: Sequence[Ref], fetcher: Fetcher) -> list[bytes]:
        segment = self._segments.pop(segment_id, None) or await asyncio.to_thread(self._load, segment_id, fetcher.network.name)
        if segment is None:
            raise _unknown(refs[0].cid)
        self._segments[segment_id] = segment
        entries = [_entry(segment, ref.cid) for ref in refs]
        if too_long := [ref.cid for ref, entry in zip(refs, entries, strict=True) if entry.raw_bytes > ref.bytes_max]:
            raise LongBlockError(too_long)
        try:
            return await fetcher.blocks(segment, entries)
        except DDSError:
            self._segments.pop(segment_id, None)  # it may have been moved or repaired since
            raise

    def _load(self, segment_id: SegmentID, network: str) -> Segment | None:
        cached = self._catalog.segment(segment_id)
        segment = None if cached is None else open_segment(cached.encoding_raw, segment_id, network)
        if cached is None or segment is None or not segment.accepts_index(cached.index_raw):
            return None
        segment.learn_holders(cached.holders)
        return segment


class OwnPart:
    """A BlockSource for one part and everything below it."""

    kind = ""
    content_bytes: int | None = None

    def __init__(self, parts: OwnParts, cid: CID, fetcher: Fetcher) -> None:
        self.root, self._parts, self._fetcher = Ref(cid), parts, fetcher

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        return await self._parts.fetch(refs, self._fetcher)


def _entry(segment: Segment, cid: CID) -> IndexEntry:
    entry = segment.entry_of(cid)
    if entry is None:
        raise _unknown(cid)
    return entry


def _unknown(cid: CID) -> NotFoundError:
    return NotFoundError(
        f"this home has no location for block {cid_text(cid)}",
        hint="request it by the ContentID and path of the content that contains it",
    )
