"""The packer: blocks in, encoded stripes out, then the index and the encoding record.

Stored blocks are concatenated in arrival order, and the index ends the data space. A stripe is encoded and returned as soon as
its data is complete, so the builder never holds more than one stripe's data. The caller decides which blocks go into a segment
and when to start the next; `fits` says whether a block still has room.
Source: docs/spec/segments.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dds.erasure.compression import StoredBlock, store_block
from dds.erasure.geometry import Geometry, full_stripe, last_stripe
from dds.erasure.stripes import EncodedStripe, Rereadable, cut_slots, encode_stripe
from dds.primitives.cid import CID, cid_of
from dds.primitives.errors import LimitError
from dds.primitives.hashing import Buffer, tagged_hash
from dds.primitives.ids import SegmentID
from dds.primitives.units import CHUNK_BYTES, SEGMENT_ENTRIES_MAX, STRIPES_PER_SEGMENT_MAX
from dds.wire.segment import (
    CODEC_PLAIN,
    INDEX_HEAD_BYTES,
    INDEX_ROW_BYTES,
    EncodingRecord,
    FragmentRecord,
    IndexEntry,
    StripeShape,
    encode_index,
    segment_id_of,
)

MARK_BYTES: Final = 32  # the extra block that distinguishes two segments with the same blocks
LIMIT_BYTES_MIN: Final = CHUNK_BYTES + MARK_BYTES + INDEX_HEAD_BYTES + 2 * INDEX_ROW_BYTES  # any segment takes a whole chunk
MARKS_TRIED_MAX: Final = 64  # segments with the same blocks that `ends_with_mark` considers


@dataclass(frozen=True, slots=True)
class ClosedSegment:
    """The result of `close`: the last stripes, and the segment's metadata."""

    stripes: list[EncodedStripe]
    record: EncodingRecord
    index: bytes
    entries: list[IndexEntry]


