"""Reads a past time as people type it, or as DDS and other programs print it. Source: docs/manual/times.md.

All of the text counts: what is left over, or has two readings, is refused. dateparser supplies the names of months and
weekdays, and the tz database those of zones. dateparser's own parser is not used, because it guesses: it ignores a wrong
weekday, and reads "2 hours 5" and "13:00 am".
"""

from __future__ import annotations

import re
import unicodedata
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from functools import cache
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from dds.primitives.amounts import parse_duration_ms
from dds.primitives.errors import InputError
from dds.primitives.time_span import Span, When

MOMENT_CHARS_MAX: Final = 100
AHEAD_DAYS_MAX: Final = 2  # a date without a year that is so little ahead is a mistake, not last year's
YEARS_BACK_MAX: Final = 8  # to the last 29 February
AT_EXAMPLES: Final = "'2 hours ago', 'yesterday 18:00', '2027-01-16 14:05'"
_HINT: Final = 'for example "2 hours ago", "yesterday 18:00", "2027-01-16 14:05" or 2027-01-16T13:05:00Z'
LANGUAGES: Final = ("en", "de", "fr", "es", "it", "pt", "nl", "sv", "pl", "ru", "ja", "zh", "ko")
_MONTHS: Final = "january february march april may june july august september october november december"
_WEEKDAYS: Final = "monday tuesday wednesday thursday friday saturday sunday"
_ZONE_ALIASES: Final = {"z": "utc", "ut": "utc", "met": "cet", "mez": "cet", "mest": "cest", "mesz": "cest"}
_DAYS_BACK: Final = {"": 0, "today": 0, "yesterday": 1}
_UNIX: Final = re.compile(r"(?:@(\d{1,11})|(\d{10}))(?:[.,](\d{1,9}))?|@?(\d{13})(?:\d{3}){0,2}")
_ISO_DAY: Final = r"\d{4}-\d\d-\d\d|\d{8}|\d{4}-w\d\d-\d"
_ISO: Final = re.compile(rf"^({_ISO_DAY})[t_ -](\d\d)(?:(:?)(\d\d)(?:\3(\d\d))?|(?=$|z$|[+-]\d\d:\d\d$))(?![\d:])")
_PLAIN_UTC: Final = re.compile(r"[\d-]{10}T[\d:]{8}Z")
_CLOCK: Final = re.compile(
    r"(?<![^ ,])(?:at )?(?P<hour>\d\d?)"
    r"(?:(?P<mark>[:.h])(?P<minute>\d\d)(?:(?P=mark)(?P<second>\d\d)(?:[.,](?P<fraction>\d{1,9}))?)?|(?= ?[ap]\.?m\b))"
    r"(?: ?(?P<half>[ap])\.?m\b\.?)?"
    r"(?:,? ?(?:utc|gmt)?(?P<offset>[+-]\d\d?(?::?\d\d)?))?"
    r"(?=$|[ ,a-z])"
)
_ZONE_NAME: Final = re.compile(r",? ?\(?([a-z]+(?:/[a-z_/-]+)?|[+-]\d\d(?:\d\d)?)\)?(?=$|[ ,])")
_NUMBERS: Final = re.compile(r"(?<!\S)(\d{1,4})([-/.]|\. )(\d\d?)\2(\d{1,4})\.?(?!\S)")
_DURATION: Final = r"\d[\d._]* ?[a-z]+"


class _Unclear(Exception):
    """It has the form of a time, but does not name exactly one."""

    def __init__(self, why: str, *forms: str) -> None:
        self.why = why
        self.forms = forms


def parse_moment(text: str, now_ms: int, zone: tzinfo | None = None) -> int:
    """The start of `parse_span`, which is the safe end for a time since which something is in doubt."""
    return parse_span(text, now_ms, zone).first_ms


def parse_span(when: When, now_ms: int, zone: tzinfo | None = None) -> Span:
    """A time without a zone is in `zone`, by default this machine's. A date means its start, and a number a Unix time.

    Raises:
        InputError: it is no time, is ambiguous, or lies in the future.
    """
    if not isinstance(when, When):
        raise InputError("a time must be a string, a datetime or a number of milliseconds", hint=_HINT)
    text = when.isoformat() if isinstance(when, datetime) else str(when)
    shown = repr(text[:MOMENT_CHARS_MAX])
    if isinstance(when, datetime) and when.tzinfo is None and when.fold:
        text = when.replace(tzinfo=zone).astimezone(UTC).isoformat()
    try:
        first_ms, unit_ms = _Reader(text, now_ms, zone).read()
    except _Unclear as unclear:
        forms = " or ".join(f'"{each}"' for each in unclear.forms)
        raise InputError(f"{shown} {unclear.why}", hint=f"write {forms}") from None
    except ValueError:
        raise InputError(f"not a time: {shown}", hint=_advice(text, now_ms, zone)) from None
    if first_ms > now_ms:
        raise InputError(f"{shown} lies in the future", hint=f"a time without a zone is this machine's; {_HINT}")
    return Span(max(0, first_ms), max(0, first_ms + unit_ms - 1), bool(_PLAIN_UTC.fullmatch(text.strip())))


