"""Maps ranges of a data space to ranges of slots, and reassembles the results.

Pure arithmetic over an encoding record's stripes.
Source: docs/spec/segments.md, "Data space".
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import NamedTuple

from dds.primitives.errors import FormatError
from dds.primitives.hashing import Buffer
from dds.wire.segment import EncodingRecord, IndexEntry, StripeShape


class SlotRange(NamedTuple):
    """Bytes [lo, hi) of one data slot. If that slot's holder fails, the same range of any k fragments decodes it."""

    stripe: int
    slot: int
    lo: int
    hi: int


class Layout:
    """The data space of one segment, for readers."""

    def __init__(self, shapes: Sequence[StripeShape]) -> None:
        self._shapes = tuple(shapes)
        self._starts = [0, *accumulate(shape.data_bytes for shape in shapes)]

    @classmethod
    def of(cls, record: EncodingRecord) -> Layout:
        return cls(record.stripes)

    @property
    def data_bytes(self) -> int:
        return self._starts[-1]

    def stripe_range(self, stripe: int) -> tuple[int, int]:
        """The part of the data space that lies in one stripe."""
        return self._starts[stripe], self._starts[stripe + 1]

    def locate(self, lo: int, hi: int) -> list[SlotRange]:
        """The slot ranges that concatenate to [lo, hi) of the data space.

        Raises:
            FormatError: the range, which comes from an index or manifest, is outside the data space.
        """
        if not 0 <= lo <= hi <= self.data_bytes:
            raise FormatError(f"bytes {lo}..{hi} are outside the data space of {self.data_bytes} bytes")
        ranges: list[SlotRange] = []
        stripe = bisect_right(self._starts, lo) - 1
        while lo < hi:
            start, end = self.stripe_range(stripe)
            slot_bytes = self._shapes[stripe].slot_bytes
            slot, at = divmod(lo - start, slot_bytes)
            taken = min(hi - lo, slot_bytes - at, end - lo)
            ranges.append(SlotRange(stripe, slot, at, at + taken))
            lo += taken
            if lo == end:
                stripe += 1
        return ranges

    def locate_entry(self, entry: IndexEntry) -> list[SlotRange]:
        """The slot ranges of a block's stored bytes; just one for a 1 MiB chunk of a full, incompressible stripe."""
        return self.locate(entry.offset, entry.offset + entry.stored_bytes)


def verbatim_indices(shape: StripeShape, slot: int) -> range:
    """The fragments that hold the slot's bytes unencoded: the slot's own, or all copies if k = 1."""
    return range(shape.k + shape.m) if shape.k == 1 else range(slot, slot + 1)


def assemble(ranges: Sequence[SlotRange], parts: Iterable[Buffer]) -> bytes:
    """Join the parts fetched for the ranges from `locate`, given in the same order.

    Raises:
        FormatError: a part's length differs from its range's.
    """
    parts = list(parts)
    if [len(part) for part in parts] != [at.hi - at.lo for at in ranges]:
        raise FormatError("the lengths of the parts do not match their slot ranges")
    return b"".join(parts)
