"""The store's own clock, by which staged and released fragments expire.

It starts at wall-clock milliseconds and only advances, by the wall clock's progress since the last reading but at most an hour
per reading. So a backward jump expires nothing, and a jump of thirty years counts as an hour. So does a long shutdown, which
lets uploads survive it. Any error keeps data longer.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

STEP_MS_MAX = 3600 * 1000


class StoreTime:
    def __init__(self, clock: Callable[[], int], reached_ms: int, wall_ms: int) -> None:
        """`reached_ms` is the last store time, and `wall_ms` the wall clock at that moment (0 if unknown)."""
        self._clock, self._lock = clock, threading.Lock()
        self.wall_ms = wall_ms or clock()
        self._now_ms = reached_ms or self.wall_ms

    def now_ms(self) -> int:
        with self._lock:
            wall_ms = self._clock()
            self._now_ms += max(0, min(wall_ms - self.wall_ms, STEP_MS_MAX))
            self.wall_ms = wall_ms
            return self._now_ms
