"""Formats times: local time with its zone for people, ISO 8601 in UTC for programs."""

from __future__ import annotations

from datetime import UTC, datetime, tzinfo
from typing import Final

LAST_MS: Final = 253_402_300_799_000 - 86_400_000  # the end of the year 9999 in any zone; later times are clamped to it
LAST_YEAR_TOLD: Final = 2200  # for estimates
HOURS_TOLD_MS: Final = 2 * 86_400_000  # a nearer estimate includes the time of day
DAYS_TOLD_MS: Final = 90 * 86_400_000


def date_text(time_ms: int, zone: tzinfo | None = None) -> str:
    """Format as `2027-01-16 14:05 CET`. `zone` defaults to this machine's."""
    return _moment(time_ms).astimezone(zone).strftime("%Y-%m-%d %H:%M %Z")


def about_date(time_ms: int, now_ms: int, zone: tzinfo | None = None) -> str:
    """Format an estimate without false precision: `about 2031-05`, the day if it is near, or `after the year 2200`."""
    ahead_ms, moment = time_ms - now_ms, _moment(time_ms).astimezone(zone)
    if moment.year > LAST_YEAR_TOLD:
        return f"after the year {LAST_YEAR_TOLD}"
    if ahead_ms < HOURS_TOLD_MS:
        return f"about {date_text(time_ms, zone)}"
    return moment.strftime("about %Y-%m-%d" if ahead_ms < DAYS_TOLD_MS else "about %Y-%m")


def iso_text(time_ms: int) -> str:
    """`2027-01-16T13:05:00Z`."""
    return _moment(time_ms).strftime("%Y-%m-%dT%H:%M:%SZ")


def _moment(time_ms: int) -> datetime:
    return datetime.fromtimestamp(min(max(0, time_ms), LAST_MS) / 1000, UTC)
