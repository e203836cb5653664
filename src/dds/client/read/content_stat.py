"""Measures an object's storage usage from its segments' indexes instead of trusting its manifest.

The segment ID binds the index, so its raw and compressed block sizes are reliable. The manifest says which rows the object
uses, and the root block, bound by the ContentID, gives the size of the whole DAG. Manifest figures that differ are reported as
findings.

    logical = unique + saved by deduplication        unique = stored + saved by compression

Segments are processed a few at a time, so memory grows by only a few kilobytes per segment. The indexes of a large object are
fetched only on request: it is measured if the home has them, and its holders are asked in bulk (segment_census.py).
Source: docs/spec/deduplication.md, "Statistics".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

from dds.client.discovery.holders import ASKED_AT_ONCE, NODES_ASKED_MAX, search_holders
from dds.client.discovery.manifest_search import ASK_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.discovery.queries import held_by
from dds.client.discovery.segments import Segment, open_segment, stripes_of
from dds.client.discovery.upkeep import marked
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.segment_census import is_paid_alike, take_census
from dds.client.results import ContentStat, HolderStat, SegmentStat
from dds.content.dagpb import decode_node
from dds.erasure.savings import rows_of, stripe_shares
from dds.ledger.records import Segment as LedgerSegment
from dds.ledger.records import room_of
from dds.primitives.cid import CID, DAG_PB, cid_text, codec_of
from dds.primitives.errors import DDSError, FormatError, IntegrityError, NotEnoughFragments, NotFoundError
from dds.primitives.hashing import sha256
from dds.primitives.ids import FragmentRoot, NodeID, SegmentID, id_text
from dds.protocol.repair.policy import live_count
from dds.protocol.safety import Part, assess
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import CachedSegment
from dds.storage.disk.distinct import DistinctBlocks
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, ContentReply
from dds.wire.log import LOGGED_CLASS
from dds.wire.manifest import Body, Manifest, SegmentRow
from dds.wire.segment import IndexEntry

SEGMENTS_AT_ONCE: Final = 8
FETCHED_INDEXES_MAX: Final = 16  # an object with more segments is large

KnownIndex = Callable[[SegmentID], Awaitable[bytes | None]]
KnownSegment = Callable[[SegmentID], CachedSegment | None]  # blocks on the disk
Payers = Callable[[Sequence[SegmentID]], Awaitable[Sequence[LedgerSegment | None]]]  # returns the segments' ledger entries


async def no_index(_segment_id: SegmentID) -> bytes | None:
    """A KnownIndex for callers without a catalog."""
    return None


@dataclass(slots=True)
class Usage:
    """The index rows in use in each segment: bit r of `bits` stands for row r."""

    logical_bytes: int = 0  # all blocks, including repeats
    rows: dict[SegmentID, SegmentRow] = field(default_factory=dict)
    bits: dict[SegmentID, int] = field(default_factory=dict)

    def add(self, body: Body) -> None:
        for row in body.segments:
            self.rows.setdefault(row.segment_id, row)
        for run in body.runs:
            segment_id = body.segments[run.segment].segment_id
            self.bits[segment_id] = self.bits.get(segment_id, 0) | ((1 << run.count) - 1) << run.first

    def merge(self, other: Usage) -> None:
        self.logical_bytes += other.logical_bytes
        for segment_id, bits in other.bits.items():
            self.rows.setdefault(segment_id, other.rows[segment_id])
            self.bits[segment_id] = self.bits.get(segment_id, 0) | bits


async def usage_of(blocks: ContentBlocks) -> Usage:
    """Return the rows that one object uses, excluding its manifest's sections.

    Raises:
        NotFoundError, NotEnoughFragments, FormatError: its root block or its manifest cannot be read.
    """
    usage = Usage()
    async for body in blocks.bodies():
        usage.add(body)
    root = await blocks.root_block()
    usage.logical_bytes = len(root)
    if codec_of(blocks.root.cid) == DAG_PB:
        usage.logical_bytes += sum(link.tsize or 0 for link in decode_node(root).links)
    return usage


@dataclass(slots=True)
class Tally:
    """Sums the sizes of index rows. A block counts once, even if it is stored in several places."""

    distinct: DistinctBlocks
    unique_bytes: int = 0
    stored_bytes: int = 0
    stored_again_bytes: int = 0

    async def add(self, entries: Sequence[IndexEntry]) -> None:
        new = await asyncio.to_thread(self.distinct.add, [entry.cid for entry in entries])
        for entry, is_new in zip(entries, new, strict=True):
            if is_new:
                self.unique_bytes += entry.raw_bytes
                self.stored_bytes += entry.stored_bytes
            else:
                self.stored_again_bytes += entry.stored_bytes


def used_entries(segment: Segment, bits: int) -> list[IndexEntry]:
    """Return the entries in the bit mask. Raises FormatError if the manifest names rows that the segment lacks."""
    assert segment.entries is not None
    if bits >> len(segment.entries):
        raise FormatError(f"a manifest lists blocks that are not in segment {id_text(segment.segment_id)}")
    return [segment.entries[row] for row in rows_of(bits)]


@dataclass(slots=True)
class ContentStatistics:
    """Computes one object's statistics from one manifest."""

    network: Network
    blocks: ContentBlocks
    known: KnownIndex = no_index
    payers: Payers | None = None
    shares: dict[SegmentID, list[int]] = field(default_factory=dict)  # by stripe
    stripes: dict[SegmentID, list[int]] = field(default_factory=dict)  # the stripes that the object uses
    _is_repeated: bool = False
    cached: KnownSegment | None = field(default=None, kw_only=True)  # None: fetch every index, however many
    _entries: dict[SegmentID, LedgerSegment] = field(default_factory=dict, init=False)  # of a large object
    _census: dict[SegmentID, SegmentStat] = field(default_factory=dict, init=False)
    _hashes: dict[SegmentID, bytes] = field(default_factory=dict, init=False)  # of the records whose holders were asked

    async def run(self) -> ContentStat:
        """Raises NotFoundError, NotEnoughFragments or FormatError if this manifest is unusable."""
        manifest = self.blocks.found.manifest
        usage, findings = await self._usage()
        meta = Usage()
        meta.add(manifest.meta)
        await self._take_census(list(usage.rows | meta.rows))
        with DistinctBlocks() as distinct:
            tally = Tally(distinct)
            stats: list[SegmentStat] = []
            is_measured = usage.logical_bytes > 0 or not findings
            for part in _batches([*usage.rows.values(), *(row for at, row in meta.rows.items() if at not in usage.rows)]):
                for row, (segment, stat) in zip(part, await gather_all([self._segment(row) for row in part]), strict=True):
                    if segment is None:
                        is_measured = False
                        self.shares[row.segment_id] = [stat.encoded_bytes]
                        self.stripes[row.segment_id] = list(range(stat.stripes))
                    elif segment.entries is None:
                        is_measured = False
                        findings.append(f"the index of segment {id_text(row.segment_id)} cannot be read")
                    else:
                        await tally.add(used_entries(segment, usage.bits.get(row.segment_id, 0)))
                        bits = usage.bits.get(row.segment_id, 0) | meta.bits.get(row.segment_id, 0)
                        self.shares[row.segment_id] = stripe_shares(segment.record, used_entries(segment, bits))
                        self.stripes[row.segment_id] = sorted(stripes_of(segment, set(rows_of(bits))))
                    if manifest.class_name == LOGGED_CLASS:  # its encoding record does not count the copies
                        self.shares[row.segment_id] = [stat.encoded_bytes]
                    stats.append(stat)
                    self.blocks.forget(row.segment_id)
        result = self._result(usage, tally if is_measured else None, stats, findings)
        return await self._with_payers(result, usage.rows | meta.rows)

    async def _take_census(self, segments: Sequence[SegmentID]) -> None:
        if self.cached is None or self.payers is None or len(segments) <= FETCHED_INDEXES_MAX:
            return
        if (ledger := self.network.configured_ledger()) is not None:
            with suppress(DDSError):  # then each segment is examined by itself
                paid = zip(segments, await self.payers(segments), strict=True)
                self._entries = {each: entry for each, entry in paid if entry is not None}
                self._census = await take_census(self.network, ledger, self._entries)

    def _from_home(self, segment_id: SegmentID) -> Segment | None:
        """The segment with its index, if the home has the encoding that is registered now."""
        cached = None if self.cached is None else self.cached(segment_id)
        if cached is None or (segment := open_segment(cached.encoding_raw, segment_id, self.network.name)) is None:
            return None
        is_current = segment.record.root() == self._entries[segment_id].segment_root
        return segment if is_current and segment.accepts_index(cached.index_raw) else None

    async def _with_payers(self, stat: ContentStat, rows: Mapping[SegmentID, SegmentRow]) -> ContentStat:
        """Add the bytes that others also pay for, if the ledger is available. Just after a move, nodes still offer the former
        encoding; the statistics are then computed again without it.
        """
        if self.payers is None or not stat.is_measured:
            return stat
        try:
            named = [segment.segment for segment in stat.segments]
            paid = list(map(self._entries.get, named)) if self._entries else await self.payers(named)
        except DDSError as error:
            return replace(stat, findings=[*stat.findings, f"cannot determine who pays for it: {error.message}"])
        pairs = () if self._is_repeated or stat.class_name == LOGGED_CLASS else zip(stat.segments, paid, strict=True)
        if moved := [each.segment for each, entry in pairs if entry is not None and self._has_moved(each, entry)]:
            with suppress(DDSError):
                for segment_id in moved:
                    await self.blocks.avoid(rows[segment_id])
                if (again := await replace(self, shares={}, stripes={}, _is_repeated=True).run()).is_measured:
                    return again
        segments = [
            segment if entry is None else self._with_sponsors(segment, entry)
            for segment, entry in zip(stat.segments, paid, strict=True)
        ]
        known = [segment.shared_bytes for segment in segments if segment.shared_bytes is not None]
        if len(paid) == 1 and (room := room_of(paid[0])) is not None:
            stat = replace(stat, room=room.kind, room_bytes=room.log_bytes or None)
        return replace(stat, segments=segments, shared_bytes=sum(known) if len(known) == len(segments) else None)

    def _has_moved(self, stat: SegmentStat, entry: LedgerSegment) -> bool:
        """A move between the lanes may keep the geometry."""
        is_other = self._hashes.get(stat.segment, entry.encoding_hash) != entry.encoding_hash
        return len(entry.assignments) != stat.n or (is_other and entry.former is not None and entry.room is None)

    def _with_sponsors(self, segment: SegmentStat, entry: LedgerSegment) -> SegmentStat:
        shares = self.shares[segment.segment]
        payers = [sum(sponsor.stripes >> stripe & 1 for sponsor in entry.sponsors) for stripe in range(len(shares))]
        shared = sum(share for share, count in zip(shares, payers, strict=True) if count > 1)
        return replace(segment, sponsors=len(entry.sponsors), shared_bytes=shared)

    async def _usage(self) -> tuple[Usage, list[str]]:
        """Return the usage, with a logical size of 0 if the root block is unreadable, so that a lost object's holders are
        shown.
        """
        try:
            return await usage_of(self.blocks), []
        except (NotEnoughFragments, IntegrityError) as error:
            usage = Usage()
            async for body in self.blocks.bodies():
                usage.add(body)
            return usage, [f"the root block cannot be read: {error.message}"]

    async def _segment(self, row: SegmentRow) -> tuple[Segment | None, SegmentStat]:
        """Load the segment, with its index if that is readable, and its statistics. None if the census is enough."""
        counted = self._census.get(row.segment_id)
        if counted is not None:
            if (own := await asyncio.to_thread(self._from_home, row.segment_id)) is not None:
                return own, replace(counted, class_name=own.record.class_name)
            if is_paid_alike(self._entries[row.segment_id]):
                return None, counted
        segment = await self.blocks.segment(row)
        index = await self.known(row.segment_id)
        if index is None or not segment.accepts_index(index):
            try:
                segment = await self.blocks.load_index(row)
            except NotEnoughFragments, NotFoundError, IntegrityError:
                segment.entries = None
        if (manifest := self.blocks.found.manifest).class_name == LOGGED_CLASS:
            return segment, await _post_stat(self.network, manifest.content, segment)
        self._hashes[row.segment_id] = sha256(segment.record.encode())
        if counted is not None and segment.record.root() == self._entries[row.segment_id].segment_root:
            return segment, replace(counted, class_name=segment.record.class_name)
        return segment, await segment_stat(self.network, segment)

    def _result(self, usage: Usage, tally: Tally | None, segments: list[SegmentStat], findings: list[str]) -> ContentStat:
        manifest = self.blocks.found.manifest
        nodes = {holder.node for segment in segments for holder in segment.holders if holder.live}
        labels = [self.network.labels(node) for node in nodes]
        logical, unique, stored = manifest.dag_bytes, manifest.unique_bytes, manifest.stored_bytes
        if tally is not None:
            if usage.logical_bytes >= tally.unique_bytes:  # otherwise the link sizes are wrong or absent
                logical = usage.logical_bytes
            findings += _differences(manifest, logical, tally)
            unique, stored = tally.unique_bytes, tally.stored_bytes
        return ContentStat(
            content=manifest.content,
            kind=manifest.kind,
            class_name=manifest.class_name,
            publisher=manifest.publisher,
            chunker=manifest.chunker,
            content_bytes=manifest.content_bytes,
            dag_bytes=logical,
            unique_bytes=unique,
            stored_bytes=stored,
            encoded_bytes=sum(segment.encoded_bytes for segment in segments),
            dedup_saved_bytes=logical - unique,
            compression_saved_bytes=unique - stored,
            nodes=len(nodes),
            regions=len({region for region, _ in labels}),
            operators=len({operator for _, operator in labels}),
            losses_survived=assess(Part(each.k, each.n, each.live) for each in segments).losses_survived,
            segments=[self._with_share(segment) for segment in segments],
            is_measured=tally is not None,
            attributed_bytes=sum(map(sum, self.shares.values())),
            stored_again_bytes=tally.stored_again_bytes if tally is not None else 0,
            findings=findings,
        )

    def _with_share(self, segment: SegmentStat) -> SegmentStat:
        share, stripes = sum(self.shares.get(segment.segment, ())), self.stripes.get(segment.segment, [])
        return replace(segment, attributed_bytes=share, used_stripes=stripes)


