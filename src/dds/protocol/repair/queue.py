"""One repairer's queue: the most endangered segments first, failed ones after a delay, and unavailable ones set aside.

Every entry is in one of four places: ready (one FIFO per priority, of which there are few), delayed (a heap by time), taken, or
unavailable. So no operation scans the queue. checker.py decides whether a segment needs repair. Time is passed in.
Source: docs/spec/repair.md, "The queue".
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from itertools import chain, islice
from typing import Final

from dds.primitives.ids import SegmentID
from dds.protocol.repair.policy import Urgency

RETRY_MS_MIN: Final = 30_000
RETRY_MS_MAX: Final = 6 * 3_600_000
ENTRIES_MAX: Final = 1 << 18  # beyond this, the least endangered wait for the next check

Priority = tuple[int, tuple[int, int]]  # the lowest comes first


@dataclass(slots=True)
class Entry:
    """One segment; `risk` comes from `policy.risk`. Only the queue changes an entry."""

    segment_id: SegmentID
    urgency: Urgency
    risk: tuple[int, int]
    since_ms: int
    failures: int = 0
    not_before_ms: int = 0
    problem: str = ""

    @property
    def priority(self) -> Priority:
        return -self.urgency, self.risk

    @property
    def rank(self) -> tuple[int, tuple[int, int], int, bytes]:
        """The sort key for listings."""
        return -self.urgency, self.risk, self.since_ms, self.segment_id


Line = OrderedDict[SegmentID, Entry]  # unlike a dict, it finds its first item at once after many were removed


@dataclass(slots=True)
class RepairQueue:
    """`see` each result of a check; `take` an entry and, after its repair, call `done` or `failed`."""

    retry_ms_min: int = RETRY_MS_MIN
    entries: dict[SegmentID, Entry] = field(default_factory=dict)
    _taken: set[SegmentID] = field(default_factory=set)
    _ready: dict[Priority, Line] = field(default_factory=dict)  # no line is empty
    _hopeless: Line = field(default_factory=OrderedDict)
    _delayed: Line = field(default_factory=OrderedDict)
    _alarms: list[tuple[int, SegmentID]] = field(default_factory=list)  # a heap of delayed entries; some may be stale
    _latest_ms: int = 0  # no delayed entry waits longer

    def see(self, segment_id: SegmentID, urgency: Urgency, risk: tuple[int, int], now_ms: int) -> None:
        """Update a segment's state. One that needs no repair leaves the queue; an unavailable one may become ready again."""
        found = self.entries.get(segment_id)
        if urgency <= Urgency.WAITING:
            self._remove(segment_id)
        elif found is None:
            found = self.entries[segment_id] = Entry(segment_id, urgency, risk, now_ms)
            self._file(found)
            if len(self.entries) > ENTRIES_MAX:
                self._drop_least()
        elif (urgency, risk) != (found.urgency, found.risk):
            self._unfile(found)
            if found.urgency == Urgency.HOPELESS != urgency:
                found.failures = found.not_before_ms = 0
            elif urgency > found.urgency:
                found.not_before_ms = 0  # the repair that failed was a less urgent one
            found.urgency, found.risk = urgency, risk
            self._file(found)

    def take(self, now_ms: int) -> Entry | None:
        """The next entry to repair; it is not returned again until `done` or `failed` is called."""
        self._wake(now_ms)
        if not self._ready:
            return None
        found = next(iter(self._ready[min(self._ready)].values()))
        self._unfile(found)
        self._taken.add(found.segment_id)
        return found

    def next_ms(self) -> int | None:
        """When the next entry can be taken; None if none is waiting."""
        return 0 if self._ready else self._next_alarm_ms()

    def is_busy(self, now_ms: int) -> bool:
        """Whether a repair is running or ready."""
        self._wake(now_ms)
        return bool(self._taken or self._ready)

    def done(self, segment_id: SegmentID) -> None:
        self._remove(segment_id)
        self._taken.discard(segment_id)

    def failed(self, segment_id: SegmentID, problem: str, now_ms: int, delay_ms: int = 0) -> None:
        """Schedule a retry. Unless it is given, the delay doubles with each failure."""
        self._taken.discard(segment_id)
        found = self.entries.get(segment_id)
        if found is not None:
            self._unfile(found)
            wait_ms = min(RETRY_MS_MAX, delay_ms or self.retry_ms_min << min(found.failures, 32))
            found.failures, found.not_before_ms, found.problem = found.failures + 1, now_ms + wait_ms, problem
            self._file(found)

    def hopeless(self) -> list[Entry]:
        """The unavailable segments, which cannot be repaired now."""
        return sorted(self._hopeless.values(), key=lambda each: each.rank)

    def head(self, count: int) -> list[Entry]:
        """For listing: up to `count` entries from the front of each place, the most endangered first."""
        taken = (self.entries[each] for each in self._taken if each in self.entries)
        ready = chain.from_iterable(self._ready[priority].values() for priority in sorted(self._ready))
        places = (taken, ready, self._delayed.values(), self._hopeless.values())
        return sorted((each for place in places for each in islice(place, count)), key=lambda each: each.rank)[:count]

    def _file(self, entry: Entry) -> None:
        if entry.segment_id in self._taken:
            return
        if entry.urgency == Urgency.HOPELESS:
            self._hopeless[entry.segment_id] = entry
        elif entry.not_before_ms:
            self._delay(entry)
        else:
            self._make_ready(entry)

    def _make_ready(self, entry: Entry) -> None:
        self._ready.setdefault(entry.priority, OrderedDict())[entry.segment_id] = entry

    def _delay(self, entry: Entry) -> None:
        self._delayed[entry.segment_id] = entry
        self._latest_ms = max(self._latest_ms, entry.not_before_ms)
        heappush(self._alarms, (entry.not_before_ms, entry.segment_id))
        if len(self._alarms) > 2 * len(self._delayed):
            self._alarms = [(each.not_before_ms, each.segment_id) for each in self._delayed.values()]
            heapify(self._alarms)

    def _unfile(self, entry: Entry) -> None:
        self._hopeless.pop(entry.segment_id, None)
        self._delayed.pop(entry.segment_id, None)
        line = self._ready.get(entry.priority)
        if line is not None and line.pop(entry.segment_id, None) is not None and not line:
            del self._ready[entry.priority]

    def _remove(self, segment_id: SegmentID) -> None:
        found = self.entries.pop(segment_id, None)
        if found is not None:
            self._unfile(found)

    def _next_alarm_ms(self) -> int | None:
        while self._alarms:
            at_ms, segment_id = self._alarms[0]
            found = self._delayed.get(segment_id)
            if found is not None and found.not_before_ms == at_ms:
                return at_ms
            heappop(self._alarms)
        return None

    def _wake(self, now_ms: int) -> None:
        """Move due entries to ready, and also those that were delayed while the clock was ahead."""
        while (at_ms := self._next_alarm_ms()) is not None and at_ms <= now_ms:
            self._make_ready(self._delayed.pop(heappop(self._alarms)[1]))
        if self._latest_ms > now_ms + RETRY_MS_MAX:
            self._latest_ms = now_ms + RETRY_MS_MAX
            for entry in [each for each in self._delayed.values() if each.not_before_ms > self._latest_ms]:
                self._make_ready(self._delayed.pop(entry.segment_id))

    def _drop_least(self) -> None:
        """An unavailable entry only serves reports, so it never displaces one that can be repaired."""
        line = self._hopeless or (self._ready[max(self._ready)] if self._ready else self._delayed)
        if line:
            self._remove(next(reversed(line)))
