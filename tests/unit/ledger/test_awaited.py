"""Whose receipt a segment waits for."""

from __future__ import annotations

from dds.ledger.awaited import awaited
from dds.ledger.records import Assignment, Holding, Segment


def a_segment(*assignments: Assignment) -> Segment:
    return Segment(bytes(32), bytes(32), bytes(32), 1, 1, (), 0, assignments, (), 0)


def test_only_who_was_drawn_and_has_not_come_is_awaited():
    pending = Assignment(node=7, state=Holding.PENDING, draw=2, expires_epoch=9)
    held = Assignment(node=3, state=Holding.ACTIVE)
    assert awaited(a_segment(held, Assignment(), pending, held)) == {2: pending}
    assert awaited(a_segment(held)) == {}
