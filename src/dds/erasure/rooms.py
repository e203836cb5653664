"""The segment of a new room: the stripes that its anchor's filler would have, and a blank record. Nothing is encoded.

Source: docs/spec/rooms.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from dds.erasure.geometry import Geometry, stripe_shapes
from dds.erasure.segment_builder import ClosedSegment
from dds.wire.rooms import blank_records
from dds.wire.segment import EncodingRecord, IndexEntry, encode_index, segment_id_of


def blank_segment(key: bytes, entries: Sequence[IndexEntry], class_name: str, geometry: Geometry) -> ClosedSegment:
    """Build the segment from the `entries` of this key's anchor."""
    index, index_offset = encode_index(list(entries)), sum(entry.stored_bytes for entry in entries)
    shapes = tuple(stripe_shapes(geometry, index_offset + len(index)))
    record = EncodingRecord(segment_id_of(index), class_name, index_offset, len(index), shapes, blank_records(key, shapes))
    return ClosedSegment([], record, index, list(entries))
