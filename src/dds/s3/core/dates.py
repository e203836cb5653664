"""The date formats of S3."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Final
from wsgiref.handlers import format_date_time

_BASIC: Final = re.compile(r"[0-9]{8}T[0-9]{6}Z")


def http_date(at_ms: int) -> str:
    return format_date_time(at_ms // 1000)


def iso_date(at_ms: int) -> str:
    """In whole seconds, so that listings agree with Last-Modified."""
    return datetime.fromtimestamp(at_ms // 1000, UTC).isoformat()[:19] + ".000Z"


def basic_date(at_s: int) -> str:
    return datetime.fromtimestamp(at_s, UTC).strftime("%Y%m%dT%H%M%SZ")


def parse_date_s(text: str) -> int | None:
    """Seconds since 1970 of an HTTP date or of 20130524T000000Z; None if it is neither."""
    try:
        date = datetime.fromisoformat(text) if _BASIC.fullmatch(text) else parsedate_to_datetime(text)
        return int(date.replace(tzinfo=date.tzinfo or UTC).timestamp())
    except ValueError, OverflowError:
        return None
