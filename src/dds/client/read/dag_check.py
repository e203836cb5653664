"""Checks that a manifest names every block of its object.

The ContentID says which blocks there are, and a segment's ID says which of them are in its rows. The manifest only says which
rows to count. Leaves are looked up, and not fetched. Source: docs/spec/manifest.md, "Checking a manifest".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, closing, contextmanager
from typing import Final, cast

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.content_stat import Usage
from dds.client.read.fetcher import Fetcher
from dds.content.block import Block, UnreadBlock
from dds.content.dag_links import block_links, optional_links
from dds.content.dagpb import decode_node, valid_link_hashes
from dds.content.reader import EMPTY_BLOCK
from dds.primitives.cid import CID, DAG_PB, RAW, cid_text, codec_of, digest_of
from dds.primitives.cid_set import CIDSet
from dds.primitives.errors import IntegrityError
from dds.primitives.foreign_cid import inline_block, kept_cid
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import MIB
from dds.storage.client_state.catalog import Catalog
from dds.wire.api import ContentReply
from dds.wire.labels import CHECK_BYTES
from dds.wire.manifest import Manifest, SegmentRow
from dds.wire.segment import IndexEntry, decode_index, index_cids, segment_id_of

BATCH_BYTES: Final = 4 * MIB  # of inner blocks, fetched together
KNOWN_LINKS_MAX: Final = 400_000  # that a put keeps, in about 32 MiB; further inner blocks are fetched

Links = Mapping[CID, Sequence[bytes]]  # of inner blocks


class InnerBlocks:
    """Notes the links of an object's blocks while it is read from its source, so that its check fetches nothing."""

    def __init__(self) -> None:
        self.links: dict[CID, Sequence[bytes]] = {}
        self._count = 0

    def add(self, block: Block) -> None:
        cid = block.cid
        if codec_of(cid) == RAW or self._count >= KNOWN_LINKS_MAX or cid in self.links:
            return
        if isinstance(block, UnreadBlock):  # only leaves go unread
            self.links[cid] = ()
        else:
            self.links[cid] = valid_link_hashes(block.data) if codec_of(cid) == DAG_PB else _needed_links(cid, block.data)
        self._count += 1 + len(self.links[cid])

    def update(self, links: Links) -> None:
        """Note what a check has fetched, for that of the next version."""
        if self._count < KNOWN_LINKS_MAX:
            self.links.update(links)
            self._count += sum(1 + len(each) for each in links.values())


@contextmanager
def blocks_of(network: Network, manifest: Manifest) -> Iterator[ContentBlocks]:
    """For a manifest that no node has served."""
    with closing(Resolver(network)) as resolver:
        yield ContentBlocks(Found(manifest, b"", NodeID(b""), ContentReply([], [], [])), resolver, Fetcher(network))


async def named_rows(blocks: ContentBlocks) -> Usage:
    """The rows that the manifest names, including those of its sections."""
    usage = Usage()
    async for body in blocks.bodies():
        usage.add(body)
    usage.add(blocks.found.manifest.meta)
    return usage


def rows_digest(usage: Usage) -> bytes:
    """Manifests of one object with the same digest are equally complete."""
    return tagged_hash(b"dds/named-rows/v1", b"".join(b"%s%x;" % each for each in sorted(usage.bits.items())))


class DagCheck:
    """For one or more objects. The methods raise DDSError if an index or an inner block cannot be read."""

    def __init__(self, network: Network, catalog: Catalog | None = None) -> None:
        self._network = network
        self._catalog = catalog  # only as a cache of indexes
        self._last: tuple[SegmentID, Sequence[CID]] | None = None  # the objects of a pack share it
        self.complete: dict[CID, bytes] = {}  # those that have passed, each with its `rows_digest`

    async def require(self, manifest: Manifest, known: Links | None = None) -> None:
        """
        Raises:
            IntegrityError: it lacks a block.
        """
        with blocks_of(self._network, manifest) as blocks:
            if (block := await self.first_missing(blocks, known)) is not None:
                raise incomplete(manifest.content, block)

    async def first_missing(self, blocks: ContentBlocks, known: Links | None = None) -> CID | None:
        async with aclosing(self.missing(blocks, known)) as missing:
            return await anext(missing, None)

    async def missing(
        self, blocks: ContentBlocks, known: Links | None = None, on_fetched: Callable[[Links], None] = lambda links: None
    ) -> AsyncGenerator[CID]:
        """Yield the blocks that the DAG links to, and the manifest lacks; some repeatedly. `known`: as in `InnerBlocks`."""
        usage = await named_rows(blocks)
        walk = _Walk(known or {})
        for at, bits in usage.bits.items():
            row = usage.rows[at]
            if inner := walk.hold(await self._cids(blocks, row), bits):
                walk.locate(row, (each for each in await self._entries(blocks, row) if each.cid in inner))
        await asyncio.to_thread(walk.begin, blocks.root.cid)
        while True:
            while walk.missing:
                yield walk.missing.pop()
            if not walk.waiting:
                break
            row, entries = walk.next_batch()
            on_fetched(await asyncio.to_thread(walk.visit, entries, await blocks.read(await blocks.segment(row), entries)))
        if walk.is_complete:
            self.complete[blocks.root.cid] = rows_digest(usage)

    async def _cids(self, blocks: ContentBlocks, row: SegmentRow) -> Sequence[CID]:
        if self._last is None or self._last[0] != row.segment_id:
            raw = await asyncio.to_thread(self._cached_index, row.segment_id)
            self._last = row.segment_id, index_cids(raw) if raw else [each.cid for each in await self._entries(blocks, row)]
        return self._last[1]

    async def _entries(self, blocks: ContentBlocks, row: SegmentRow) -> Sequence[IndexEntry]:
        raw = await asyncio.to_thread(self._cached_index, row.segment_id)
        return decode_index(raw) if raw else (await blocks.load_index(row)).entries or ()

    def _cached_index(self, segment: SegmentID) -> bytes:
        cached = None if self._catalog is None else self._catalog.segment(segment)
        return cached.index_raw if cached and segment_id_of(cached.index_raw) == segment else b""


