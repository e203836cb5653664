"""The checker: finds the segments that a node must repair in this epoch, among those that it holds.

    rows (who holds each segment) + absences (who is gone, the brake) -> health -> due? -> this node's turn? -> the queue

Nodes and the simulator run the same code. It makes one pass over the rows, and its memory grows only with the queue. It neither
reads the ledger nor repairs. Source: docs/spec/repair.md, "Automatic repair".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Final, NamedTuple

from dds.ledger.danger import can_await_absent, is_endangered
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import N_MAX
from dds.protocol.neighbours import NOBODY, Row
from dds.protocol.repair.absence import Absences
from dds.protocol.repair.health import SegmentHealth, judge
from dds.protocol.repair.policy import Urgency, urgency
from dds.protocol.repair.queue import ENTRIES_MAX, RepairQueue

HOPELESS_LISTED_MAX: Final = 4096  # unavailable segments queued for reports; all are counted
NO_TAKER: Final = "no other node can accept a fragment"  # a problem that is checked again after every epoch
STAND_IN_RISK: Final = (N_MAX, N_MAX)  # after the node's own segments of the same health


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
    repairs: Counter[NodeID] = field(default_factory=Counter)  # due segments, by the holder that is likely to repair them


@dataclass(slots=True)
class Checker:
    """Call `check` once per epoch. A worker takes an entry from `queue`, checks `is_due` on a fresh row, and calls `finish`."""

    node_id: NodeID
    absences: Absences = field(default_factory=Absences)
    queue: RepairQueue = field(default_factory=RepairQueue)
    findings: Findings = field(default_factory=Findings)  # of the last pass
    _finished: dict[SegmentID, int] = field(default_factory=dict)  # the `occasion` of each finished task
    slow: frozenset[NodeID] = field(default=frozenset(), kw_only=True)  # by this node's own measurements

    def check(self, rows: Iterable[Row], epoch: int, now_ms: int) -> list[Task]:
        """`select` and `enqueue` in one step."""
        return self.enqueue(self.select(rows, epoch), now_ms)

    def select(self, rows: Iterable[Row], epoch: int) -> Findings:
        """Changes nothing, so it may run in a thread beside the workers."""
        found, silent, verdict = Findings(), {*self.absences.silent, NOBODY}, cache(self._verdict)
        delayed: list[tuple[Row, SegmentHealth]] = []
        for row in rows:
            missing = 0 if silent.isdisjoint(row.holders) else len(self._lost(row))
            health, is_due = verdict(row.k, len(row.holders), missing)
            found.health[health] += 1
            lack = self._judge(row, epoch) if is_due else None
            if lack is not None and lack.stand_ins and len(delayed) < ENTRIES_MAX:
                delayed.append((row, lack))
            elif lack is not None and lack.repairer is not None:
                found.repairs[lack.repairer] += 1
            if lack is not None and lack.repairer == self.node_id:
                found.tasks[row.segment_id] = self._task(row, lack)
            elif health == Urgency.HOPELESS and found.health[health] <= HOPELESS_LISTED_MAX:
                spare = len(row.holders) - missing - row.k
                found.tasks[row.segment_id] = Task(health, (spare, spare))
        if delayed:
            self._stand_in(found, delayed)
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
            self.queue.failed(segment_id, problem, now_ms, self.absences.params.epoch_ms if problem == NO_TAKER else 0)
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

    def _judge(self, row: Row, epoch: int) -> SegmentHealth | None:
        """None if a node's entry has not been read yet; the next check will have it."""
        members, turn_epochs = self.absences.members, self.absences.params.repair_turn_epochs
        return judge(row, members, epoch, turn_epochs, self.slow) if members.keys() >= row.named else None

    def _task(self, row: Row, lack: SegmentHealth) -> Task:
        lost = tuple(number for number in self._lost(row) if number != NOBODY)
        occasion = hash((row.holders, row.losers, lost, lack.until_epoch))
        missed_epochs = max((self.absences.silent[each] for each in lost), default=0)
        return Task(max(lack.urgency, Urgency.DUE), lack.risk, missed_epochs, occasion)

    def _stand_in(self, found: Findings, delayed: Sequence[tuple[Row, SegmentHealth]]) -> None:
        """Add this node's part of the segments whose repairer is slow.

        They come last and in reverse order, so that the slow node does as many as it can, and is paid for them. Holders see
        different loads, so the first stand-in always takes a segment; if it is busy, another will have finished by then.
        """
        able = {node for _, lack in delayed for node in lack.stand_ins} | found.repairs.keys()
        average = (found.repairs.total() + len(delayed)) / len(able)
        for row, lack in reversed(delayed):
            likely = next((node for node in lack.stand_ins if found.repairs[node] < average), lack.stand_ins[0])
            found.repairs[likely] += 1
            if self.node_id in (likely, lack.stand_ins[0]):
                found.tasks[row.segment_id] = self._task(row, lack)._replace(risk=STAND_IN_RISK)