def _advice(text: str, now_ms: int, zone: tzinfo | None) -> str:
    """Points out the time in a pasted line."""
    words = text[:MOMENT_CHARS_MAX].split()
    for count in range(len(words) - 1, 0, -1):
        for start in range(len(words) - count + 1):
            part = " ".join(words[start : start + count])
            with suppress(ValueError, _Unclear):
                if count > 1 or "T" in part:
                    _Reader(part, now_ms, zone).read()
                    return f'only "{part}" is understood; write a zone as an offset, as in "2027-01-16 14:05 +01:00"'
    return _HINT


@dataclass(frozen=True, slots=True)
class _Reader:
    text: str
    now_ms: int
    zone: tzinfo | None

    def read(self) -> tuple[int, int]:
        """Return the first millisecond, and how many it covers. Raises ValueError or _Unclear."""
        if len(self.text) > MOMENT_CHARS_MAX:
            raise ValueError(self.text)
        try:
            words = self._words()
            if unix := _UNIX.fullmatch(words):
                if unix[4]:
                    return int(unix[4]), 1
                return int(unix[1] or unix[2]) * 1000 + _fraction_ms(unix[3]), 1 if unix[3] else 1000
            if (ago_ms := _ago_ms(words)) is not None:
                return self.now_ms - ago_ms, 1
            if re.fullmatch(r"\d+ ago", words):  # it lacks its unit, or is a day of August in Spanish
                raise ValueError(words)
            return self._dated(_ISO.sub(_spaced, words))
        except (OverflowError, OSError) as error:
            raise ValueError(self.text) from error

    def _words(self) -> str:
        text = self.text.strip().strip("\"'")
        for local in self._seasons():
            if " " in (name := local.tzname() or ""):  # as on Windows
                text = text.replace(name, f"{local:%z}")
        words = " ".join(unicodedata.normalize("NFKC", text).lower().replace("\N{MINUS SIGN}", "-").split())
        words = re.sub(r"(\d{4})[年년] ?(\d\d?)[月월] ?(\d\d?)[日일]", r"\1-\2-\3 ", words)
        return re.sub(r"^(\d{4}-\d\d-\d\d)t(?=\d\d?[:.])", r"\1 ", words)

    def _seasons(self) -> list[datetime]:
        return [self._now().replace(month=month, day=15, tzinfo=self.zone).astimezone(self.zone) for month in (1, 7)]

    def _now(self, zone: tzinfo | None = None) -> datetime:
        return datetime.fromtimestamp(self.now_ms // 1000, zone or self.zone)

    def _readings(self, clock: re.Match[str]) -> list[str]:
        """The unambiguous forms of "10.01" or "10.01.26", as far as they exist."""
        forms = []
        with suppress(ValueError):
            _time_of(clock)
            forms.append(clock[0].replace(".", ":"))
        with suppress(ValueError):
            year = [f"20{clock['second']}"] if clock["second"] else []
            forms.append(f"{_named_day(int(clock['minute']), [clock['hour'], *year], self._now().date())}")
        if not forms:
            raise ValueError(clock[0])
        return forms

    def _dated(self, words: str) -> tuple[int, int]:
        clocks = [*_CLOCK.finditer(words)]
        if not clocks:
            return self._start_of_day(words), 1
        clock = next((each for each in clocks if each["mark"] == ":"), clocks[-1])
        offset = _offset(clock["offset"]) if clock["offset"] else None
        name, after = self._zone_name(words[clock.end() :])
        if after[:1].isalpha():
            raise ValueError(words)
        day = f"{words[: clock.start()]} {after}".strip(" ,")
        if not day and clock["mark"] == "." and not clock["half"] and 1 <= int(clock["minute"]) <= 12:
            raise _Unclear("may be a date or a time of day", *self._readings(clock))
        first_ms = self._place(day, _time_of(clock), offset, name) + _fraction_ms(clock["fraction"])
        if clock["second"] is None:
            return first_ms, 60_000
        # S3 has whole seconds, which its listings and rclone pad with zeros.
        is_padded = (clock["fraction"], name) == ("000", "z") or clock["fraction"] == "0" * 9
        return first_ms, 1000 if clock["fraction"] is None or is_padded else 1

    def _start_of_day(self, words: str) -> int:
        day, _, name = words.rpartition(" ")
        if day and name.isalpha() and self._zone_offsets(name):
            return self._place(day, time(), None, name)
        if not words:
            raise ValueError(words)
        # Where summer time begins at midnight, this is the moment of the change.
        return _ms(datetime.combine(_day_of(words, self._now().date()), time(), self.zone))

    def _zone_name(self, rest: str) -> tuple[str, str]:
        """Split off the name of a zone, if the text begins with one."""
        found = _ZONE_NAME.match(rest)
        if found is None:
            return "", rest
        name = found[1]
        is_local = any(name == (each.tzname() or "").lower() for each in self._seasons())
        return (name, rest[found.end() :]) if is_local or not name.isalpha() or self._zone_offsets(name) else ("", rest)

    def _place(self, day: str, clock: time, offset: tzinfo | None, name: str) -> int:
        """The instant at which the clocks of that zone showed this."""

        def shown_in(zone: tzinfo | None) -> datetime:
            try:
                return datetime.combine(_day_of(day, self._now(zone).date()), clock)
            except _Unclear as unclear:
                rest = f"{clock.replace(tzinfo=offset)} {name.upper()}".strip()
                raise _Unclear(unclear.why, *(f"{each} {rest}" for each in unclear.forms)) from None

        if "/" in name:
            zone = self._named_zone(name)
            return _ms(shown_in(offset).replace(tzinfo=offset)) if offset else _only_instant(shown_in(zone), zone)
        if not name and offset is None:
            return _only_instant(shown_in(None), self.zone)
        zones = [_offset(each) for each in (self._zone_offsets(name) if name[:1].isalpha() else [name]) if each]
        if offset is not None:
            if zones and offset not in zones:
                raise ValueError(name)
            return _ms(shown_in(offset).replace(tzinfo=offset))
        # This machine's own use of an abbreviation comes first. It also tells the two hours apart when summer time ends.
        with suppress(ValueError, _Unclear):
            if own := [each for each in _instants(shown_in(None), self.zone) if (each.tzname() or "").lower() == name]:
                return _ms(own[0])
        if not zones:
            raise ValueError(name)
        instants = [shown_in(each).replace(tzinfo=each) for each in zones]
        if len(instants) > 1:
            raise _Unclear(f"is ambiguous: several zones are called {name.upper()}", *map(_with_offset, instants))
        return _ms(instants[0])

    def _zone_offsets(self, name: str) -> list[str]:
        """The offsets from UTC that an abbreviation stands for, somewhere in the world."""
        name = _ZONE_ALIASES.get(name, name)
        return ["+00:00"] if name == "utc" else _abbreviations(self._now().year).get(name, [])

    def _named_zone(self, name: str) -> tzinfo:
        spelled = re.search(re.escape(name), self.text, re.IGNORECASE)
        try:
            return ZoneInfo(spelled[0] if spelled else name)
        except KeyError:
            raise ValueError(name) from None


@cache
def _abbreviations(year: int) -> dict[str, list[str]]:
    seasons = [datetime(year, month, 15, tzinfo=ZoneInfo(zone)) for zone in available_timezones() for month in (1, 7)]
    found: dict[str, list[str]] = {}
    for _, name, offset in sorted({(each.utcoffset(), f"{each:%Z}".lower(), each.isoformat()[-6:]) for each in seasons}):
        found.setdefault(name, []).append(offset)
    return found


def _spaced(iso: re.Match[str]) -> str:
    return f"{iso[1]} {iso[2]}:{iso[4] or '00'}" + (f":{iso[5]}" if iso[5] else "")


def _ago_ms(words: str) -> int | None:
    span = {"now": "0s", "yesterday": "1d"}.get(words, words.removesuffix(" ago").removeprefix("-"))
    span = re.sub(r"^(an?|one|last) ", "1 ", span)
    if not re.fullmatch(rf"{_DURATION}(?:(?:,| and)? ?{_DURATION})*", span):
        return None
    try:
        return sum(map(parse_duration_ms, re.findall(_DURATION, span)))
    except InputError:
        return None


def _fraction_ms(digits: str | None) -> int:
    return int((digits or "").ljust(3, "0")[:3])


def _time_of(clock: re.Match[str]) -> time:
    hour = int(clock["hour"])
    if clock["half"]:
        if hour > 12 and clock["half"] == "a":
            raise ValueError(hour)
        hour += 12 * (clock["half"] == "p" and hour < 12) - 12 * (clock["half"] == "a" and hour == 12)
    return time(hour, int(clock["minute"] or 0), int(clock["second"] or 0))


def _offset(text: str) -> timezone:
    """Only offsets that are in use, so that most ranges such as 14:05-14:10 are refused."""
    found = re.fullmatch(r"([+-]\d\d?)(?::?(00|30|45))?", text)
    if found is None or not -12 <= int(found[1]) <= 14:
        raise ValueError(text)
    size = timedelta(hours=abs(int(found[1])), minutes=int(found[2] or 0))
    return timezone(-size if text[0] == "-" else size)


def _instants(shown: datetime, zone: tzinfo | None) -> list[datetime]:
    """None in the hour that summer time skips, and two in the hour that it repeats."""
    both = sorted({shown.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1)})
    local = [datetime.fromtimestamp(each, UTC).astimezone(zone) for each in both]
    return [each for each in local if each.replace(tzinfo=None) == shown]


