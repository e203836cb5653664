"""Times as people type them."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from dds.primitives.errors import InputError
from dds.primitives.moments import parse_moment
from dds.runtime.dates import date_text, iso_text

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