def _differences(manifest: Manifest, logical_bytes: int, tally: Tally) -> list[str]:
    rows = (
        ("bytes in blocks", manifest.dag_bytes, logical_bytes),
        ("bytes in distinct blocks", manifest.unique_bytes, tally.unique_bytes),
        ("bytes after compression", manifest.stored_bytes, tally.stored_bytes),
    )
    return [f"the manifest declares {said:,} {what}, but there are {true:,}" for what, said, true in rows if said != true]


def _batches(rows: Sequence[SegmentRow]) -> Iterator[list[SegmentRow]]:
    left = iter(rows)
    while part := list(islice(left, SEGMENTS_AT_ONCE)):
        yield part


async def segment_stat(network: Network, segment: Segment) -> SegmentStat:
    """Poll a segment's holders."""
    record = segment.record
    k = max(shape.k for shape in record.stripes)
    live = await _live_holders(network, segment)
    if live_count(live, k) < record.width and await search_holders(network, segment):
        live = await _live_holders(network, segment)
    holders: list[HolderStat] = []
    for index in range(record.width):
        named = segment.holders_of(index)
        for node in sorted(live.get(index, named), key=lambda node: node not in named[:1])[:1]:
            region, operator = network.labels(node)
            holders.append(HolderStat(index, node, region, operator, index in live))
    encoded = sum(fragment.size for row in record.records for fragment in row)
    return SegmentStat(
        segment.segment_id,
        k,
        record.width,
        live_count(live, k),
        len(record.stripes),
        encoded,
        holders,
        class_name=record.class_name,
    )


