"""The segments that one repairer has to see to: the most endangered first, those that failed later, hopeless ones apart.

Decides the order, how long a failed one waits, and that a segment without enough fragments takes nobody's time until somebody
says that there are more. Does not decide whether a segment needs repair (healing.py), nor does it. Time is passed in.
Source: docs/spec/healing.md, "The queue".
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from dds.primitives.ids import SegmentID
from dds.protocol.healing import Urgency

RETRY_MS_MIN: Final = 30_000
RETRY_MS_MAX: Final = 6 * 3_600_000
ENTRIES_MAX: Final = 1 << 18  # beyond them the least endangered are left to the next look


@dataclass(slots=True)
class Entry:
    """One segment. `risk` as healing.risk gives it."""

    segment_id: SegmentID
    urgency: Urgency
    risk: tuple[int, int]
    since_ms: int
    failures: int = 0
    not_before_ms: int = 0
    problem: str = ""

    @property
    def rank(self) -> tuple[int, tuple[int, int], int, bytes]:
        return -self.urgency, self.risk, self.since_ms, self.segment_id


@dataclass(slots=True)
class RepairQueue:
    """Use: `see` whatever a look found; `take` one and, when it is over, tell `done` or `failed`."""

    retry_ms_min: int = RETRY_MS_MIN
    entries: dict[SegmentID, Entry] = field(default_factory=dict)
    _taken: set[SegmentID] = field(default_factory=set)

    def see(self, segment_id: SegmentID, urgency: Urgency, risk: tuple[int, int], now_ms: int) -> None:
        """What is known of a segment now. One that is whole leaves the queue; one that was hopeless and is not, returns."""
        found = self.entries.get(segment_id)
        if urgency <= Urgency.WAITING:
            self.entries.pop(segment_id, None)
        elif found is None:
            self.entries[segment_id] = Entry(segment_id, urgency, risk, now_ms)
            self._drop_least()
        else:
            if found.urgency == Urgency.HOPELESS != urgency:
                found.failures = found.not_before_ms = 0
            elif urgency > found.urgency:
                found.not_before_ms = 0  # what failed was another repair, and this one may not have hours
            found.urgency, found.risk = urgency, risk

    def take(self, now_ms: int) -> Entry | None:
        """The next one to repair; it is nobody else's until it is done or has failed."""
        ready = (each for each in self.entries.values() if self._is_ready(each, now_ms))
        found = min(ready, key=lambda each: each.rank, default=None)
        if found is not None:
            self._taken.add(found.segment_id)
        return found

    def next_ms(self) -> int | None:
        """When the next one may be taken; None where none waits."""
        waiting = [each for each in self.entries.values() if each.segment_id not in self._taken]
        return min((each.not_before_ms for each in waiting if each.urgency != Urgency.HOPELESS), default=None)

    def is_busy(self, now_ms: int) -> bool:
        """Whether something is being repaired, or could be: for whoever waits until there is nothing to do."""
        return bool(self._taken) or any(self._is_ready(each, now_ms) for each in self.entries.values())

    def done(self, segment_id: SegmentID) -> None:
        self._taken.discard(segment_id)
        self.entries.pop(segment_id, None)

    def failed(self, segment_id: SegmentID, problem: str, now_ms: int) -> None:
        """It is tried again later, each time after twice as long."""
        self._taken.discard(segment_id)
        found = self.entries.get(segment_id)
        if found is not None:
            wait_ms = min(RETRY_MS_MAX, self.retry_ms_min << min(found.failures, 32))
            found.failures, found.not_before_ms, found.problem = found.failures + 1, now_ms + wait_ms, problem

    def hopeless(self) -> list[Entry]:
        """What nobody can repair now: for an alarm."""
        return sorted((each for each in self.entries.values() if each.urgency == Urgency.HOPELESS), key=lambda each: each.rank)

    def _is_ready(self, entry: Entry, now_ms: int) -> bool:
        """A time far ahead was noted by a clock that was wrong."""
        is_due = not now_ms < entry.not_before_ms <= now_ms + RETRY_MS_MAX
        return is_due and entry.urgency != Urgency.HOPELESS and entry.segment_id not in self._taken

    def _drop_least(self) -> None:
        if len(self.entries) > ENTRIES_MAX:
            free = (each for each in self.entries.values() if each.segment_id not in self._taken)
            least = max(free, key=lambda each: each.rank, default=None)
            if least is not None:
                del self.entries[least.segment_id]
