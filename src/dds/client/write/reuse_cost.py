"""Decides which reused blocks a put stores again, because a copy of its own is cheaper.

Rent is paid for whole stripes, and a contract extends all its stripes of a segment together. So one small file that lies beside
a large object can cost thousands of times what its own copy does. Even a segment that is paid already costs its row in the
manifest. Pure.
Source: docs/spec/deduplication.md, "What reuse costs".
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from dds.client.discovery.segments import Segment, stripes_of
from dds.erasure.layout import Layout
from dds.primitives.ids import SegmentID
from dds.wire.segment import INDEX_ROW_BYTES

SAVING_PART_MIN: Final = 4  # within the quote, the source is read a second time only to save a quarter of the cost
COPY_MARKUP_PART: Final = 32  # a copy must be cheaper by this part of its cost: sharing saves the upload, and splits the rent
SPARSE_PART: Final = 4  # a new version copies its blocks out of stripes of which it uses less than a quarter

Copies = dict[SegmentID, dict[int, int]]  # stored block sizes, by segment and index row


@dataclass(frozen=True, slots=True)
class Choice:
    """The choice between sharing and copying for one reused segment."""

    share_cost: int  # of the stripes that are still needed, in base units
    copied: dict[int, int]  # stored block sizes, by index row

    @property
    def copied_bytes(self) -> int:
        return sum(self.copied.values()) + INDEX_ROW_BYTES * len(self.copied)


@dataclass(frozen=True, slots=True)
class Costs:
    """Cost functions and the quote, in base units."""

    share: Callable[[Segment, set[int]], int]  # the cost of reusing these stripes
    storing: Callable[[int], int]  # the maximum cost of this many bytes in new segments
    quote: int  # the most that the choice may cost, beside the manifest's sections
    naming: int = 0  # the part of the sections' cost that a put without any reuse would not have


def blocks_to_copy(reused: Iterable[tuple[Segment, set[int]]], new_bytes: int, costs: Costs) -> Copies:
    """Choose the blocks to copy. `reused`: segments with the index rows that the put needs. `new_bytes`: stored in any case."""
    keeping = dict[SegmentID, Choice]()
    cheapest = dict[SegmentID, Choice]()
    packed: dict[SegmentID, tuple[array[int], array[int]]] = {}  # rows and sizes, of which there may be millions
    for segment, rows in reused:
        share_cost = costs.share(segment, stripes_of(segment, rows))
        if share_cost or costs.naming:
            key = segment.segment_id
            sizes = _sizes(segment, rows)
            packed[key] = array("H", sizes), array("I", sizes.values())
            keeping[key] = Choice(share_cost, {})
            cheapest[key] = _cheapest(segment, rows, keeping[key], costs) if share_cost else keeping[key]

    def total(plan: dict[SegmentID, Choice]) -> int:
        stored_bytes = new_bytes + sum(each.copied_bytes for each in plan.values())
        return sum(each.share_cost for each in plan.values()) + (costs.storing(stored_bytes) if stored_bytes else 0)

    best, unchanged = min(keeping, cheapest, key=total), total(keeping)
    if total(best) > costs.quote:
        copying = {key: Choice(0, dict(zip(*each, strict=True))) for key, each in packed.items()}
        if total(copying) - costs.naming < total(best):
            best = copying
    if unchanged <= costs.quote and SAVING_PART_MIN * (unchanged - total(best)) < unchanged:
        return {}
    return {segment_id: each.copied for segment_id, each in best.items() if each.copied}


def added_cost(share_cost: int, *, is_backup: bool, is_renewed: bool) -> int:
    """What sharing a segment of the home's own counts for, against a copy.

    A copy does not end the payment for the original. A backup extends its earlier versions anyway. Under automatic renewal,
    sharing only pays in advance, so a copy is right only if it avoids prepaying mostly other data.
    """
    return 0 if is_backup else share_cost // SPARSE_PART if is_renewed else share_cost


def sparse_blocks(reused: Iterable[tuple[Segment, set[int]]], new_bytes: int, costs: Costs) -> Copies:
    """For a version that replaces another: the blocks that would keep mostly unused stripes alive once that one is removed.

    Sharing costs nothing while the older version is paid for, so this choice weighs bytes instead of prices.
    """
    weights = Costs(_stripe_bytes, lambda copied_bytes: SPARSE_PART * copied_bytes, 0)
    copies, held_bytes, freed_bytes, stored_bytes, share_cost = Copies(), new_bytes, 0, new_bytes, 0
    for segment, rows in reused:
        keeping = Choice(_stripe_bytes(segment, stripes_of(segment, rows)), {})
        best = _cheapest(segment, rows, keeping, weights)
        held_bytes += keeping.share_cost
        freed_bytes += keeping.share_cost - best.share_cost - best.copied_bytes
        stored_bytes += best.copied_bytes
        if shared := rows - best.copied.keys():
            share_cost += costs.share(segment, stripes_of(segment, shared))
        if best.copied:
            copies[segment.segment_id] = best.copied
    is_worth_it = SAVING_PART_MIN * freed_bytes >= held_bytes
    return copies if is_worth_it and share_cost + costs.storing(stored_bytes) <= costs.quote else {}


def _stripe_bytes(segment: Segment, stripes: set[int]) -> int:
    return sum(shape.k * shape.slot_bytes for at, shape in enumerate(segment.record.stripes) if at in stripes)


def _cheapest(segment: Segment, rows: set[int], keeping: Choice, costs: Costs) -> Choice:
    """Drop the stripes one by one, least used first, and return the cheapest stage."""
    assert segment.entries is not None
    layout, groups = Layout.of(segment.record), dict[frozenset[int], dict[int, int]]()
    for row, size in _sizes(segment, rows).items():
        groups.setdefault(frozenset(at.stripe for at in layout.locate_entry(segment.entries[row])), {})[row] = size
    used = Counter[int]()
    for stripes, sizes in groups.items():
        used.update(dict.fromkeys(stripes, sum(sizes.values())))
    best, best_cost, index, copied = keeping, keeping.share_cost, stripes_of(segment, set()), dict[int, int]()
    for stripe in sorted(used, key=lambda stripe: (stripe in index, used[stripe])):  # any block needs the index
        for stripes in [each for each in groups if stripe in each]:
            copied |= groups.pop(stripes)
        copy_cost = costs.storing(Choice(0, copied).copied_bytes)
        if (copy_cost := copy_cost + copy_cost // COPY_MARKUP_PART) >= best_cost:
            break
        share_cost = costs.share(segment, index.union(*groups)) if groups else 0
        if share_cost + copy_cost < best_cost:
            best, best_cost = Choice(share_cost, dict(copied)), share_cost + copy_cost
    return best


def _sizes(segment: Segment, rows: Iterable[int]) -> dict[int, int]:
    assert segment.entries is not None
    return {row: segment.entries[row].stored_bytes for row in rows}
