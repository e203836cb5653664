"""Decides what a repeated put must still store and extend, from its survey and the state of the segments found there.

payment/put_plan.py makes the quote from that. Source: docs/spec/deduplication.md, "Quoting a repeated put".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from dds.client.discovery.former_keys import is_own
from dds.client.discovery.segments import Segment, stripes_of
from dds.client.payment.put_plan import Missing
from dds.client.results import PutOptions
from dds.client.write.dedup import SEGMENTS_AHEAD_MAX
from dds.client.write.folding import BACKUP_PIECES_MAX, PIECES_MAX, ends_earlier_version, segments_to_fold
from dds.client.write.manifest_bodies import ROW_BYTES_MAX, RUN_BYTES_MAX
from dds.client.write.repeats import ADDED_BYTES_MAX
from dds.client.write.reuse_cost import Costs, added_cost, blocks_to_copy, sparse_blocks
from dds.client.write.reuse_paid import cached_segment
from dds.client.write.stored_segments import Stored, StoredSegments
from dds.client.write.survey import Survey
from dds.erasure.geometry import SIZED_CLASSES
from dds.erasure.savings import rows_of
from dds.ledger.records import Course
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.primitives.money import AMOUNT_MAX
from dds.protocol.compaction import SMALL_BYTES, SMALL_SEGMENTS_MAX, WASTE_LEFT_PART, WASTE_PART
from dds.protocol.quote import packed_bytes_max
from dds.protocol.replacement import paying
from dds.protocol.reuse import is_strong
from dds.storage.client_state.catalog import Catalog
from dds.wire.manifest import INLINE_BODY_BYTES_MAX
from dds.wire.segment import INDEX_ROW_BYTES, StripeShape

PUT_MS_MAX: Final = 2 * 3_600_000  # a quote allows for this time until reused segments are paid: their term begins then
SECTIONS_FACTOR: Final = 2  # the sections of a manifest repeat segment rows


class _Shared(NamedTuple):
    """What a quote needs of a reused segment. The records and indexes of thousands would not fit into memory."""

    width: int
    data_bytes: int
    live_bytes: int  # as stored
    raw_bytes: int
    blocks: int
    cost: int
    cost_max: int
    shapes: list[StripeShape]
    ends_version: bool


async def find_missing(
    survey: Survey, catalog: Catalog, stored: StoredSegments, options: PutOptions, ahead_ms: int = PUT_MS_MAX
) -> Missing | None:
    """Return None if nothing can be reused. Call it when the payment has its terms. Raises as `StoredSegments.look`."""
    ids = list(survey.known)
    states = dict[SegmentID, Stored]()
    for at in reversed(range(0, len(ids), SEGMENTS_AHEAD_MAX)):  # the put needs the first answers first
        states |= await stored.preview(ids[at : at + SEGMENTS_AHEAD_MAX])
    return await asyncio.to_thread(_missing, survey, catalog, stored, states, options, ahead_ms)


def _missing(
    survey: Survey,
    catalog: Catalog,
    stored: StoredSegments,
    states: dict[SegmentID, Stored],
    options: PutOptions,
    ahead_ms: int,
) -> Missing | None:
    payment = stored.desk
    assert payment is not None
    dropped = {each for each, state in states.items() if not paying(state.entry)}
    if dropped:
        dropped.intersection_update(catalog.compaction.forgotten())

    def reusable() -> Iterator[tuple[Segment, set[int]]]:
        for segment_id, bits in survey.known.items():
            segment = None if segment_id in dropped else cached_segment(catalog, stored.network.name, segment_id)
            if segment is not None and _is_fit(segment, states[segment_id], stored, catalog, options):
                yield segment, set(rows_of(bits))

    ahead_epochs = -(-ahead_ms // payment.terms.params.epoch_ms)
    shapes = dict[StripeShape, StripeShape]()  # most are equal

    def sharing(segment: Segment, rows: set[int]) -> _Shared:
        assert segment.entries is not None
        record = segment.record
        stripes = stripes_of(segment, rows)
        return _Shared(
            record.width,
            record.data_bytes,
            sum(segment.entries[row].stored_bytes + INDEX_ROW_BYTES for row in rows),
            sum(segment.entries[row].raw_bytes for row in rows),
            len(rows),
            stored.share_cost(record, stripes),
            stored.share_cost(record, stripes, ahead_epochs),
            [shapes.setdefault(each, each) for each in record.stripes],
            ends_earlier_version(segment, rows),
        )

    def bytes_without(shared: Collection[_Shared]) -> int:
        raw_bytes = survey.block_bytes - sum(each.raw_bytes for each in shared)
        return packed_bytes_max(payment.geometry, raw_bytes, survey.blocks - sum(each.blocks for each in shared))

    def weighing(segment: Segment, stripes: set[int]) -> int:
        cost = stored.share_cost(segment.record, stripes)
        own = {each.contract for each in paying(states[segment.segment_id].entry)} & payment.terms.payers
        if not own or cost == AMOUNT_MAX:
            return cost
        return added_cost(cost, is_backup=options.retention is not None, is_renewed=any(map(payment.is_renewed, own)))

    shared = {segment.segment_id: sharing(segment, rows) for segment, rows in reusable()}
    is_replacing = options.previous is not None
    # No quote binds yet. Near the end of a term, sharing costs a little more than the whole source, and is still right.
    costs, unknown_bytes = Costs(weighing, payment.storing_cost, AMOUNT_MAX), bytes_without(shared.values())
    copies = blocks_to_copy(reusable(), unknown_bytes, costs)
    if is_replacing and not copies:
        copies = sparse_blocks(reusable(), unknown_bytes, replace(costs, quote=payment.storing_cost(bytes_without(()))))
    is_new_version = survey.blocks > sum(each.blocks for each in shared.values())
    pieces = {at: each.live_bytes for at, each in shared.items() if each.ends_version}
    may_fold = is_new_version and not options.version_name  # sites are compacted instead
    folded = segments_to_fold(pieces, PIECES_MAX if options.retention is None else BACKUP_PIECES_MAX) if may_fold else []
    for segment, rows in reusable() if copies or folded else ():
        if segment.segment_id in folded:
            assert segment.entries is not None
            copies[segment.segment_id] = {row: segment.entries[row].stored_bytes for row in rows}
        shared[segment.segment_id] = sharing(segment, rows.difference(copies.get(segment.segment_id, ())))
    if not (kept := [each for each in shared.values() if each.blocks]):
        return None
    new_bytes = bytes_without(kept)
    widths = [each.width for each in kept] + [payment.geometry.n] * (new_bytes // payment.geometry.segment_bytes + 2)
    # Their unrefunded rent may pay for the term, but they need renewals again.
    sponsors = ((at, each) for at in shared if (entry := states[at].entry) for each in entry.sponsors)
    released = {at for at, each in sponsors if each.contract == payment.terms.contract and each.course == Course.LEAVING}
    return Missing(
        packed_bytes=new_bytes,
        section_bytes=section_bytes_max(widths, survey.runs + 2 * sum(map(len, copies.values())), survey.repeats),
        repack_bytes=_repack_bytes([(each.data_bytes, each.live_bytes) for each in kept], new_bytes) if is_replacing else 0,
        extended=[each.shapes for at, each in shared.items() if each.blocks and (each.cost or at in released)],
        reuse_cost=sum(each.cost for each in kept),
        reuse_cost_max=sum(each.cost_max for each in kept),
        copies={each: copies.get(each, {}) for each in shared},
        folded=tuple(folded),
    )


def _is_fit(segment: Segment, state: Stored, stored: StoredSegments, catalog: Catalog, options: PutOptions) -> bool:
    """Whether the put will reuse it as it is. One that needs a repair first is quoted as new, because the repair may fail."""
    record = segment.record
    assert stored.desk is not None
    is_ours = is_own(stored.network, catalog, segment.publisher)
    may_narrow = (options.by_default or options.class_name in SIZED_CLASSES) and is_ours
    is_current = state.entry is not None and state.entry.segment_root == record.root()
    return (
        is_current
        and state.is_reusable(record.loss_tolerance)
        and is_strong(record, stored.desk.geometry, may_narrow=may_narrow)
    )


def section_bytes_max(widths: Sequence[int], runs: int, repeats: int = 0) -> int:
    """The size of a manifest's sections, given the width of each segment; 0 if it needs none."""
    body_bytes = RUN_BYTES_MAX * (runs + len(widths)) + sum(ROW_BYTES_MAX + width * ID_BYTES for width in widths)
    if body_bytes + 2 * RUN_BYTES_MAX * repeats <= INLINE_BODY_BYTES_MAX:
        return 0
    repeat_bytes = 2 * RUN_BYTES_MAX + ROW_BYTES_MAX + max(widths) * ID_BYTES  # it splits a run, and may add a row to a section
    return SECTIONS_FACTOR * body_bytes + min(repeats * repeat_bytes, ADDED_BYTES_MAX)


def _repack_bytes(reused: Sequence[tuple[int, int]], new_bytes: int) -> int:
    """Estimate what is repacked when a site's old versions go. `reused`: each segment's size, and the part still needed."""
    sizes = [*reused, (new_bytes, new_bytes)]
    is_scattered = sum(live < SMALL_BYTES for _, live in sizes) > SMALL_SEGMENTS_MAX
    is_wasteful = WASTE_PART * sum(size - live for size, live in sizes) > sum(size for size, _ in sizes)
    if not (is_scattered or is_wasteful):
        return 0
    return sum(size for size, live in sizes if live < SMALL_BYTES or WASTE_LEFT_PART * (size - live) > size)