async def _post_stat(network: Network, content: CID, segment: Segment) -> SegmentStat:
    """A post in a log has no fixed holders, so count one copy for each node that serves it now."""
    room = asyncio.Semaphore(ASKED_AT_ONCE)

    async def has_it(node: NodeID) -> bool:
        path, timeout_s = f"/v1/content/{cid_text(content)}", network.connections.wait_s(ASK_TIMEOUT_S)
        with suppress(DDSError):
            async with room:
                reply = await network.fetch(
                    node, marked(path), ContentReply, max_bytes=CONTENT_REPLY_BYTES_MAX, timeout_s=timeout_s
                )
            return any(
                each.root in segment.inline and each.data == segment.inline[FragmentRoot(each.root)][1] for each in reply.inline
            )
        return False

    named = [] if network.is_small else (await network.content_providers(content)).holders
    asked = list(dict.fromkeys([*named, *network.storing_nodes()]))[:NODES_ASKED_MAX]
    nodes = [node for node, is_live in zip(asked, await gather_all([has_it(node) for node in asked]), strict=True) if is_live]
    holders = [HolderStat(index, node, *network.labels(node), True) for index, node in enumerate(nodes)]
    return SegmentStat(
        segment.segment_id, 1, len(nodes), len(nodes), 1, len(nodes) * segment.record.records[0][0].size, holders
    )


async def _live_holders(network: Network, segment: Segment) -> dict[int, list[NodeID]]:
    """Return, by index, the known holders that confirm their fragment."""
    nodes = segment.nodes()
    held = await gather_all([held_by(network.client, node, [segment.segment_id], network.capped) for node in nodes])
    live: dict[int, list[NodeID]] = {}
    for node, said in zip(nodes, held, strict=True):
        for index in said.get(segment.segment_id, ()):
            if 0 <= index < segment.record.width:
                live.setdefault(index, []).append(node)
    return live
