"""Reports a home's content with its read counts and recommended classes.

Read counts come from the segments' holders and from edges, because reads served by an edge never reach the holders.
protocol/popularity.py and protocol/tiering.py interpret the counts; client/maintenance/tiering/move.py moves the content.
Source: docs/spec/tiering.md, "Recommendations".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dds.client.discovery.holders import search_holders
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.discovery.segments import Segment, open_segment
from dds.client.maintenance.tiering.consent import FEWER_NINES, own_consent
from dds.client.maintenance.tiering.read_rates import EDGES_ASKED_MAX, NODES_ASKED_AT_ONCE, POPULARITY_TIMEOUT_S, read_rates
from dds.client.objects.home_terms import needs_of_home
from dds.client.objects.moved_segments import follow_move
from dds.client.payment.books import read_books
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.erasure.geometry import ARCHIVE_CLASS, CUSTOM_CLASS, HOT_CLASS, Geometry
from dds.ledger.records import MOVE_BUDGETS, MoveBudget
from dds.ledger.tiering import data_bytes, obstacle
from dds.ledger_client.lanes import read_lanes
from dds.placement.roles import ASN, SSN, role_word
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.archive import Lanes, class_in, geometry_of
from dds.protocol.popularity import content_reads, edge_reads, segment_reads
from dds.protocol.terms import LedgerSnapshot
from dds.protocol.tiering import STANDARD, Recommendation, Tier, idle_days, patience, recommend
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.wire.manifest import SegmentRow
from dds.wire.retrieval import PopularityReply, PopularityRequest

SEGMENTS_ASKED_MAX: Final = 16  # per object, sampled evenly, since readers seldom read only one end of a file
POPULARITY_REPLY_BYTES_MAX: Final = 16 << 10
CONTENTS_PER_PAGE: Final = 200  # also the size of one request to an edge

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Automatic:
    """The state of an object's automatic tiering."""

    segments: int  # all its segments
    allowed: int  # those with a consent
    archived: int  # those now in the archive
    after_epochs: int  # the longest idle time before archiving
    waits_for: str  # why a segment cannot move now, regardless of its reads; empty if nothing blocks it
    boosted: int = 0  # segments that have more parity now, because the object or one beside it is popular
    boost_until: int = 0  # the epoch in which the last boost ends; 0 if there is none


@dataclass(frozen=True, slots=True)
class TierStatus:
    """The tiering status of one object."""

    content: CID
    name: str
    class_name: str
    size_bytes: int
    reads: int | None  # in thousandths, decayed; the larger of the holders' and the edges' counts; None if no holder answered
    edge_reads: int  # the part of the edges' count that is credited
    idle_days: int  # at least this long since the last full read
    archive_after_days: int  # for this object; 0: never
    recommendation: Recommendation
    automatic: Automatic | None = None  # None if no segment has a consent
    reads_per_day: int = 0  # according to edges and holders


