"""What a node remembers of its neighbours is what it was told last, in whatever order it was told."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from dds.primitives.ids import SegmentID
from dds.protocol.neighbours import NOBODY, Neighbours, Row

IDS = [SegmentID(bytes([first, second]) + bytes(30)) for first in (0, 1, 254, 255) for second in (0, 15, 16, 255)]
ROWS = st.builds(
    Row,
    st.sampled_from(IDS),
    st.integers(1, 64),
    st.lists(st.sampled_from([0, 1, 2, 3, 70_000, NOBODY]), min_size=1, max_size=80).map(tuple),
    st.lists(st.sampled_from([0, 4, 70_000]), max_size=3).map(tuple),
    st.just(False),  # is_room is not stored
)
BOUNDS = st.tuples(st.sampled_from([b"", *IDS]), st.sampled_from([*IDS, b"\xff" * 32])).filter(lambda pair: pair[0] < pair[1])


@given(st.lists(st.tuples(BOUNDS, st.lists(ROWS, max_size=8)), max_size=12), st.sets(st.sampled_from([0, 1, 2, 70_000])))
def test_rows_are_those_that_were_told_last(steps, lost):
    neighbours, known = Neighbours(), {}
    for (after, last), rows in steps:
        told = {row.segment_id: row for row in rows if after < row.segment_id <= last}
        came = neighbours.replace(after, last, told)
        for segment, row in told.items():
            new = set(row.holders) - {*known[segment].holders, NOBODY} if segment in known else set()
            assert came.get(segment, set()) == new
        known = {segment: row for segment, row in known.items() if not after < segment <= last} | told
        assert came.keys() <= told.keys() and len(neighbours) == len(known)
    assert list(neighbours.rows()) == [known[segment] for segment in sorted(known)]
    assert all(neighbours.get(segment) == known.get(segment) for segment in IDS)
    assert neighbours.among(lost) == {number for row in known.values() for number in row.holders} & lost
    assert neighbours.nodes() == {number for row in known.values() for number in row.named}
    harmed = {segment for segment, row in known.items() if {*lost, NOBODY} & set(row.holders)}
    assert {row.segment_id for row in neighbours.lacking(lost)} == harmed