def _only_instant(shown: datetime, zone: tzinfo | None) -> int:
    instants = _instants(shown, zone)
    if not instants:
        later = datetime.fromtimestamp(shown.replace(tzinfo=zone).timestamp(), UTC).astimezone(zone)
        raise _Unclear("did not exist: the clocks went forward then", _with_offset(later))
    if len(instants) > 1:
        raise _Unclear("happened twice: the clocks went back then", *map(_with_offset, instants))
    return _ms(instants[0])


def _with_offset(moment: datetime) -> str:
    return moment.isoformat(" ", "seconds" if moment.second else "minutes")


def _ms(moment: datetime) -> int:
    return round(moment.timestamp()) * 1000


def _day_of(text: str, today: date) -> date:
    """A weekday must agree with the date."""
    text = " ".join(re.sub(r"[,()]", " ", text).split())
    if text in _DAYS_BACK:
        return today - timedelta(days=_DAYS_BACK[text])
    if re.fullmatch(_ISO_DAY, text):
        return date.fromisoformat(text.upper())
    numbers = _NUMBERS.search(text)
    rest = text.replace(numbers[0], "", 1) if numbers else re.sub(r"(?<=\d)(st|nd|rd|th)\b", "", text)
    parts = [each.removesuffix(".") for each in rest.split()]
    words = [each for each in parts if not each.isdecimal()]
    if numbers and words == parts:
        day = _numbered_day(numbers)
    elif words and not numbers and len(months := _look_up(words.pop(), _MONTHS, chars_min=3)) == 1:
        day = _named_day(months.pop(), [each for each in parts if each.isdecimal()], today)
    else:
        raise ValueError(text)
    if words and day.isoweekday() not in (weekdays := _look_up(" ".join(words), _WEEKDAYS, chars_min=2)):
        raise _Unclear(f"has the wrong weekday: {day} is a {day:%A}", f"{day}") if weekdays else ValueError(text)
    return day