class TierReporter:
    """Collects the tiering status of a home's objects."""

    def __init__(self, network: Network, catalog: Catalog, archive_after_days: int, archive: Geometry | None = None) -> None:
        """`archive`: that class's geometry, if config.toml fixes one."""
        self._network, self._catalog, self._archive_after_days = network, catalog, archive_after_days
        self._archive = archive
        self._lanes: Lanes | None = None  # read once
        self._room = asyncio.Semaphore(NODES_ASKED_AT_ONCE)

    async def all(self) -> AsyncIterator[TierStatus]:
        """Yield the status of every object, newest first."""
        last: ContentNote | None = None
        while page := await asyncio.to_thread(self._page, last):
            at_edges = await self._ask_edges(page)
            automatic = await self._automatic(page)
            rates = await read_rates(self._network, await self._holders(page))
            for note in page:
                status = await self._status(note, at_edges[note.cid], automatic.get(note.cid))
                yield replace(status, reads_per_day=rates[note.cid])
            last = page[-1]

    def _page(self, after: ContentNote | None) -> list[ContentNote]:
        return self._catalog.contents(after=after, limit=CONTENTS_PER_PAGE)

    async def _holders(self, notes: Sequence[ContentNote]) -> dict[CID, set[NodeID]]:
        needs = await asyncio.to_thread(self._catalog.terms.needs)
        held = await asyncio.to_thread(self._catalog.holders, [each for note in notes for each in needs.get(note.cid, ())])
        return {note.cid: set(note.holders).union(*(held.get(each, ()) for each in needs.get(note.cid, ()))) for note in notes}

    async def _automatic(self, notes: Sequence[ContentNote]) -> dict[CID, Automatic]:
        """Return the state of objects with a consent. Empty if the identity never had a budget or the ledger is unreachable."""
        ledger, publisher = self._network.configured_ledger(), self._network.key.public
        try:
            if ledger is None or (budget := await ledger.find(MOVE_BUDGETS, publisher)) is None:
                return {}
            needs = await needs_of_home(self._network, self._catalog, notes)
            books = await read_books(ledger, publisher, [segment for each in needs.values() for segment in each])
            lanes = self._lanes = self._lanes or await read_lanes(ledger)
        except DDSError as error:
            log.warning("automatic tiering is not shown: %s", error.message)
            return {}
        for segment_id, entry in books.segments.items():
            if entry is not None and entry.former is not None:
                await follow_move(self._network, self._catalog, ledger, segment_id, entry)
        return {cid: found for cid, each in needs.items() if (found := _automatic_of(books, budget, lanes, each)) is not None}

    async def _status(self, note: ContentNote, at_edges: int, automatic: Automatic | None) -> TierStatus:
        held = await self.reads(note)
        reads = None if held is None else max(held, at_edges)
        move, tier = await asyncio.to_thread(lambda: (self._catalog.last_move(note.cid), self._catalog.tier(note.cid)))
        since_ms = max(note.put_ms, 0 if move is None else move.moved_ms)
        idle = idle_days(reads, since_ms, self._network.now_ms())
        wait = patience(tier.archive_after_days, self._archive_after_days)
        advice = recommend(note.class_name, note.size_bytes, reads, idle, wait, _previous_tier(tier))
        class_name = note.class_name
        if automatic is not None:
            if automatic.archived == automatic.segments:
                class_name = ARCHIVE_CLASS
            elif automatic.boosted == automatic.segments:
                class_name = HOT_CLASS
            elif class_name == ARCHIVE_CLASS:
                class_name = STANDARD.class_name
            advice = Recommendation(class_name, _automatic_text(automatic))
        elif advice.to != class_name and (advice.to == ARCHIVE_CLASS or _previous_tier(tier) is None):
            advice = await self._fitted(note, advice)
        return TierStatus(note.cid, note.name, class_name, note.size_bytes, reads, at_edges, idle, wait.days, advice, automatic)

    async def _fitted(self, note: ContentNote, advice: Recommendation) -> Recommendation:
        """Give a move to the other lane a geometry that keeps the object's nines, or advise against it."""
        ledger, role = self._network.configured_ledger(), ASN if advice.to == ARCHIVE_CLASS else SSN
        if ledger is None:
            return advice
        try:
            lanes = self._lanes or await read_lanes(ledger)
            needs = await needs_of_home(self._network, self._catalog, [note])
            books = await read_books(ledger, self._network.key.public, needs.get(note.cid, ()))
        except DDSError as error:
            return Recommendation(note.class_name, f"its nines after a move are unknown: {error.message}")
        self._lanes = lanes
        if not (stripes := [entry.stripes for entry in books.segments.values() if entry is not None]):
            return Recommendation(note.class_name, "the ledger lists none of its segments")
        weakest, data_bytes_max = lanes.weakest(map(geometry_of, stripes), role), max(map(data_bytes, stripes))
        other = (self._archive if role == ASN else None) or lanes.target(weakest, data_bytes_max, role)
        if other is None or lanes.obstacle(weakest, other, role):
            return Recommendation(note.class_name, f"{advice.reason}, but {FEWER_NINES.format(role_word(role))}")
        name = class_in(role, other)
        return advice if name == STANDARD.class_name else Recommendation(name, advice.reason, *other)

    async def reads(self, note: ContentNote) -> int | None:
        """Return the object's reads in thousandths, according to its holders, or None if they could not be asked."""
        resolver = Resolver(self._network)
        try:
            found = await own_manifest(self._network, resolver, note)
            blocks = ContentBlocks(found, resolver, Fetcher(self._network))
            rows = await blocks.rows()
            step = -(-len(rows) // SEGMENTS_ASKED_MAX)
            segments = [await self._segment(resolver, row) for row in rows[:: max(1, step)]]
        except DDSError:
            return None
        finally:
            resolver.close()
        said = await self._ask(segments)
        return content_reads(segment_reads(_k_of(segment), said[segment.segment_id]) for segment in segments)

    async def _segment(self, resolver: Resolver, row: SegmentRow) -> Segment:
        """Load the segment with its current holders, from the catalog or else from the network."""
        cached = await asyncio.to_thread(self._catalog.segment, row.segment_id)
        if cached is not None:
            segment = open_segment(cached.encoding_raw, row.segment_id, self._network.name)
            if segment is not None:
                segment.learn_holders(cached.holders)
                return segment
        segment = await resolver.segment(row)
        if len(segment.nodes()) < segment.record.width:
            await search_holders(self._network, segment)
        return segment

    async def _ask(self, segments: Sequence[Segment]) -> dict[SegmentID, dict[int, int]]:
        """Return the holders' read counts, by segment and fragment index."""
        asked: dict[NodeID, list[tuple[SegmentID, int]]] = {}
        for segment in segments:
            for index in range(segment.record.width):
                for node in segment.holders_of(index)[:1]:
                    asked.setdefault(node, []).append((segment.segment_id, index))
        said: dict[SegmentID, dict[int, int]] = {segment.segment_id: {} for segment in segments}
        answers = await gather_all([self._ask_node(node, [each for each, _ in places]) for node, places in asked.items()])
        for places, answer in zip(asked.values(), answers, strict=True):
            for (segment_id, index), reads in zip(places, answer, strict=False):
                said[segment_id][index] = reads
        return said

    async def _ask_edges(self, notes: Sequence[ContentNote]) -> dict[CID, int]:
        """Return the reads, in thousandths, that known edges report. Nearby edges are asked first."""
        edges = [node for node, _ in sorted(self._network.edges(), key=lambda each: not each[1])][:EDGES_ASKED_MAX]
        request = PopularityRequest([], [note.cid for note in notes])
        answers = await gather_all([self._popularity(node, request) for node in edges])
        operators = [self._network.labels(node)[1] for node in edges]
        said = [(who, each.content_bytes) for who, each in zip(operators, answers, strict=True) if each is not None]
        return {
            note.cid: edge_reads(note.size_bytes, [(who, counts[place]) for who, counts in said])
            for place, note in enumerate(notes)
        }

    async def _ask_node(self, node: NodeID, segments: list[SegmentID]) -> list[int]:
        reply = await self._popularity(node, PopularityRequest(list(segments)))
        return [] if reply is None else reply.reads

    async def _popularity(self, node: NodeID, request: PopularityRequest) -> PopularityReply | None:
        """Return the node's reply, or None if it fails or does not match the request."""
        try:
            async with self._room:
                reply = await self._network.client.call(
                    node,
                    "/v1/popularity",
                    request,
                    PopularityReply,
                    max_bytes=POPULARITY_REPLY_BYTES_MAX,
                    timeout_s=POPULARITY_TIMEOUT_S,
                )
        except DDSError:
            return None
        fits = len(reply.reads) == len(request.segments) and len(reply.content_bytes) == len(request.contents)
        return reply if fits else None


def _automatic_of(books: LedgerSnapshot, budget: MoveBudget, lanes: Lanes, segments: Collection[SegmentID]) -> Automatic | None:
    entries = [entry for each in segments if (entry := books.segments[each]) is not None]
    allowed = [(each, its) for each in entries if (its := own_consent(each, books)) is not None]
    if not allowed:
        return None
    found = (obstacle(each, its, books.contracts[its.contract], budget, books.chain, books.params) for each, its in allowed)
    archived, after_epochs = sum(each.role == ASN for each in entries), max(its.after_epochs for _, its in allowed)
    boosted, boost_until = sum(its.is_boosted for _, its in allowed), max(its.boost_until for _, its in allowed)
    unsafe = [lanes.consent_obstacle(each) for each, _ in allowed]
    waits_for = next(filter(None, [*unsafe, *(each.message for each in found if each)]), "")
    return Automatic(len(segments), len(allowed), archived, after_epochs, waits_for, boosted, boost_until)


def _automatic_text(found: Automatic) -> str:
    parts = ["boosted" if found.boosted else "to be boosted" if found.boost_until else "moved automatically"]
    if found.allowed < found.segments:
        parts[0] += f" ({found.allowed} of {found.segments} segments)"
    if 0 < found.archived < found.segments:
        parts.append(f"{found.archived} of {found.segments} segments are in the archive")
    return "; ".join(filter(None, [*parts, found.waits_for]))


def _k_of(segment: Segment) -> int:
    return max(shape.k for shape in segment.record.stripes)


def _previous_tier(tier: TierNote) -> Tier | None:
    """Return the object's previous class. None if it was a custom class whose geometry an older release did not record."""
    before = tier.before
    return None if before is None or (before.class_name == CUSTOM_CLASS and before.k is None) else before
