"""Formats times: local time with its zone for people, ISO 8601 in UTC for programs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from datetime import UTC, datetime, tzinfo
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from dds.primitives.time_span import Span

LAST_MS: Final = 253_402_300_799_000 - 86_400_000  # the end of the year 9999 in any zone; later times are clamped to it
LAST_YEAR_TOLD: Final = 2200  # for estimates
HOURS_TOLD_MS: Final = 2 * 86_400_000  # a nearer estimate includes the time of day
DAYS_TOLD_MS: Final = 90 * 86_400_000


def date_text(time_ms: int, zone: tzinfo | None = None) -> str:
    """Format as `2027-01-16 14:05 CET`. `zone` defaults to this machine's."""
    return _text(time_ms, 60_000, zone)


def date_texts(times_ms: Iterable[int], zone: tzinfo | None = None) -> dict[int, str]:
    """Format the times of one name's versions: as `date_text`, but with seconds or milliseconds where two would look alike.

    Each text, given to `--at`, then selects its own version.
    """
    distinct = set(times_ms)
    minutes = Counter(each // 60_000 for each in distinct)
    seconds = Counter(each // 1000 for each in distinct)

    def unit_ms(time_ms: int) -> int:
        return 1 if seconds[time_ms // 1000] > 1 else 1000 if minutes[time_ms // 60_000] > 1 else 60_000

    return {each: _text(each, unit_ms(each), zone) for each in distinct}


def span_text(span: Span, zone: tzinfo | None = None) -> str:
    """Repeat a time that the user gave, as precisely as it was given."""
    return _text(span.first_ms, span.last_ms - span.first_ms + 1, zone)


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


def exact_text(time_ms: int) -> str:
    """`2027-01-16T13:05:00.123Z`, for a command in a hint: it means this millisecond alone, and needs no quotes."""
    zone = "Z" if time_ms % 1000 else "+00:00"  # ".000Z" is how S3 writes a whole second
    return f"{iso_text(time_ms).removesuffix('Z')}.{time_ms % 1000:03}{zone}"


def _text(time_ms: int, unit_ms: int, zone: tzinfo | None) -> str:
    finer = ":%S" * (unit_ms < 60_000) + f".{time_ms % 1000:03}" * (unit_ms < 1000)
    return _moment(time_ms).astimezone(zone).strftime(f"%Y-%m-%d %H:%M{finer} %Z")


def _moment(time_ms: int) -> datetime:
    return datetime.fromtimestamp(min(max(0, time_ms), LAST_MS) / 1000, UTC)