class SegmentBuilder:
    """Builds one segment. Not thread-safe."""

    def __init__(self, k: int, m: int, class_name: str, *, stripes_max: int = STRIPES_PER_SEGMENT_MAX) -> None:
        assert 1 <= stripes_max <= STRIPES_PER_SEGMENT_MAX
        self.geometry = Geometry(k, m)
        self.class_name = class_name
        self._limit_bytes = max(stripes_max * self.geometry.stripe_bytes, LIMIT_BYTES_MIN)
        self._entries: list[IndexEntry] = []
        self._offset = 0  # of the next block in the data space
        self._pending: list[Buffer] = []  # pieces of the incomplete stripe
        self._pending_bytes = 0
        self._shapes: list[StripeShape] = []
        self._records: list[tuple[FragmentRecord, ...]] = []
        self._rereadable: list[Rereadable] = []  # with offsets in the data space
        self._closed = False
        self._end: _End | None = None  # where the index of a closed segment begins

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def stored_bytes(self) -> int:
        """Stored bytes of the blocks added so far."""
        return self._offset

    def fits(self, stored_bytes: int, *, and_mark: bool = False) -> bool:
        """Whether a block of `stored_bytes` fits, including the index, and with `and_mark` a mark after it."""
        rows = len(self._entries) + 1 + and_mark
        after = self._offset + stored_bytes + and_mark * MARK_BYTES + INDEX_HEAD_BYTES + rows * INDEX_ROW_BYTES
        return rows <= SEGMENT_ENTRIES_MAX and after <= self._limit_bytes

    def add(self, cid: CID, block: Buffer) -> list[EncodedStripe]:
        """Compress and append a block; see `add_stored`."""
        return self.add_stored(store_block(cid, block))

    def add_stored(self, block: StoredBlock, reread: Callable[[], bytes] | None = None) -> list[EncodedStripe]:
        """Append a block, and return the stripes that it completes, usually none.

        The bytes are referenced, not copied, until their stripe is complete: do not change them. `reread` reads the raw block
        again; the block's stripes list it unless it is stored compressed.

        Raises:
            LimitError: the segment is full. Nothing has changed: close it and add the block to the next.
        """
        assert not self._closed
        size = len(block.stored)
        if not self.fits(size):
            raise LimitError(f"the segment is full: {len(self)} blocks, {self._offset} bytes")
        self._entries.append(IndexEntry(block.cid, self._offset, size, block.raw_bytes, block.codec))
        if reread is not None and block.codec == CODEC_PLAIN:
            self._rereadable.append(Rereadable(self._offset, size, reread))
        self._offset += size
        return self._append(block.stored)

    def close(self) -> ClosedSegment:
        """Append the index, encode the remainder and finish the segment."""
        assert self._entries
        assert not self._closed
        self._closed = True
        self._end = _End(list(self._pending), self._pending_bytes, len(self._shapes))
        return self._seal(self._entries)

    def close_beside(self, other: SegmentID) -> ClosedSegment:
        """Close the segment again with a mark at its end, so that it differs from `other`, which has the same blocks.

        This replaces the last stripes that `close` returned; earlier stripes stay valid.
        """
        assert self._end is not None
        end, mark = self._end, _mark_beside(other)
        self._pending, self._pending_bytes = list(end.pending), end.pending_bytes
        del self._shapes[end.stripes :], self._records[end.stripes :]
        entries = [*self._entries, IndexEntry(cid_of(mark), self._offset, MARK_BYTES, MARK_BYTES, CODEC_PLAIN)]
        return self._seal(entries, mark)

    def _seal(self, entries: list[IndexEntry], mark: bytes = b"") -> ClosedSegment:
        index = encode_index(entries)
        stripes = self._append(mark + index)
        if self._pending_bytes:
            stripes.append(self._encode(last_stripe(self.geometry, self._pending_bytes), self._pending))
            self._pending = []
        record = EncodingRecord(
            segment_id_of(index),
            self.class_name,
            self._offset + len(mark),
            len(index),
            tuple(self._shapes),
            tuple(self._records),
        )
        return ClosedSegment(stripes, record, index, entries)

    def _append(self, piece: Buffer) -> list[EncodedStripe]:
        full = full_stripe(self.geometry)
        stripes: list[EncodedStripe] = []
        while self._pending_bytes + len(piece) >= full.data_bytes:
            taken = full.data_bytes - self._pending_bytes
            head, piece = _split(piece, taken)
            slots = cut_slots(full, [*self._pending, head])
            self._pending, self._pending_bytes = [], 0  # free the copied pieces before computing parity
            stripes.append(self._encode(full, slots))
        if len(piece):
            self._pending.append(piece)
            self._pending_bytes += len(piece)
        return stripes

    def _encode(self, shape: StripeShape, pieces: Sequence[Buffer]) -> EncodedStripe:
        stripe = encode_stripe(shape, pieces, number=len(self._shapes))
        self._shapes.append(shape)
        self._records.append(stripe.records)
        start = stripe.number * self.geometry.stripe_bytes
        within = [each for each in self._rereadable if -each.size_bytes < each.offset - start < shape.data_bytes]
        return replace(stripe, rereadable=tuple(each._replace(offset=each.offset - start) for each in within))


@dataclass(frozen=True, slots=True)
class _End:
    """The builder's state after the last block."""

    pending: list[Buffer]
    pending_bytes: int
    stripes: int


def _split(piece: Buffer, at: int) -> tuple[Buffer, Buffer]:
    if at == len(piece):
        return piece, b""
    view = memoryview(piece)
    return view[:at], view[at:]


def ends_with_mark(entries: Sequence[IndexEntry]) -> bool:
    """Whether the last entry is a mark of `close_beside`, and not a block that happens to have its size."""
    *blocks, last = entries
    if not blocks or last.raw_bytes != MARK_BYTES:
        return False
    twin = blocks
    for _ in range(MARKS_TRIED_MAX):
        if (cid := cid_of(_mark_beside(segment_id_of(encode_index(twin))))) == last.cid:
            return True
        twin = [*blocks, IndexEntry(cid, last.offset, MARK_BYTES, MARK_BYTES, CODEC_PLAIN)]
    return False


def _mark_beside(other: SegmentID) -> bytes:
    return tagged_hash(b"dds/segment-mark/v1", other)
