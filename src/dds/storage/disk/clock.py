"""The only place where the wall clock is read. Pure packages have the time passed in."""

from __future__ import annotations

import time


def wall_clock_ms() -> int:
    """Return milliseconds since 1970 by the system clock, which may be wrong and may jump."""
    return time.time_ns() // 1_000_000
