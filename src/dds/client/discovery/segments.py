"""A reader's view of a segment: its encoding record, the candidate holders of each index, and its entries by CID."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import lru_cache

from dds.erasure.layout import Layout
from dds.erasure.savings import rows_of
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError
from dds.primitives.ids import FragmentRoot, NodeID, SegmentID
from dds.primitives.units import KIB, RECORD_BYTES_MAX
from dds.protocol.read_ahead_plan import Rows
from dds.wire.rooms import Room
from dds.wire.segment import (
    ENCODING_TAG,
    ENCODING_VERSION,
    EncodingRecord,
    IndexEntry,
    decode_encoding,
    decode_index,
    segment_id_of,
)
from dds.wire.signed import open_signed

HOLDERS_PER_INDEX_MAX = 4
KEPT_RECORDS_MAX = 256  # an edit looks at each segment of its tree several times
KEPT_RECORD_BYTES_MAX = 8 * KIB


@dataclass(slots=True)
class Segment:
    segment_id: SegmentID
    record: EncodingRecord
    encoding: bytes  # the signed record, as received
    publisher: bytes  # the record's signer
    source: NodeID | None = None  # the node that sent the record
    search: asyncio.Task[bool] | None = None  # the search for more holders
    _holders: dict[int, list[NodeID]] = field(default_factory=dict)
    shunned: set[NodeID] = field(default_factory=set)
    entries: list[IndexEntry] | None = None
    room: Room | None = field(default=None, kw_only=True)  # the blocks derive from it, not from fragments (rooms.py)
    files_read: int = 0  # small files read one at a time (read/read_ahead.py)
    rows: Rows = field(default_factory=Rows, kw_only=True)
    by_cid: dict[CID, int] = field(default_factory=dict)
    inline: dict[FragmentRoot, tuple[NodeID, bytes]] = field(
        default_factory=dict
    )  # small fragments that came with the manifest

    def learn_holder(self, index: int, node: NodeID) -> bool:
        """Add a hint that `node` has fragment `index`, and return whether it is new. A wrong hint costs one request."""
        known = self._holders.setdefault(index, [])
        if node in known or len(known) >= HOLDERS_PER_INDEX_MAX or not 0 <= index < self.record.width:
            return False
        known.append(node)
        return True

    def learn_holders(self, holders: Iterable[NodeID]) -> None:
        for index, node in enumerate(holders):
            self.learn_holder(index, node)

    def holders_of(self, index: int) -> list[NodeID]:
        return [node for node in self._holders.get(index, []) if node not in self.shunned]

    def nodes(self) -> list[NodeID]:
        """Return every known holder, in index order."""
        return list(dict.fromkeys(node for index in sorted(self._holders) for node in self._holders[index]))

    def shun(self, node: NodeID) -> None:
        """Stop using a node for this segment, because it sent corrupt data or would not prove what it sent."""
        self.shunned.add(node)

    def accepts_index(self, raw: bytes | memoryview) -> bool:
        """Load the index if it matches the segment ID, and return whether it did."""
        try:
            if segment_id_of(bytes(raw)) != self.segment_id:
                return False
            entries = decode_index(bytes(raw))
        except FormatError:
            return False
        self.entries = entries
        self.by_cid = {entry.cid: at for at, entry in enumerate(entries)}
        return True

    def entry_of(self, cid: CID) -> IndexEntry | None:
        at = self.by_cid.get(cid)
        return None if at is None or self.entries is None else self.entries[at]


def open_segment(encoding: bytes, segment_id: SegmentID, network: str) -> Segment | None:
    """The segment that a signed encoding record describes, or None if it is not valid for `segment_id`."""
    try:
        return read_segment(encoding, segment_id, network)
    except FormatError:
        return None


def read_segment(encoding: bytes, segment_id: SegmentID, network: str) -> Segment | None:
    """Like `open_segment`, but raises for an invalid record. Returns None for another segment's record.

    Raises:
        FormatError, IntegrityError, UnsupportedVersion
    """
    record, signer = (_verified_once if len(encoding) <= KEPT_RECORD_BYTES_MAX else _verified)(bytes(encoding), network)
    return Segment(segment_id, record, encoding, signer) if record.segment_id == segment_id else None


def _verified(encoding: bytes, network: str) -> tuple[EncodingRecord, bytes]:
    envelope = open_signed(encoding, ENCODING_TAG, network, max_bytes=RECORD_BYTES_MAX, known=ENCODING_VERSION)
    return decode_encoding(envelope.payload), envelope.key


_verified_once = lru_cache(KEPT_RECORDS_MAX)(_verified)  # each post of a pack comes with the same record


def stripes_of(segment: Segment, entries: set[int]) -> set[int]:
    """Return the stripes that hold these entries and the segment's index."""
    assert segment.entries is not None
    firsts = sorted(row for row in entries if row - 1 not in entries)
    lasts = sorted(row for row in entries if row + 1 not in entries)
    return _stripes(segment.record, segment.entries.__getitem__, firsts, lasts)


def stripes_of_mask(record: EncodingRecord, entry_at: Callable[[int], IndexEntry], bits: int) -> set[int]:
    """The same for a bit mask of rows. It looks only at the ends of their runs."""
    return _stripes(record, entry_at, rows_of(bits & ~(bits << 1)), rows_of(bits & ~(bits >> 1)))


def _stripes(record: EncodingRecord, entry_at: Callable[[int], IndexEntry], firsts: list[int], lasts: list[int]) -> set[int]:
    layout = Layout.of(record)
    ranges = layout.locate(record.index_offset, record.data_bytes)
    for first, last in zip(firsts, lasts, strict=True):  # consecutive rows are contiguous
        end = entry_at(last)
        ranges += layout.locate(entry_at(first).offset, end.offset + end.stored_bytes)
    return {at.stripe for at in ranges}