def incomplete(content: CID, block: CID) -> IntegrityError:
    return IntegrityError(
        f"the new manifest of {cid_text(content)} lacks block {cid_text(block)}, so nothing was replaced or removed",
        hint="report this bug. A put of the content with --dedup off stores a complete copy",
    )


class _Walk:
    """No I/O. Call `hold` for each segment, then `begin`, and then `visit` each batch."""

    def __init__(self, known: Links) -> None:
        self._known = known
        self._held = CIDSet()
        self._followed: set[CID] = set()  # of the known ones
        self._inner: dict[CID, tuple[SegmentRow, IndexEntry]] = {}  # held, not known, and perhaps with links
        self._only_block: CID | None = None
        self.waiting: dict[SegmentRow, list[IndexEntry]] = {}
        self.missing: list[CID] = []
        self.is_complete = True

    def hold(self, cids: Sequence[CID], bits: int) -> set[CID]:
        """Returns the blocks that must be fetched if the DAG leads to them; pass their entries to `locate`."""
        named = [cid for cid, bit in zip(cids, reversed(f"{bits:b}"), strict=False) if bit == "1"]
        self._only_block = named[0] if len(named) == 1 else None
        self._held.update(named)
        return {cid for cid in named if cid[1] != RAW and cid not in self._known}

    def locate(self, row: SegmentRow, entries: Iterable[IndexEntry]) -> None:
        self._inner |= {each.cid: (row, each) for each in entries}

    def begin(self, content: CID) -> None:
        """The ID of a labelled value has only a part of its block's hash."""
        block = self._only_block
        if not (block and codec_of(content) == RAW and digest_of(block)[:CHECK_BYTES] == content[-CHECK_BYTES:]):
            self._follow([content])

    def next_batch(self) -> tuple[SegmentRow, list[IndexEntry]]:
        row, entries = next(iter(self.waiting.items()))
        entries.sort(key=lambda each: -each.offset)
        batch = []
        size_bytes = 0
        while entries and size_bytes < BATCH_BYTES:
            batch.append(entries.pop())
            size_bytes += batch[-1].raw_bytes
        if not entries:
            del self.waiting[row]
        return row, batch

    def visit(self, entries: Sequence[IndexEntry], blocks: Sequence[bytes]) -> Links:
        """Return the links of these blocks, and of their children that have none."""
        found: dict[CID, Sequence[bytes]] = {}
        for entry, block in zip(entries, blocks, strict=True):
            for link in decode_node(block).links if codec_of(entry.cid) == DAG_PB else ():
                if link.cid in self._inner and self._inner[link.cid][1].raw_bytes == link.tsize:  # so it is a leaf
                    del self._inner[link.cid]
                    found[link.cid] = ()
            found[entry.cid] = _needed_links(entry.cid, block)
            self._follow(found[entry.cid])
        return found

    def _follow(self, links: Sequence[bytes]) -> None:
        parents = [links]
        while parents:
            cids = cast(Sequence[CID], parents.pop())
            if foreign := self._held.lacking(cids):  # most links are spelled as their blocks are stored
                cids = [(kept_cid(cid) or cid) if cid in foreign else cid for cid in cids]
                for cid in sorted(self._held.lacking(cids) - {EMPTY_BLOCK}):
                    if (block := inline_block(cid)) is not None:
                        parents.append(_needed_links(cid, block))
                    else:
                        self.missing.append(cid)
                        self.is_complete = False
            for cid in [cid for cid in cids if cid[1] != RAW]:
                if cid in self._known and cid not in self._followed:
                    self._followed.add(cid)
                    parents.append(self._known[cid])
                elif place := self._inner.pop(cid, None):
                    self.waiting.setdefault(place[0], []).append(place[1])


def _needed_links(cid: CID, block: bytes) -> list[bytes]:
    optional = optional_links(cid, block)
    return [link for link in block_links(cid, block) if link not in optional]
