"""The other holders of a node's segments, as last read from the ledger, stored compactly enough for millions of segments.

A node learns once an epoch which nodes are gone, not which segments that harms. So it remembers the holders of each of its own
segments by the ledger's node numbers: 35 bytes a segment and 4 for each holder, about 100 MB for a million segments of 16
fragments. Rows are packed in buckets, which a node keeps on disk (storage/node_state/holder_files.py) and reads one at a time.

Decides nothing. Rows are replaced a range of segments at a time, in any order.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple, Protocol

from dds.ledger.danger import needed_shape
from dds.ledger.records import Holding, Segment
from dds.ledger.turns import losers
from dds.primitives.ids import ID_BYTES, SegmentID

NOBODY: Final = 0xFFFF_FFFF  # in the place of a holder
PREFIX_BITS: Final = 12  # of a segment's id: so many buckets, of 250 segments each where there are a million
_HOLDING: Final = frozenset((Holding.ACTIVE, Holding.DRAINING))
_HEAD: Final = struct.Struct(f">{ID_BYTES}sBBB")  # id, k, how many holders and losers follow
_HEAD_BYTES: Final = _HEAD.size


class Row(NamedTuple):
    """Any `k` of the holders give the segment back. `holders`: node numbers, by index; NOBODY where none is paid for it."""

    segment_id: SegmentID
    k: int
    holders: tuple[int, ...]
    losers: tuple[int, ...] = ()  # lost an index or hand one over: the ledger pays no node of their operators for a repair
    is_room: bool = False  # not stored: a worker reads the entry again before it repairs

    @property
    def named(self) -> set[int]:
        return {*self.holders, *self.losers} - {NOBODY}


def row_of(segment_id: SegmentID, entry: Segment | None) -> Row | None:
    """None where nobody pays for the segment, so that nobody repairs it. Indices that nobody needs any more are left out."""
    if entry is None or not entry.sponsors:
        return None
    k, width = needed_shape(entry)
    holders = tuple([each.node if each.state in _HOLDING else NOBODY for each in entry.assignments[:width]])
    return Row(segment_id, k, holders, tuple(sorted(losers(entry))), entry.room is not None) if holders else None


class Buckets(Protocol):
    """Packed rows, ascending, by the first bits of their ids. A dict is one."""

    def __iter__(self) -> Iterator[int]: ...

    def get(self, number: int, default: bytes, /) -> bytes: ...

    def __setitem__(self, number: int, packed: bytes, /) -> None: ...


def just_before(segment_id: SegmentID) -> bytes:
    """The `after` of a range that begins with this segment."""
    number = int.from_bytes(segment_id, "big")
    return (number - 1).to_bytes(ID_BYTES, "big") if number else b""


class Neighbours:
    """The rows of one node's segments. One thread may replace rows while others read."""

    def __init__(self, buckets: Buckets | None = None) -> None:
        self._buckets: Buckets = dict[int, bytes]() if buckets is None else buckets

    def __len__(self) -> int:
        """Reads all buckets."""
        return sum(1 for _ in self.rows())

    def replace(self, after: bytes, last: bytes, rows: Mapping[SegmentID, Row]) -> dict[SegmentID, set[int]]:
        """Make `rows` the only ones with after < id <= last; `after` may be empty. Returns the new holders of segments that
        were here before. A bucket that does not change is not written."""
        changed, given = dict[SegmentID, set[int]](), dict[int, list[Row]]()
        for row in sorted(rows.values()):
            given.setdefault(_bucket_of(row.segment_id), []).append(row)
        lowest, highest = _bucket_of(after), _bucket_of(last)
        for bucket in {each for each in list(self._buckets) if lowest <= each <= highest}.union(given):
            old, new = self._buckets.get(bucket, b""), given.get(bucket, [])
            begin = _seek(old, 0, after)
            end, packed = _seek(old, begin, last), b"".join(map(_pack, new))
            if packed != old[begin:end]:
                before = {row.segment_id: row.holders for row in _unpack(old[begin:end])}
                came = {row.segment_id: set(row.holders) - {*before.get(row.segment_id, row.holders), NOBODY} for row in new}
                changed |= {segment_id: numbers for segment_id, numbers in came.items() if numbers}
                self._buckets[bucket] = old[:begin] + packed + old[end:]
        return changed

    def get(self, segment_id: SegmentID) -> Row | None:
        packed = self._buckets.get(_bucket_of(segment_id), b"")
        found = next(_unpack(packed, _seek(packed, 0, just_before(segment_id))), None)
        return found if found is not None and found.segment_id == segment_id else None

    def rows(self) -> Iterator[Row]:
        """Ascending. What is replaced meanwhile may be seen as it was."""
        for bucket in sorted(self._buckets):
            yield from _unpack(self._buckets.get(bucket, b""))

    def nodes(self) -> set[int]:
        """All that any row names."""
        found = set[int]()
        for row in self.rows():
            found.update(row.holders, row.losers)
        return found - {NOBODY}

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


def _seek(packed: bytes, at: int, after: bytes) -> int:
    """The offset of the first row from `at` on whose id is greater than `after`."""
    while at < len(packed) and packed[at : at + ID_BYTES] <= after:
        at += _HEAD_BYTES + 4 * (packed[at + ID_BYTES + 1] + packed[at + ID_BYTES + 2])
    return at


def _unpack(packed: bytes, at: int = 0) -> Iterator[Row]:
    while at < len(packed):
        segment_id, k, width, lost = _HEAD.unpack_from(packed, at)
        numbers = struct.unpack_from(f">{width + lost}I", packed, at + _HEAD_BYTES)
        yield Row(segment_id, k, numbers[:width], numbers[width:])
        at += _HEAD_BYTES + 4 * len(numbers)
