"""Times as people type them, and as DDS and other programs print them."""

import re
from datetime import UTC, date, datetime, timedelta, timezone
from zoneinfo import ZoneInfo, available_timezones

import pytest

from dds.primitives.errors import InputError
from dds.primitives.time_span import Span
from dds.runtime.dates import date_text, iso_text
from dds.runtime.time_parsing import parse_moment, parse_span

BERLIN = ZoneInfo("Europe/Berlin")
NOW_MS = int(datetime(2027, 1, 16, 13, 5, tzinfo=UTC).timestamp()) * 1000


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        (
            ["2 hours ago", " 2  Hours AGO", "2h", "-2h", "120 minutes ago", "12:05", "today at 12:05 pm"],
            "2027-01-16T11:05:00Z",
        ),
        (["an hour ago", "2027-01-16T12:05:00Z", "2027-01-16 12:05 UTC", "2027-01-16T14:05+02:00"], "2027-01-16T12:05:00Z"),
        (["yesterday", "1 day ago", "yesterday 14:05", "yesterday 2:05pm", "2027-01-15 14:05 CET"], "2027-01-15T13:05:00Z"),
        (["today", "2027-01-16", "12am"], "2027-01-15T23:00:00Z"),
        (["yesterday 6pm", "yesterday at 6 PM"], "2027-01-15T17:00:00Z"),
        (["last week", "1 week ago"], "2027-01-09T13:05:00Z"),
    ],
)
def test_spellings(texts, expected):
    assert {text: iso_text(parse_moment(text, NOW_MS, BERLIN)) for text in texts} == dict.fromkeys(texts, expected)


@pytest.mark.parametrize("zone", [BERLIN, ZoneInfo("America/Sao_Paulo"), ZoneInfo("Asia/Kathmandu")])
@pytest.mark.parametrize("hour", [0, 1])
def test_a_printed_time_is_read_back_also_when_summer_time_ends(zone, hour):
    time_ms = int(datetime(2026, 10, 25, hour, 30, tzinfo=UTC).timestamp()) * 1000
    assert parse_moment(date_text(time_ms, zone), NOW_MS, zone) == time_ms


@pytest.mark.parametrize("text", ["", "soon", "2", "25:00", "2027-13-01", "01/02/2027", "12:00 PST", "9" * 99, "2027-01-17"])
def test_what_is_unclear_or_ahead_is_refused(text):
    with pytest.raises(InputError):
        parse_moment(text, NOW_MS, BERLIN)


MINUTE_MS = NOW_MS - 86_400_000 + 16_500_000  # 2027-01-15 18:40 in Berlin
SPELLINGS = {
    (0, 60_000): """2027-01-15 18.40 | yesterday 18.40 | yesterday 6.40pm | 18:40 yesterday | yesterday 18h40 | 2027-01-15T18.40
        | 2027-01-15 1840 | 2027-W02-5T18:40 | 15.01.2027, 18:40 | 15.01.2027 18.40 | 15/01/2027 18:40 | 1/15/2027, 6:40 PM
        | Jan 15, 2027, 6:40\u202fPM | January 15th, 2027 at 6:40 p.m. | 15 janv. 2027, 18:40 | Jan 15 18:40
        | 2027-01-15 12:40 EST | 2027-01-15 19:40 CEST | 2027-01-15 23:25 +0545 | 2027-01-15 14:40 -03 | 2027-01-15 18:40 GMT+1
        | 2027-01-16 02:40 Asia/Tokyo | 2027-01-15 23:10 +0530 IST | '2027-01-15 18:40'""",
    (7000, 1000): """Fri Jan 15 18:40:07 CET 2027 | Fri Jan 15 06:40:07 PM CET 2027 | Fri, 15 Jan 2027 17:40:07 GMT
        | Jan 15 18:40:07 | 2027-01-15T18:40:07+0100 | Fri 2027-01-15 18:40:07 CET | 2027/01/15 18:40:07 | 20270115T174007Z
        | 2027-01-15T17:40:07.000Z | 2027-01-15 18:40:07.000000000 | @1800034807 | 1800034807 | 2027-01-15 18.40.07""",
    (7250, 1): """Jan 15 18:40:07.250999 | 2027-01-15T18:40:07,250999999+01:00 | 2027-01-15 18:40:07.25 +0100 CET
        | 2027-01-15 14:40:07.25 -0300 -03 | 1800034807250 | 1800034807250999 | 1800034807.250999 | @1800034807.25""",
}


@pytest.mark.parametrize(("start_ms", "length_ms"), SPELLINGS)
def test_a_time_covers_the_unit_in_which_it_is_written(start_ms, length_ms):
    texts = [each.strip() for each in SPELLINGS[start_ms, length_ms].split("|")]
    expected = Span(MINUTE_MS + start_ms, MINUTE_MS + start_ms + length_ms - 1)
    assert {text: parse_span(text, NOW_MS, BERLIN) for text in texts} == dict.fromkeys(texts, expected)


