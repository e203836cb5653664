"""Who else holds the segments that a node holds, as the ledger said when it was asked last: small enough for millions of them.

A node is told once an epoch which nodes are gone, not which segments that harms. So it remembers the holders of each of its own
segments, by the ledger's node numbers, and finds here what it has to look at. Memory: 35 bytes a segment and 4 for each holder,
about 100 MB for a million segments of 16 fragments.

Decides nothing. Does not decide when the ledger is asked: rows are replaced a range of segments at a time, in whatever order.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from dds.ledger import rent
from dds.ledger.records import Holding, Segment
from dds.ledger.turns import losers
from dds.primitives.ids import ID_BYTES, SegmentID

NOBODY: Final = 0xFFFF_FFFF  # in the place of a holder
PREFIX_BITS: Final = 12  # of a segment's id: so many buckets, of 250 segments each where there are a million
_HEAD_BYTES: Final = ID_BYTES + 3


class Row(NamedTuple):
    """Any `k` of the holders give the segment back. `holders`: node numbers, by index; NOBODY where none is paid for it."""

    segment_id: SegmentID
    k: int
    holders: tuple[int, ...]
    losers: tuple[int, ...] = ()  # lost an index or hand one over: the ledger pays no node of their operators for a repair

    @property
    def named(self) -> set[int]:
        return {*self.holders, *self.losers} - {NOBODY}


def row_of(segment_id: SegmentID, entry: Segment | None) -> Row | None:
    """None where nobody pays for the segment, so that nobody repairs it. Indices that nobody needs any more are left out."""
    if entry is None or not entry.sponsors:
        return None
    holders = tuple(
        each.node if each.state in (Holding.ACTIVE, Holding.DRAINING) else NOBODY
        for index, each in enumerate(entry.assignments)
        if rent.stripes_bytes(entry.stripes, index, entry.released) > 0
    )
    return Row(segment_id, max(run.k for run in entry.stripes), holders, tuple(sorted(losers(entry)))) if holders else None


class Neighbours:
    """The rows of one node's segments. One thread may replace rows while others read."""

    def __init__(self) -> None:
        self._buckets: dict[int, bytes] = {}  # by the first bits of the id: rows, one behind the other, ascending
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def replace(self, after: bytes, last: bytes, rows: Mapping[SegmentID, Row]) -> dict[SegmentID, set[int]]:
        """From now on just these `rows` are there of all segments with after < id <= last. Of those that got other holders
        since they were here last: who these are.

        `after` may be empty: from the first one on.
        """
        changed, given = dict[SegmentID, set[int]](), sorted(rows.values())
        there = {bucket for bucket in self._buckets if _bucket_of(after) <= bucket <= _bucket_of(last)}
        for bucket in there.union(_bucket_of(row.segment_id) for row in given):
            old = list(_unpack(self._buckets.get(bucket, b"")))
            first, end = (bisect_right(old, key, key=lambda row: row.segment_id) for key in (after, last))
            begin = bisect_left(given, bucket, key=lambda row: _bucket_of(row.segment_id))
            new = given[begin : bisect_right(given, bucket, key=lambda row: _bucket_of(row.segment_id))]
            before = {row.segment_id: row.holders for row in old[first:end]}
            came = {row.segment_id: set(row.holders) - {*before.get(row.segment_id, row.holders), NOBODY} for row in new}
            changed |= {segment_id: numbers for segment_id, numbers in came.items() if numbers}
            self._count += len(new) - (end - first)
            packed = b"".join(map(_pack, (*old[:first], *new, *old[end:])))
            if packed:
                self._buckets[bucket] = packed
            else:
                self._buckets.pop(bucket, None)
        return changed

    def get(self, segment_id: SegmentID) -> Row | None:
        return next(
            (row for row in _unpack(self._buckets.get(_bucket_of(segment_id), b"")) if row.segment_id == segment_id), None
        )

    def rows(self) -> Iterator[Row]:
        """Ascending. What is replaced meanwhile may be seen as it was."""
        for bucket in sorted(self._buckets):
            yield from _unpack(self._buckets.get(bucket, b""))

    def among(self, numbers: Collection[int]) -> set[int]:
        """Which of these nodes hold something beside this one."""
        wanted, found = set(numbers), set[int]()
        for row in self.rows() if wanted else ():
            found |= wanted.intersection(row.holders)
        return found

    def lacking(self, lost: Collection[int]) -> Iterator[Row]:
        """Rows in which one of the `lost` nodes stands, or nobody."""
        harmful = {*lost, NOBODY}
        return (row for row in self.rows() if not harmful.isdisjoint(row.holders))


def _bucket_of(segment_id: bytes) -> int:
    return int.from_bytes(segment_id[:2].ljust(2, b"\0"), "big") >> (16 - PREFIX_BITS)


def _pack(row: Row) -> bytes:
    numbers = (*row.holders, *row.losers)
    return struct.pack(f">{ID_BYTES}sBBB{len(numbers)}I", row.segment_id, row.k, len(row.holders), len(row.losers), *numbers)


def _unpack(packed: bytes) -> Iterator[Row]:
    at = 0
    while at < len(packed):
        k, width, lost = packed[at + ID_BYTES : at + _HEAD_BYTES]
        numbers = struct.unpack_from(f">{width + lost}I", packed, at + _HEAD_BYTES)
        yield Row(SegmentID(packed[at : at + ID_BYTES]), k, numbers[:width], numbers[width:])
        at += _HEAD_BYTES + 4 * len(numbers)
