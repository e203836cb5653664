"""The checker: finds the segments that a node must repair in this epoch, among those that it holds.

    rows (who holds each segment) + absences (who is gone, the brake) -> health -> due? -> this node's turn? -> the queue

Nodes and the simulator run the same code. It makes one pass over the rows, and its memory grows only with the queue. It neither
reads the ledger nor repairs. Source: docs/spec/repair.md, "Automatic repair".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cache
from typing import Final, NamedTuple

from dds.ledger.danger import can_await_absent, is_endangered
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.neighbours import NOBODY, Row
from dds.protocol.repair.absence import Absences
from dds.protocol.repair.health import judge
from dds.protocol.repair.policy import Urgency, urgency
from dds.protocol.repair.queue import RepairQueue

HOPELESS_LISTED_MAX: Final = 4096  # unavailable segments queued for reports; all are counted


class Task(NamedTuple):
    """A segment for the queue."""

    urgency: Urgency
    risk: tuple[int, int]
    missed_epochs: int = 0  # by the holder that has been gone longest
    occasion: int = 0  # changes with the holders, their absences, and the turn


@dataclass(slots=True)
class Findings:
    """The results of one pass."""

    health: Counter[Urgency] = field(default_factory=Counter)
    tasks: dict[SegmentID, Task] = field(default_factory=dict)


@dataclass(slots=True)
class Checker:
    """Call `check` once per epoch. A worker takes an entry from `queue`, checks `is_due` on a fresh row, and calls `finish`."""

    node_id: NodeID
    absences: Absences = field(default_factory=Absences)
    queue: RepairQueue = field(default_factory=RepairQueue)
    findings: Findings = field(default_factory=Findings)  # of the last pass
    _finished: dict[SegmentID, int] = field(default_factory=dict)  # the `occasion` of each finished task

    def check(self, rows: Iterable[Row], epoch: int, now_ms: int) -> list[Task]:
        """`select` and `enqueue` in one step."""
        return self.enqueue(self.select(rows, epoch), now_ms)

    def select(self, rows: Iterable[Row], epoch: int) -> Findings:
        """Changes nothing, so it may run in a thread beside the workers."""
        found, silent, verdict = Findings(), {*self.absences.silent, NOBODY}, cache(self._verdict)
        for row in rows:
            missing = 0 if silent.isdisjoint(row.holders) else len(self._lost(row))
            health, is_due = verdict(row.k, len(row.holders), missing)
            found.health[health] += 1
            if is_due and (task := self._own_task(row, epoch)) is not None:
                found.tasks[row.segment_id] = task
            elif health == Urgency.HOPELESS and found.health[health] <= HOPELESS_LISTED_MAX:
                spare = len(row.holders) - missing - row.k
                found.tasks[row.segment_id] = Task(health, (spare, spare))
        return found

    def enqueue(self, found: Findings, now_ms: int) -> list[Task]:
        """Update the queue to match the findings; return the newly queued repairs.

        A finished segment stays out until its occasion changes. If holders miss audits only because the ledger is overloaded,
        inspecting all their segments in every epoch would keep it overloaded.
        """
        self.findings, tasks = found, found.tasks
        self._finished = {each: was for each, was in self._finished.items() if each in tasks and tasks[each].occasion == was}
        for segment_id in [each for each in self.queue.entries if each not in tasks or each in self._finished]:
            self.queue.see(segment_id, Urgency.WHOLE, (0, 0), now_ms)
        new = []
        for segment_id, task in tasks.items():
            if segment_id not in self._finished:
                if segment_id not in self.queue.entries and task.urgency != Urgency.HOPELESS:
                    new.append(task)
                self.queue.see(segment_id, task.urgency, task.risk, now_ms)
        return new

    def is_due(self, row: Row | None) -> bool:
        """Whether a segment with these holders needs repair now. Another node may have repaired it since it was queued."""
        if row is None:
            return False
        return self._verdict(row.k, len(row.holders), len(self._lost(row)))[1]

    def is_urgent(self, row: Row | None) -> bool:
        return row is not None and self._verdict(row.k, len(row.holders), len(self._lost(row)))[0] >= Urgency.URGENT

    def finish(self, segment_id: SegmentID, problem: str, now_ms: int) -> None:
        """Report on a taken entry. `problem` says why the segment still needs repair, or is empty."""
        if problem:
            self.queue.failed(segment_id, problem, now_ms)
            return
        self.queue.done(segment_id)
        if (task := self.findings.tasks.get(segment_id)) is not None:
            self._finished[segment_id] = task.occasion

    def _lost(self, row: Row) -> list[int]:
        """The holders that may be replaced, and NOBODY for each free index."""
        silent = [number for number in row.holders if number == NOBODY or number in self.absences.silent]
        if not row.is_room and is_endangered(row.k, len(row.holders), len(row.holders) - len(silent)):
            return silent
        lost = [number for number in silent if number == NOBODY or number in self.absences.gone]
        can_wait = can_await_absent(row.k, len(row.holders), len(row.holders) - len(silent))
        return [] if can_wait and self.absences.excused.issuperset(lost) else lost

    def _verdict(self, k: int, width: int, missing: int) -> tuple[Urgency, bool]:
        health = urgency(k, width - k, width - missing)
        return health, self.absences.policy.is_due(health, missing, self.absences.silent_ppm)

    def _own_task(self, row: Row, epoch: int) -> Task | None:
        """None if it is another node's turn, or if a node's entry has not been read yet; the next check will have it."""
        members, missed = self.absences.members, self.absences.silent
        if not members.keys() >= row.named:
            return None
        lack = judge(row, members, epoch, self.absences.params.repair_turn_epochs)
        if lack.repairer != self.node_id:
            return None
        lost = tuple(number for number in self._lost(row) if number != NOBODY)
        occasion = hash((row.holders, row.losers, lost, lack.until_epoch))
        return Task(max(lack.urgency, Urgency.DUE), lack.risk, max((missed[each] for each in lost), default=0), occasion)