def _look_up(word: str, english: str, *, chars_min: int) -> set[int]:
    """The positions, from 1, of the English names that the word means in some language. It may be cut short to `chars_min`."""
    from dateparser.languages.loader import default_loader  # type: ignore[import-untyped]  # it ships no types

    meanings = [
        {
            number
            for number, key in enumerate(english.split(), 1)
            for name in map(str.lower, default_loader.get_locale(language).info[key])
            if name == word or (len(word) >= chars_min and name.startswith(word))
        }
        for language in LANGUAGES
    ]
    return {each.pop() for each in meanings if len(each) == 1}


def _numbered_day(numbers: re.Match[str]) -> date:
    first, second, third = int(numbers[1]), int(numbers[3]), int(numbers[4])
    if len(numbers[1]) == 4:
        return date(first, second, third)
    if len(numbers[4]) != 4:
        raise ValueError(numbers[0])
    if "." in numbers[2] or first > 12 or first == second:  # no country puts the month first with dots
        return date(third, second, first)
    if second > 12:
        return date(third, first, second)
    raise _Unclear("may begin with the day or the month", f"{date(third, second, first)}", f"{date(third, first, second)}")


def _named_day(month: int, numbers: list[str], today: date) -> date:
    """Without a year, as in journalctl's default format, it is the latest such day."""
    match sorted(numbers, key=len):
        case [day, year] if len(year) == 4 and len(day) <= 2:
            return date(int(year), month, int(day))
        case [day] if len(day) <= 2:
            latest = today + timedelta(days=AHEAD_DAYS_MAX)
            for number in range(latest.year, latest.year - YEARS_BACK_MAX - 1, -1):
                with suppress(ValueError):
                    if (found := date(number, month, int(day))) <= latest:
                        return found
    raise ValueError(numbers)
