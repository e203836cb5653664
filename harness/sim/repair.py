"""Runs the product's repair decisions (`protocol/repair`) for all nodes of a simulation, on its ledger.

Every node reads the same ledger, so they share one `Absences`; each has its own `Checker` and queue. Moves no data.
"""

from __future__ import annotations

from collections.abc import Iterable

from dds.ledger.records import EPOCHS, NODES, SEGMENTS, STANDINGS, Segment, number_key
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.neighbours import NOBODY, Row, row_of
from dds.protocol.repair.absence import Absences, NodeEntries
from dds.protocol.repair.assigned import Assigned, assigned_of, named_by
from dds.protocol.repair.checker import Checker
from harness.sim.ledger import Ledger


class Checkers:
    """Call `check` early in each epoch and `hear` after its witnesses have reported."""

    def __init__(self, ledger: Ledger) -> None:
        self.ledger = ledger
        self.absences = Absences()
        self._anybody = Checker(NodeID(b""), self.absences)  # for decisions that do not depend on whose turn it is
        self._checkers: dict[int, Checker] = {}  # by node number: those that have something queued or finished
        self._rows: dict[SegmentID, tuple[Segment | None, Row | None]] = {}
        self._named: set[int] = set()
        self._is_stale = True  # whether `_named` is stale

    def hear(self) -> None:
        ledger = self.ledger
        self.absences.hear(ledger.find(EPOCHS, number_key(max(0, ledger.epoch - 1))), ledger.params)

    def check(self, segments: Iterable[SegmentID], now_ms: int) -> dict[int, Checker]:
        """By node number, the checkers that have something in their queue."""
        ledger, absences = self.ledger, self.absences
        rows = [row for segment_id in segments if (row := self.row(segment_id)) is not None]
        if self._is_stale:
            self._named, self._is_stale = {number for row in rows for number in row.named}, False
        absences.learn(self._entries(absences.wanted(self._named)), ledger.params)
        silent, lost = {*absences.silent, NOBODY}, {*absences.gone, NOBODY}
        held: dict[int, list[Row]] = {number: [] for number in self._checkers}
        for row in rows:
            if not silent.isdisjoint(row.holders) and self._anybody.is_due(row):
                for number in row.holders:
                    if number not in lost:
                        held.setdefault(number, []).append(row)
        for number, own in held.items():
            checker = self._checkers.get(number) or Checker(absences.members[number].node_id, absences)
            checker.check(own, ledger.epoch, now_ms)
            self._checkers[number] = checker
        self._checkers = {number: checker for number, checker in self._checkers.items() if checker.findings.tasks}
        return {number: checker for number, checker in self._checkers.items() if checker.queue.entries}

    def restart(self, number: int) -> None:
        """Clear the queue of a node that was killed."""
        self._checkers.pop(number, None)

    def forget(self, segment_id: SegmentID) -> None:
        self._rows.pop(segment_id, None)

    def row(self, segment_id: SegmentID) -> Row | None:
        """Return the segment's current holders, or None if nobody pays for it."""
        entry, known = self.ledger.find(SEGMENTS, segment_id), self._rows.get(segment_id)
        if known is None or known[0] is not entry:
            known = self._rows[segment_id] = entry, row_of(segment_id, entry)
            self._is_stale = True
        return known[1]

    def assigned(self, segment_id: SegmentID) -> Assigned | None:
        """None if nobody pays for the segment."""
        ledger, entry = self.ledger, self.ledger.find(SEGMENTS, segment_id)
        if entry is None or not entry.sponsors:
            return None
        nodes = self._entries(named_by(entry, ledger.epoch))
        return assigned_of(segment_id, entry, ledger.epoch, ledger.params, nodes)

    def _entries(self, numbers: Iterable[int]) -> NodeEntries:
        find = self.ledger.find
        return {number: (find(NODES, number_key(number)), find(STANDINGS, number_key(number))) for number in numbers}
