"""Orders a segment's holders as repairers, so that they do not all repair it at once.

Anyone can compute the order, and nobody can choose it. The caller supplies the holders and the start time.
Source: docs/spec/repair.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, SegmentID

TURN_TAG: Final = b"dds/healing-turn/v1"


def order_of_turn(segment_id: SegmentID, draw: int, holders: Sequence[NodeID]) -> list[NodeID]:
    """The order in which holders take turns to repair a segment for the `draw`-th time."""
    return sorted(holders, key=lambda node: tagged_hash(TURN_TAG, segment_id, draw.to_bytes(8, "big"), node))


def whose_turn(segment_id: SegmentID, draw: int, holders: Sequence[NodeID], passed: int, each: int) -> NodeID | None:
    """The scheduled repairer `passed` time units after a repair became due, with turns of `each` units; None if no holders."""
    order = order_of_turn(segment_id, draw, holders)
    return order[passed // max(1, each) % len(order)] if order else None
