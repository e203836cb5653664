"""A time that DDS prints selects what it was printed for, in any zone, and no text crashes the parser."""

import shlex
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import formatdate
from zoneinfo import ZoneInfo

from hypothesis import given
from hypothesis import strategies as st

from dds.api.results import moment
from dds.primitives.errors import InputError
from dds.runtime.dates import date_text, date_texts, exact_text, iso_text, span_text
from dds.runtime.time_parsing import parse_span
from dds.s3.core.dates import iso_date

NAMES = "UTC Europe/Berlin Europe/Dublin America/Chicago America/Havana America/Sao_Paulo America/Santiago America/St_Johns"
MORE_NAMES = "Asia/Kolkata Asia/Kathmandu Asia/Shanghai Australia/Lord_Howe Pacific/Kiritimati Africa/Casablanca"
ZONES = st.sampled_from(f"{NAMES} {MORE_NAMES}".split()).map(ZoneInfo)
NOW_MS = int(datetime(2027, 1, 16, tzinfo=UTC).timestamp()) * 1000
HOUR_MS = 3_600_000
CHANGES = ("2026-03-08T07", "2026-03-29T01", "2026-04-04T15", "2026-04-05T03", "2026-10-25T01", "2026-11-01T06")  # of clocks
TIMES = st.integers(NOW_MS - 20_000 * HOUR_MS, NOW_MS - HOUR_MS) | st.builds(
    lambda change, offset_ms: int(datetime.fromisoformat(f"{change}Z").timestamp()) * 1000 + offset_ms,
    st.sampled_from(CHANGES),
    st.integers(-12, 12).map(lambda quarters: quarters * HOUR_MS // 4) | st.integers(-3 * HOUR_MS, 3 * HOUR_MS),
)


@given(TIMES, st.sets(st.integers(0, 3) | st.integers(0, 2000) | st.integers(0, 200_000), min_size=1), ZONES)
def test_each_printed_time_of_a_history_selects_its_own_version(start_ms, offsets_ms, zone):
    versions = [start_ms + each for each in offsets_ms]
    for time_ms, text in date_texts(versions, zone).items():
        for printed in (text, exact_text(time_ms), time_ms):
            span = parse_span(printed, NOW_MS, zone)
            assert [each for each in versions if span.first_ms <= each <= span.last_ms] == [time_ms], printed
        assert shlex.split(exact_text(time_ms)) == [shlex.quote(exact_text(time_ms))]


@given(TIMES, ZONES)
def test_every_format_covers_exactly_its_unit(time_ms, zone):
    log = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    units_ms = {date_text(time_ms, zone): 60_000, log: 1, moment(time_ms): 1 if time_ms % 1000 else 1000}
    units_ms |= dict.fromkeys([iso_text(time_ms), iso_date(time_ms), formatdate(time_ms // 1000, usegmt=True)], 1000)
    for printed, unit_ms in units_ms.items():
        span = parse_span(printed, NOW_MS, zone)
        assert (span.first_ms, span.last_ms + 1) == (time_ms - time_ms % unit_ms, span.first_ms + unit_ms), printed
        assert parse_span(span_text(span, zone), NOW_MS, zone) == span


@given(TIMES, ZONES, ZONES)
def test_a_time_from_another_zone_is_right_unless_zones_share_its_abbreviation(time_ms, there, here):
    text = date_text(time_ms, there)
    if not text.endswith(("CST", "CDT", "IST")):
        assert parse_span(text, NOW_MS, here).first_ms == time_ms - time_ms % 60_000


PIECES = "2026-10-25|02:30|18.30|:|.|,|-|+|T|Z|0|12|9999|am|pm|CET|Jan|mar|Sun|/|@|ago|h|yesterday|(|a/b|²|٣|\0| | | "


@given(st.lists(st.sampled_from(PIECES.split("|"))).map("".join) | st.text() | st.integers() | st.floats(), ZONES)
def test_any_input_is_read_or_refused(when, zone):
    with suppress(InputError):
        assert 0 <= parse_span(when, NOW_MS, zone).first_ms <= NOW_MS
