"""The nodes that are assigned an index of a segment but have not confirmed it yet. Used by uploaders and by those nodes.

Reads one ledger entry. An index can have both a holder and a pending node.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from dds.ledger.records import Assignment, Holding, Segment


def awaited(segment: Segment) -> dict[int, Assignment]:
    """The assignments whose receipts are awaited, in ascending order of index."""
    pending = {index: each for index, each in enumerate(segment.assignments) if each.state == Holding.PENDING}
    return dict(sorted((pending | {each.index: each.taker for each in segment.successors}).items()))


def members(segment: Segment) -> set[int]:
    """The numbers of all nodes that hold or are assigned an index of the segment."""
    return {each.node for each in (*segment.assignments, *awaited(segment).values()) if each.state != Holding.FREED}