@pytest.mark.parametrize(
    ("when", "expected"),
    [
        ("1h 30min ago", "2027-01-16T11:35:00Z"),
        ("1 day and 2 hours ago", "2027-01-15T11:05:00Z"),
        ("2027-01-15", "2027-01-14T23:00:00Z"),
        ("15 Jan 2027 UTC", "2027-01-15T00:00:00Z"),
        ("Dec 31", "2026-12-30T23:00:00Z"),
        ("Feb 29", "2024-02-28T23:00:00Z"),
        (date(2027, 1, 15), "2027-01-14T23:00:00Z"),
        (datetime(2027, 1, 15, 18, 40, 0, 5000), "2027-01-15T17:40:00Z"),
        (datetime(2026, 10, 25, 2, 30, 0, 5000, fold=1), "2026-10-25T01:30:00Z"),
        (MINUTE_MS, "2027-01-15T17:40:00Z"),
    ],
)
def test_a_date_an_age_and_a_python_value_are_one_instant(when, expected):
    span = parse_span(when, NOW_MS, BERLIN)
    assert (iso_text(span.first_ms), span.last_ms) == (expected, span.first_ms)


BROKEN = """2027-01-15 18.5 | 2027-01-15 18:30.5 | 2027-01-15 18 30 | 2027-01-15 18-05 | 2027-01-15 18,30 | 2027-01-15+02:00
    | 2027-01-15 18:30 XYZ | 2027-01-15 18:30 UTC x | 2027-01-15 18:30x | 2027-01-15 18:30 +0200 CET | 2027-01-15 13:00 am
    | 2027-01-15 10:05-10:10 | 2027-01-15 10:05 11:05 | 2027-01-15 10:05 2026 | 2027-01-15 10:05 Mars/Base | 2027-01
    | 2 hours ago today | 2 hours 5 | in 2 hours | Jan 2027 | Jan 17 10:00:00 | 15 16 Jan 2027 | 0001-01-01 00:00
    | 2027-01-15 25:00 pm | 5 ago | 15.01.27 | 180003480725"""


@pytest.mark.parametrize("text", [each.strip() for each in BROKEN.split("|")])
def test_nothing_is_read_in_part(text):
    with pytest.raises(InputError):
        parse_span(text, NOW_MS, BERLIN)


@pytest.mark.parametrize(
    ("text", "why", "meanings"),
    [
        ("2026-10-25 02:30", "happened twice", ["2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"]),
        ("2026-03-29 02:30", "did not exist", ["2026-03-29T01:30:00Z"]),
        ("2027-01-10 12:00 PST", "several zones", ["2027-01-10T20:00:00Z", "2027-01-10T04:00:00Z"]),
        ("01/02/2026", "the day or the month", ["2026-01-31T23:00:00Z", "2026-01-01T23:00:00Z"]),
        ("01/02/2026 10:30", "the day or the month", ["2026-02-01T09:30:00Z", "2026-01-02T09:30:00Z"]),
        ("10.01", "a date or a time", ["2027-01-16T09:01:00Z", "2027-01-09T23:00:00Z"]),
        ("01.02.26", "a date or a time", ["2027-01-16T00:02:26Z", "2026-01-31T23:00:00Z"]),
        ("Mon Jan 15 18:40:07 CET 2027", "is a Friday", ["2027-01-15T17:40:07Z"]),
        ("Jan 15 18:40:07 host dds[7]: stored", "not a time", ["2027-01-15T17:40:07Z", "2027-01-16T13:05:00Z"]),
    ],
)
def test_a_refusal_shows_forms_that_work(text, why, meanings):
    with pytest.raises(InputError, match=why) as refused:
        parse_span(text, NOW_MS, BERLIN)
    forms = re.findall(r'"(.*?)"', refused.value.hint)
    assert [iso_text(parse_moment(each, NOW_MS, BERLIN)) for each in forms] == meanings


def test_the_long_name_of_a_zone_on_windows_is_read():
    zone = timezone(timedelta(hours=1), "W. Europe Standard Time")
    assert parse_moment(date_text(MINUTE_MS, zone), NOW_MS, zone) == MINUTE_MS


def test_every_abbreviation_of_the_tz_database_has_its_offset():
    for zone in available_timezones():
        for month in (1, 7):
            moment = datetime(2027, month, 15, 12, tzinfo=ZoneInfo(zone))
            if moment.tzname().isalpha():
                text = f"{moment:%F %R %z %Z}"
                assert parse_moment(text, NOW_MS + 300 * 86_400_000, BERLIN) == moment.timestamp() * 1000, zone


@pytest.mark.parametrize("name", ["CST", "CDT", "IST", "PST"])
def test_an_abbreviation_of_several_zones_is_refused(name):
    with pytest.raises(InputError, match="several zones"):
        parse_span(f"2027-01-10 12:00 {name}", NOW_MS, BERLIN)


@pytest.mark.parametrize("word", ["monday", "yesterday", "utc", "noon", "pm", "year", "de", "at", "second", "one"])
@pytest.mark.parametrize("form", ["{} 5", "5 {} 2026", "Mon {} 5 10:00", "{} 5 Jan 2027", "5 1 {}"])
def test_no_other_word_is_taken_for_a_month_or_a_weekday(word, form):
    with pytest.raises(InputError):
        parse_span(form.format(word) + " 10:00" * (":" not in form), NOW_MS, BERLIN)
