"""Reads a past moment as people type it, or as DDS prints it."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

from dds.primitives.amounts import parse_duration_ms
from dds.primitives.errors import InputError

MOMENT_CHARS_MAX: Final = 80
_HINT: Final = 'for example "2 hours ago", "yesterday 18:00", "2027-01-16 14:05" or 2027-01-16T13:05:00Z'
_DAYS_BACK: Final = {"today": 0, "yesterday": 1}
_CLOCK: Final = re.compile(
    r"(?:(today|yesterday|\d{4}-\d\d-\d\d),? (?:at )?)?(\d\d?):(\d\d)(?::(\d\d))? ?(am|pm)?(?: ([a-z]+))?"
)


def parse_moment(text: str, now_ms: int, zone: tzinfo | None = None) -> int:
    """Return milliseconds since 1970. A time without a zone is in `zone`, by default this machine's. A date means its start.

    Raises:
        InputError: it is no time, or it lies in the future.
    """
    words = " ".join(text.lower().split())
    try:
        if len(words) > MOMENT_CHARS_MAX:
            raise ValueError(words)
        moment_ms = _moment_ms(words, now_ms, zone)
    except (ValueError, OverflowError, OSError, InputError):
        raise InputError(f"not a time: {text[:MOMENT_CHARS_MAX]!r}", hint=_HINT) from None
    if moment_ms > now_ms:
        raise InputError(f"{text!r} lies in the future", hint=f"a time without a zone is this machine's; {_HINT}")
    return max(0, moment_ms)


def _moment_ms(words: str, now_ms: int, zone: tzinfo | None) -> int:
    words = re.sub(r"(^| )(\d\d?) ?(am|pm)\b", r"\1\2:00\3", words)
    if clock := _CLOCK.fullmatch(words):
        return round(_on_the_clock(clock, now_ms, zone).timestamp() * 1000)
    if re.match(r"\d{4}-", words):
        moment = datetime.fromisoformat(words.upper())
        return round(moment.replace(tzinfo=moment.tzinfo or zone).timestamp() * 1000)
    if words == "today":
        return _moment_ms("0:00", now_ms, zone)
    span = {"now": "0s", "yesterday": "1d"}.get(words, words.removesuffix(" ago").removeprefix("-"))
    return now_ms - parse_duration_ms(re.sub(r"^(an?|one|last) ", "1 ", span))


def _on_the_clock(clock: re.Match[str], now_ms: int, zone: tzinfo | None) -> datetime:
    day, hours, minutes, seconds, half, zone_name = clock.groups()
    is_utc = zone_name in ("utc", "gmt", "z")
    zone = UTC if is_utc else zone
    if day is None or day in _DAYS_BACK:
        date = datetime.fromtimestamp(now_ms // 1000, zone) - timedelta(days=_DAYS_BACK.get(day or "today", 0))
    else:
        date = datetime.fromisoformat(day)
    hour = int(hours) if half is None else int(hours) % 12 + 12 * (half == "pm")
    for fold in (0, 1):  # the zone's name tells the two apart when summer time ends
        moment: datetime = date.replace(hour=hour, minute=int(minutes), second=int(seconds or 0), tzinfo=zone, fold=fold)
        if zone_name is None or is_utc or zone_name.upper() == moment.astimezone(zone).tzname():
            return moment
    raise ValueError(zone_name)
