"""Rebuilds an object's manifest from its inner blocks and the indexes of segments. It relies on no manifest.

Source: docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Final

from dds.client.maintenance.estate import Estate
from dds.client.maintenance.tiering.move import batches
from dds.client.read.fetcher import Fetcher
from dds.client.write.manifest_bodies import body_of
from dds.client.write.repeats import PlacedRun
from dds.content.block import Block
from dds.content.dag_links import block_links
from dds.content.foreign_dag import ForeignDag, kind_of
from dds.content.nodes import FileNode, parse_node
from dds.primitives.cid import CID, DAG_CBOR, RAW, codec_of
from dds.primitives.errors import DDSError, FormatError, LimitError, NotFoundError
from dds.primitives.foreign_cid import inline_block, kept_cid
from dds.primitives.ids import PublisherID, SegmentID
from dds.primitives.units import MIB
from dds.wire.manifest import (
    INLINE_BODY_BYTES_MAX,
    MANIFEST_BYTES_MAX,
    Body,
    Manifest,
    Run,
    Section,
    SegmentRow,
    decode_section,
    encode_body,
)
from dds.wire.segment import IndexEntry

UNVERIFIED_BYTES_MAX: Final = 256 * MIB  # of inner blocks in one succession; enough for terabytes of files


@dataclass(slots=True)
class Rebuilding:
    """One object. `allowed`, `listed`: loaded segments, as in `Estate.place`."""

    estate: Estate
    content: CID
    allowed: Collection[SegmentID]
    listed: Collection[SegmentID]
    is_unverified: bool
    _places: dict[CID, SegmentID] = field(default_factory=dict)
    _used: set[SegmentID] = field(default_factory=set)
    _inner: dict[CID, bytes] = field(default_factory=dict)
    _leaves: dict[CID, int] = field(default_factory=dict)  # as in ForeignDag
    _runs: list[PlacedRun] = field(default_factory=list)

    async def run(self, *, is_partial: bool) -> tuple[Manifest, list[Body]]:
        """Return the manifest, without a date, and its bodies.

        Raises:
            NotFoundError: these segments lack a block. DDSError: one cannot be read.
        """
        roots = self.estate.roots_of(self.content)
        top = next((each for each in roots if self.estate.place(each, self.allowed, self.listed, ())), self.content)
        await self._read_inner(top)
        dag = ForeignDag(self, leaves=self._leaves)
        sums = await asyncio.to_thread(dag.run, top, self._add_run)
        if not self._runs or (dag.missing_count and not is_partial):
            raise NotFoundError("it is in no segment that the key has paid for, or only in part")
        at = self._places[top]
        if self.listed and at not in self.listed and at in self.estate.late and top not in self._inner:
            await self._fetch(at, [self._entry(top)])  # or a thief's noise would pass for an object that has expired
        root = self._inner.get(self.content)
        manifest = Manifest(
            content=self.content,
            publisher=PublisherID(self.estate.network.key.public),
            kind="file" if root is None else kind_of(self.content, root),
            class_name=self.estate.indexes[self._places[top]].record.class_name or "custom",
            chunker="unknown",
            content_bytes=sums.content_bytes,
            dag_bytes=sums.tsize,
            unique_bytes=sum(self._entry(each).raw_bytes for each in self._places),
            stored_bytes=sum(self._entry(each).stored_bytes for each in self._places),
            created_ms=0,
            body=body_of(self._runs, self._row),
        )
        if len(encode_body(manifest.body)) > INLINE_BODY_BYTES_MAX:
            return await self._shortened(manifest)
        # Its put had more runs, for repeated blocks. If it stored sections, their segment would stay paid for without a use.
        for at in sorted({*self.listed} - self._used):
            with suppress(DDSError):
                if found := await self._with_sections(manifest, at):
                    return found
        return manifest, [manifest.body]

    def read(self, cid: CID) -> bytes | None:
        """For ForeignDag, which only passes a leaf's bytes on."""
        return self._inner.get(cid, b"") if cid in self._places else None

    def length(self, cid: CID) -> int | None:
        return self._entry(cid).raw_bytes if cid in self._places else None

    def _entry(self, cid: CID) -> IndexEntry:
        entry = self.estate.indexes[self._places[cid]].entry_of(cid)
        assert entry is not None
        return entry

    def _row(self, at: int | SegmentID) -> SegmentRow:
        assert isinstance(at, bytes)
        return SegmentRow(at, self.estate.holders[at])

    async def _read_inner(self, top: CID) -> None:
        """Level by level, so that neighbours share a request."""
        level = self._locate([top])
        while level:
            groups = dict[SegmentID, list[IndexEntry]]()
            for cid in level:
                if codec_of(cid) != RAW and cid not in self._leaves:
                    groups.setdefault(self._places[cid], []).append(self._entry(cid))
            level = []
            for at, entries in groups.items():
                for batch in batches(entries):
                    for entry, block in zip(batch, await self._fetch(at, batch), strict=True):
                        level += self._below(entry.cid, block)

    async def _fetch(self, at: SegmentID, entries: list[IndexEntry]) -> list[bytes]:
        if self.is_unverified or (at in self.estate.late and at not in self.listed):
            size_bytes = sum(max(each.raw_bytes, each.stored_bytes) for each in entries)
            if self.estate.unverified_bytes + size_bytes > UNVERIFIED_BYTES_MAX:
                raise LimitError("too much was stored after the theft to examine all of it")
            self.estate.unverified_bytes += size_bytes
        return await Fetcher(self.estate.network).blocks(self.estate.indexes[at], entries)

    def _locate(self, links: list[bytes]) -> list[CID]:
        """Returns the blocks that are new and stored."""
        found = []
        for link in links:  # which grows
            if (cid := kept_cid(link)) is None:
                links.extend(block_links(link, block) if (block := inline_block(CID(link))) else ())
            elif cid not in self._places and (at := self.estate.place(cid, self.allowed, self.listed, self._used)):
                self._places[cid] = at
                self._used.add(at)
                found.append(cid)
        return found

    def _below(self, cid: CID, block: bytes) -> list[CID]:
        found = self._locate(block_links(cid, block))
        with suppress(FormatError):  # an imported block need not be UnixFS
            if isinstance(node := parse_node(cid, block), FileNode):
                if not node.links:
                    self._leaves[cid] = node.filesize
                    return []
                for link, size in zip(node.links, node.sizes, strict=True):
                    if link.tsize == self.length(link.cid) and size <= (link.tsize or 0):  # a Tsize alone may be wrong
                        self._leaves[link.cid] = size
        self._inner[cid] = block
        return found

    def _add_run(self, block: Block, position: int) -> None:
        at = self._places[block.cid]
        row = self.estate.indexes[at].by_cid[block.cid]
        if self._runs and (last := self._runs[-1]).segment == at and last.first + last.count == row:
            last.count += 1
        else:
            self._runs.append(PlacedRun(at, row, 1, position))

    async def _shortened(self, manifest: Manifest) -> tuple[Manifest, list[Body]]:
        """Use the sections that its put has stored. If it needed none, the body fits once the holders are left out."""
        late = self.estate.late
        for at in sorted({*self.listed, *self.allowed} - self._used, key=lambda at: (late.get(at, 0), at)):
            with suppress(FormatError):
                if found := await self._with_sections(manifest, at):
                    return found
        body = replace(manifest.body, segments=tuple(replace(row, holders=()) for row in manifest.body.segments))
        if len(encode_body(body)) > MANIFEST_BYTES_MAX - INLINE_BODY_BYTES_MAX:
            raise NotFoundError("the sections of its manifest are missing")
        return replace(manifest, body=body), [body]

    async def _with_sections(self, manifest: Manifest, at: SegmentID) -> tuple[Manifest, list[Body]] | None:
        """None unless the segment's sections list exactly this object's blocks."""
        indexes = self.estate.indexes
        entries = list(takewhile(lambda each: codec_of(each.cid) == DAG_CBOR, (at in indexes and indexes[at].entries) or ()))
        bodies = []
        blocks = set[CID]()
        for entry in entries:
            bodies.append(body := decode_section((await self._fetch(at, [entry]))[0]))
            named = [indexes.get(row.segment_id) for row in body.segments]
            rows = [(each and each.entries) or [] for each in named]
            blocks.update(each.cid for run in body.runs for each in rows[run.segment][run.first : run.first + run.count])
            if not (body.runs and all(rows) and blocks <= self._places.keys()):
                return None
        if blocks != self._places.keys():
            return None
        sections = tuple(Section(entry.cid, body.runs[0].position) for entry, body in zip(entries, bodies, strict=True))
        meta = Body((self._row(at),), (Run(0, 0, len(entries), 0),))
        return replace(manifest, body=Body(), sections=sections, meta=meta), bodies
