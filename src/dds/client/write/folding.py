"""Decides which small remains of earlier versions a new version stores again, so that it does not need a segment of each.

A reader pays three requests for a segment, however little it needs from it. Pieces are merged smallest first, as in a
size-tiered log, so a byte is copied only a few times. Pure. Source: docs/spec/deduplication.md, "Many versions".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.client.discovery.segments import Segment
from dds.primitives.cid import DAG_PB, codec_of
from dds.primitives.ids import SegmentID
from dds.protocol.compaction import BACKUP_THRESHOLDS, SEGMENT_OVERHEAD_BYTES

PIECES_MAX: Final = 5  # that a version uses without folding any
BACKUP_PIECES_MAX: Final = 2 * BACKUP_THRESHOLDS.small_segments_max  # compaction comes first: it leaves no second copy
FOLDED_MIN: Final = 4  # fewer are not worth their rent
FOLDED_BYTES_MAX: Final = SEGMENT_OVERHEAD_BYTES  # in one put


def ends_earlier_version(segment: Segment, rows: set[int]) -> bool:
    """Whether its last block is a node that the put does not need. The segments of an interrupted put are never sent again."""
    assert segment.entries is not None
    return len(segment.entries) - 1 not in rows and codec_of(segment.entries[-1].cid) == DAG_PB


def segments_to_fold(needed_bytes: Mapping[SegmentID, int], pieces_max: int = PIECES_MAX) -> list[SegmentID]:
    """`needed_bytes`: what the put uses of each segment that ends an earlier version."""
    pieces = sorted((size, segment) for segment, size in needed_bytes.items() if size < FOLDED_BYTES_MAX)
    folded: list[SegmentID] = []
    total_bytes = 0
    for size, segment in pieces[:-1] if len(pieces) > pieces_max else ():
        if total_bytes + size > FOLDED_BYTES_MAX or (len(folded) >= FOLDED_MIN and size > total_bytes):
            break
        folded.append(segment)
        total_bytes += size
    return folded if len(folded) >= FOLDED_MIN else []
