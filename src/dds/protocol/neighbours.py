"""The other holders of a node's segments, as last read from the ledger, stored compactly enough for millions of segments.

Each epoch a node learns which nodes are gone, but not which segments they held. So it records the holders of its own segments
by ledger node number: 35 bytes per segment and 4 per holder, about 100 MB for a million segments of 16 fragments. Rows are
packed in buckets, which a node keeps on disk (storage/node_state/holder_files.py) and reads one at a time.

Rows are replaced one range of segments at a time, in any order.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple, Protocol

from dds.ledger.danger import needed_shape
from dds.ledger.records import Holding, Segment
from dds.ledger.turns import losers
from dds.primitives.ids import ID_BYTES, SegmentID

NOBODY: Final = 0xFFFF_FFFF  # marks an index without a holder
PREFIX_BITS: Final = 12  # of a segment's id select its bucket: 250 segments per bucket for a million
_HOLDING: Final = frozenset((Holding.ACTIVE, Holding.DRAINING))
_HEAD: Final = struct.Struct(f">{ID_BYTES}sBBB")  # id, k, number of holders, number of failed holders
_HEAD_BYTES: Final = _HEAD.size


class Row(NamedTuple):
    """A segment's holders, any `k` of which can rebuild it: node numbers by index, NOBODY where no holder is paid."""

    segment_id: SegmentID
    k: int
    holders: tuple[int, ...]
    losers: tuple[int, ...] = ()  # lost or are handing over an index; their operators are not paid for the repair
    is_room: bool = False  # not stored: a worker reads the entry again before it repairs

    @property
    def named(self) -> set[int]:
        return {*self.holders, *self.losers} - {NOBODY}


def row_of(segment_id: SegmentID, entry: Segment | None) -> Row | None:
    """None for an unpaid segment, which nobody repairs. Indices that are no longer needed are omitted."""
    if entry is None or not entry.sponsors:
        return None
    k, width = needed_shape(entry)
    holders = tuple([each.node if each.state in _HOLDING else NOBODY for each in entry.assignments[:width]])
    return Row(segment_id, k, holders, tuple(sorted(losers(entry))), entry.room is not None) if holders else None


class Buckets(Protocol):
    """A mapping from id prefixes to packed rows in ascending order. A dict satisfies it."""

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
        """Replace all rows with after < id <= last by `rows`; `after` may be empty.

        Returns the new holders of segments that were already known. An unchanged bucket is not written.
        """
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
        """Yield all rows in ascending order. Concurrent replacements may be missed."""
        for bucket in sorted(self._buckets):
            yield from _unpack(self._buckets.get(bucket, b""))

    def nodes(self) -> set[int]:
        """Every node that a row names."""
        found = set[int]()
        for row in self.rows():
            found.update(row.holders, row.losers)
        return found - {NOBODY}

    def among(self, numbers: Collection[int]) -> set[int]:
        """Those of these nodes that share a segment with this node."""
        wanted, found = set(numbers), set[int]()
        for row in self.rows() if wanted else ():
            found |= wanted.intersection(row.holders)
        return found

    def lacking(self, lost: Collection[int]) -> Iterator[Row]:
        """The rows that have a `lost` holder or an empty index."""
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
