"""The decisions of compaction."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dds.erasure.geometry import STANDARD
from dds.ledger.params import Params
from dds.primitives.ids import SegmentID
from dds.primitives.units import GIB, KIB, MIB, SEGMENT_ENTRIES_MAX
from dds.protocol.compaction import SMALL_SEGMENTS_MAX, Candidate, Terms, moved_body, plan_repacks
from dds.wire.manifest import Body, Run, SegmentRow

PRICE, TERM = Params().price_start, 720
TERMS = Terms(Params(), STANDARD, PRICE, TERM, renews=True)


def name(number: int) -> SegmentID:
    return SegmentID(number.to_bytes(32, "big"))


def segment(number: int, live: int, dead: int = 0, *, blocks: int = 1, left: int = TERM) -> Candidate:
    return Candidate(name(number), live, blocks, TERMS.fragment_bytes(live + dead), PRICE, left)


def planned(*candidates: Candidate, terms: Terms = TERMS, bytes_max: int = GIB) -> list[set[int]]:
    repacks = plan_repacks(candidates, terms, bytes_max)
    return [{int.from_bytes(each.segment_id, "big") for each in repack.sources} for repack in repacks]


@pytest.mark.parametrize("dead", [0, 20 * KIB, 300 * KIB])
def test_a_site_of_1500_versions_stays_cheap_and_in_few_segments_and_is_seldom_copied(dead: int) -> None:
    segments: list[Candidate] = []
    added, copied = 64 * KIB, 0
    for version in range(1, 1501):
        segments.append(segment(version, added, dead, blocks=3))
        for at, repack in enumerate(plan_repacks(segments, TERMS, 64 * MIB), 1):
            blocks = sum(each.live_blocks for each in repack.sources)
            segments = [each for each in segments if each not in repack.sources]
            segments.append(segment(at << 32 | version, repack.live_bytes, blocks=blocks))
            copied += repack.live_bytes
        assert sum(each.paid_bytes for each in segments) <= 1.5 * TERMS.fragment_bytes(version * added)
        assert len(segments) <= SMALL_SEGMENTS_MAX + version * added // (8 * MIB)
    assert copied <= 8 * 1500 * added


def test_a_little_waste_is_left_and_much_is_repacked_without_touching_the_rest() -> None:
    assert not planned(segment(1, 80 * MIB, 20 * MIB))
    assert planned(segment(1, 20 * MIB, 80 * MIB), segment(2, 90 * MIB, 5 * MIB)) == [{1}]


def test_nothing_is_repacked_at_a_loss() -> None:
    half = segment(1, 50 * MIB, 50 * MIB)
    assert planned(half)
    assert not planned(half, terms=replace(TERMS, price=2 * PRICE)), "it was paid for at half of today's price"
    assert not planned(replace(half, epochs_left=TERM // 2 - 1)), "its term is nearly over"
    assert planned(replace(half, epochs_left=TERM // 2), terms=replace(TERMS, renews=False)), "the copy buys only the rest"


def test_what_is_paid_for_years_is_not_mixed_with_the_rest_and_keeps_its_end() -> None:
    repacks = plan_repacks([segment(1, MIB, 9 * MIB, left=60 * TERM), segment(2, MIB, 9 * MIB, left=TERM - 9)], TERMS, GIB)
    assert [(len(each.sources), each.epochs) for each in repacks] == [(1, 60 * TERM), (1, TERM - 9)]


def test_a_repack_fits_one_segment_and_the_limit() -> None:
    blocks = SEGMENT_ENTRIES_MAX // 2
    assert planned(segment(1, MIB, MIB, blocks=blocks), segment(2, MIB, MIB, blocks=blocks)) == [{1}, {2}]
    assert planned(segment(1, 400 * MIB, 240 * MIB), segment(2, 400 * MIB, 240 * MIB)) == [{1}, {2}]
    assert planned(segment(1, 100 * MIB, 500 * MIB), segment(2, MIB, MIB), bytes_max=64 * MIB) == [{2}]


def test_runs_follow_their_blocks_and_are_split_and_joined() -> None:
    a, b, kept, new = (SegmentRow(name(number), ()) for number in range(4))
    first, second = Body((a, kept), (Run(0, 5, 2, 0), Run(1, 7, 3, 30))), Body((b, a), (Run(0, 0, 1, 60), Run(1, 9, 1, 70)))
    moved = {a.segment_id: {5: (3, 10), 6: (0, 20), 9: (2, 5)}, b.segment_id: {0: (1, 10)}}
    runs = Run(0, 3, 1, 0), Run(0, 0, 1, 10), Run(1, 7, 3, 30), Run(0, 1, 2, 60)
    assert moved_body([first, second], moved, new) == Body((new, kept), runs)


def test_a_purged_segment_is_repacked_at_a_loss_and_late_in_its_term_but_not_after_it() -> None:
    purged = [replace(segment(1, 80 * MIB, KIB, left=left), is_purged=True) for left in (TERM, 1, 0)]
    assert [planned(each, segment(2, 80 * MIB, KIB)) for each in purged] == [[{1}], [{1}], []]
    assert not planned(purged[0], bytes_max=MIB)
