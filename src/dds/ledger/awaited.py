"""The nodes that are assigned an index of a segment but have not confirmed it yet. Used by uploaders and by those nodes.

Reads one ledger entry. An index can have both a holder and a pending node.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from dds.ledger.records import Assignment, Holding, Segment


def awaited(segment: Segment) -> dict[int, Assignment]:
    """By index, ascending: the node whose receipt is awaited, for what, and until which epoch."""
    pending = {index: each for index, each in enumerate(segment.assignments) if each.state == Holding.PENDING}
    return dict(sorted((pending | {each.index: each.taker for each in segment.successors}).items()))


def members(segment: Segment) -> set[int]:
    """The numbers of all nodes that have something of the segment, or are to have it: nobody twice."""
    return {each.node for each in (*segment.assignments, *awaited(segment).values()) if each.state != Holding.FREED}
