"""Runs for repeated blocks."""

from bisect import bisect_right

from hypothesis import given
from hypothesis import strategies as st

from dds.client.write.repeats import PlacedRun, Repeats
from dds.content.block import Block
from dds.primitives.cid import cid_of


@given(st.lists(st.integers(1, 12), max_size=40), st.integers(1, 4), st.sampled_from([0, 3, 100]))
def test_every_position_leads_to_its_segment_and_the_same_entries_are_listed(sizes, per_segment, added_max):
    repeats = Repeats()
    runs = []
    places = {}
    segment_at = {}
    position = 0
    for size in (*sizes, 99):
        block = Block(cid_of(bytes(size)), bytes(size))
        if is_repeat := size in places:
            repeats.repeated(block, position)
        else:
            repeats.distinct(block)
            segment, entry = places[size] = divmod(len(places), per_segment)
            runs += [] if entry else [PlacedRun(segment, 0, 0, position)]
            runs[-1].count += 1
        position += size
        if added_max == 100 or not is_repeat:
            segment_at[position - 1] = places[size][0]
    merged = repeats.add_to(runs, lambda merged: len(merged) <= len(runs) + added_max)
    positions = [run.position for run in merged]
    assert positions == sorted(set(positions)) and len(merged) <= len(runs) + added_max
    assert {at: merged[bisect_right(positions, at) - 1].segment for at in segment_at} == segment_at
    assert {(run.segment, run.first + at) for run in merged for at in range(run.count)} == set(places.values())
    assert len(runs) > 1 or merged == runs
