"""Learns how often a backup runs, and decides when it has stopped. No I/O.

Retention thins a history's runs, so its last backup keeps the recent times apart from them.
Source: docs/manual/backups.md, "When a backup stops".
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from statistics import median_low
from typing import Final

DAY_MS: Final = 86_400_000
BEAT_MS_MIN: Final = DAY_MS // 2  # closer runs count as one, so that an afternoon of trials is no rhythm
BEATS_MIN: Final = 3
BEATS_MAX: Final = 12
PATIENCE_MS_MIN: Final = 5 * DAY_MS // 2  # a nightly backup has then missed two nights
PAUSE_FACTOR_MAX: Final = 7  # of the usual interval: a longer pause was an outage, and is not expected again


def with_beat(beats_ms: Sequence[int], now_ms: int) -> tuple[int, ...]:
    past = [each for each in beats_ms if each <= now_ms]
    return tuple(past if past and now_ms - past[-1] < BEAT_MS_MIN else [*past, now_ms][-BEATS_MAX:])


def has_stopped(beats_ms: Sequence[int], last_run_ms: int, now_ms: int) -> bool:
    """Whether the silence is well beyond both the usual interval and the usual pauses, such as weekends."""
    if len(beats_ms) < BEATS_MIN:
        return False
    gaps_ms = [later - earlier for earlier, later in pairwise(beats_ms)]
    usual_ms = median_low(gaps_ms)
    pause_ms = max(each for each in gaps_ms if each <= PAUSE_FACTOR_MAX * usual_ms)
    return is_overdue(usual_ms, last_run_ms, now_ms) and now_ms - last_run_ms > 3 * pause_ms // 2


def is_overdue(interval_ms: int, last_run_ms: int, now_ms: int) -> bool:
    return now_ms - last_run_ms > max(PATIENCE_MS_MIN, 2 * interval_ms)
