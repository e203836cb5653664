"""Chooses the segments that are worth repacking, and rewrites manifests afterwards. No I/O.

A block is *live* while an object of the home needs it. Repacking copies the live blocks of some segments into one new segment.
client/maintenance/compaction/usage.py decides which segments are eligible. Source: docs/spec/compaction.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dds.erasure.geometry import Geometry, stored_bytes, stripe_shapes
from dds.ledger.params import Params
from dds.ledger.rent import quote_rent, rent
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.units import MIB, SEGMENT_ENTRIES_MAX
from dds.protocol.quote import SEGMENT_FRAME_BYTES
from dds.wire.ledger import EPOCH_MAX
from dds.wire.manifest import Body, Run, SegmentRow

WASTE_PART: Final = 4  # repacking starts when more than a quarter of the paid bytes could be saved,
WASTE_LEFT_PART: Final = 8  # and goes on until at most an eighth can
SMALL_BYTES: Final = 8 * MIB  # a segment is small below this much live data
SMALL_BLOCKS: Final = SEGMENT_ENTRIES_MAX // 4  # and below this many live blocks
SMALL_SEGMENTS_MAX: Final = 4  # per object: each costs a reader two requests per data fragment
SEGMENT_OVERHEAD_BYTES: Final = MIB  # one more segment costs a reader about as much as this much data
OVERLAP_EPOCHS: Final = 2  # in which both the old and the new segment are paid, besides the notice period
PAYBACK_NOTICES: Final = 6  # renewed data is repacked if that pays off within so many notice periods after its term


class Thresholds(NamedTuple):
    waste_part: int = WASTE_PART
    waste_left_part: int = WASTE_LEFT_PART
    small_segments_max: int = SMALL_SEGMENTS_MAX


# A backup is paid for long and seldom read, and a repack sends a new manifest for each of its versions.
BACKUP_THRESHOLDS: Final = Thresholds(waste_part=12, waste_left_part=25, small_segments_max=32)


@dataclass(frozen=True, slots=True)
class Candidate:
    """A segment that may be repacked."""

    segment_id: SegmentID
    live_bytes: int  # live blocks as stored, with their index rows
    live_blocks: int
    paid_bytes: int  # fragments, parity included
    price: int  # per MiB-epoch, as it was paid
    epochs_left: int
    is_purged: bool = False  # it holds removed data, and is repacked even if that saves nothing
    epochs_needed: int = EPOCH_MAX  # until the last of its objects ends


@dataclass(frozen=True, slots=True)
class Terms:
    """The terms of the contract that pays for the candidates."""

    params: Params
    geometry: Geometry
    price: int  # per MiB-epoch, today
    term_epochs: int
    renews: bool
    notice_epochs: int = 0  # for which the sources stay paid
    thresholds: Thresholds = field(default=Thresholds(), kw_only=True)

    def fragment_bytes(self, live_bytes: int) -> int:
        """The space that a segment with this much live data takes on the nodes."""
        return stored_bytes(stripe_shapes(self.geometry, live_bytes + SEGMENT_FRAME_BYTES))


@dataclass(frozen=True, slots=True)
class Repack:
    """Segments whose live blocks become one new segment. Money in base units."""

    sources: tuple[Candidate, ...]
    fragment_bytes: int  # of the new segment
    epochs: int  # its term, which lasts as long as a source is both paid and needed
    cost: int  # its rent and fee
    saving: int  # the sources' rent that is refunded or never falls due

    @property
    def live_bytes(self) -> int:
        return sum(each.live_bytes for each in self.sources)


@dataclass(frozen=True, slots=True)
class CompactionResult:
    """The result of a compaction or a dry run. Counts and sizes cover only the repacked segments; money is as in `Repack`."""

    contents: list[CID] = field(default_factory=list)  # objects that get a new manifest
    segments_before: int = 0
    segments_after: int = 0
    copied_bytes: int = 0
    fragment_bytes_before: int = 0
    fragment_bytes_after: int = 0
    cost: int = 0
    saving: int = 0
    released: int = 0  # segments no longer paid for, including those of an interrupted run
    problems: list[str] = field(default_factory=list)
    packed: int = 0  # small objects that were first moved from the append log into a segment
    cost_max: int = 0  # the quote: with the repair reserve, new manifests and a slightly higher price
    unpurged: int = 0  # after a purge: segments that may still hold removed data
    notes: list[str] = field(default_factory=list)  # why they were left
    packing_cost: int = 0  # paid for `packed`, besides `cost`

    @property
    def total(self) -> int:
        return self.cost_max


def plan_repacks(candidates: Sequence[Candidate], terms: Terms, bytes_max: int) -> list[Repack]:
    """Plan repacks for the segments of one object or backup under one contract. No repack copies more than `bytes_max`."""
    bytes_max = min(bytes_max, terms.geometry.segment_bytes - SEGMENT_FRAME_BYTES)
    bands: dict[int, list[Candidate]] = {}  # segments paid for years are not mixed with those paid for weeks
    for each in candidates:
        if 2 * each.epochs_left >= terms.term_epochs or (each.is_purged and each.epochs_left > 0):
            bands.setdefault((each.epochs_left // (2 * terms.term_epochs)).bit_length(), []).append(each)
    groups = [group for band in bands.values() for group in _groups(_choose(band, terms, bytes_max), bytes_max)]
    repacks = (_priced(group, terms) for group in groups)
    return [repack for repack in repacks if _pays(repack, terms) or any(each.is_purged for each in repack.sources)]


def _choose(candidates: Sequence[Candidate], terms: Terms, bytes_max: int) -> list[Candidate]:
    """Choose the purged and the wasteful segments, then add small ones.

    Unless there are too many, a small segment only joins at least as much data, so a byte is copied O(log n) times.
    """
    chosen = [each for each in candidates if each.is_purged and each.live_bytes <= bytes_max]
    chosen += _wasteful([each for each in candidates if not each.is_purged], terms, bytes_max)
    taken, size = set(chosen), sum(each.live_bytes for each in chosen)
    small = [each for each in candidates if each not in taken and _is_small(each, bytes_max)]
    small.sort(key=lambda each: (each.live_bytes, each.segment_id))
    for at, each in enumerate(small):
        if len(small) - at + bool(chosen) <= terms.thresholds.small_segments_max and each.live_bytes > size:
            break
        chosen.append(each)
        size += each.live_bytes
    return chosen


def _is_small(candidate: Candidate, bytes_max: int) -> bool:
    return candidate.live_bytes < min(SMALL_BYTES, bytes_max) and candidate.live_blocks < SMALL_BLOCKS


def _wasteful(candidates: Sequence[Candidate], terms: Terms, bytes_max: int) -> list[Candidate]:
    """Choose first the segments that free the most space per byte copied."""
    waste = {each: max(0, each.paid_bytes - terms.fragment_bytes(each.live_bytes)) for each in candidates}
    paid, left = sum(each.paid_bytes for each in candidates), sum(waste.values())
    chosen: list[Candidate] = []
    part, left_part, _ = terms.thresholds
    if left * part > paid:
        for each in sorted(candidates, key=lambda each: (-waste[each] * MIB // each.paid_bytes, each.segment_id)):
            if left * left_part <= paid or waste[each] * left_part <= each.paid_bytes:
                break
            if each.live_bytes <= bytes_max:
                chosen.append(each)
                left -= waste[each]
    return chosen


def _groups(chosen: Sequence[Candidate], bytes_max: int) -> Iterator[list[Candidate]]:
    """Split into groups that each fit one segment, with one row to spare for a mark."""
    group: list[Candidate] = []
    size = blocks = 0
    for each in chosen:
        if each.live_blocks >= SEGMENT_ENTRIES_MAX:
            continue
        if size + each.live_bytes > bytes_max or blocks + each.live_blocks >= SEGMENT_ENTRIES_MAX:
            yield group
            group, size, blocks = [], 0, 0
        group.append(each)
        size, blocks = size + each.live_bytes, blocks + each.live_blocks
    if group:
        yield group


def _priced(group: Sequence[Candidate], terms: Terms) -> Repack:
    size = terms.fragment_bytes(sum(each.live_bytes for each in group))
    useful = min(max(each.epochs_left for each in group), max(each.epochs_needed for each in group))
    epochs = max(1, useful)
    quote = quote_rent(terms.params, rent(size, terms.price, epochs))
    overlap = OVERLAP_EPOCHS + terms.notice_epochs
    saving = sum(rent(each.paid_bytes, each.price, max(0, each.epochs_left - overlap)) for each in group)
    if terms.renews:
        saving += sum(rent(each.paid_bytes, terms.price, max(0, epochs - each.epochs_left)) for each in group)
    if terms.renews and all(each.epochs_needed > EPOCH_MAX // 2 for each in group):
        # Its objects have no end. Within one monthly term, the notice would eat the saving, and the waste would stay for ever.
        waste = max(0, sum(each.paid_bytes for each in group) - size)
        saving += rent(waste, terms.price, PAYBACK_NOTICES * terms.notice_epochs)
    return Repack(tuple(group), size, epochs, quote.rent + quote.fee, saving)


def _pays(repack: Repack, terms: Terms) -> bool:
    fewer_reads = rent((len(repack.sources) - 1) * SEGMENT_OVERHEAD_BYTES, terms.price, repack.epochs)
    return repack.saving + fewer_reads > repack.cost


# -- manifests --------------------------------------------------------------------------------------------------------------


Moved = Mapping[SegmentID, Mapping[int, tuple[int, int]]]  # by source and entry: the new entry, and the block's raw bytes


def moved_body(bodies: Sequence[Body], moved: Moved, target: SegmentRow) -> Body:
    """Merge `bodies` into one that refers to `target` instead of the source segments.

    The positions of a split run ignore repeated blocks inside it. They may be too low, but all parts lie in the same segment,
    and a reader uses a position only to find the segment.
    """
    numbers: dict[SegmentID, int] = {}
    rows: list[SegmentRow] = []
    runs: list[Run] = []

    def add(row: SegmentRow, first: int, count: int, position: int) -> None:
        number = numbers.setdefault(row.segment_id, len(rows))
        if number == len(rows):
            rows.append(row)
        if runs and (last := runs[-1]).segment == number and last.first + last.count == first:
            runs[-1] = Run(number, last.first, last.count + count, last.position)
        else:
            runs.append(Run(number, first, count, position))

    for body in bodies:
        for run in body.runs:
            row, position = body.segments[run.segment], run.position
            if row.segment_id not in moved:
                add(row, run.first, run.count, position)
                continue
            for entry in range(run.first, run.first + run.count):
                new_entry, raw_bytes = moved[row.segment_id][entry]
                add(target, new_entry, 1, position)
                position += raw_bytes
    return Body(tuple(rows), tuple(runs))
