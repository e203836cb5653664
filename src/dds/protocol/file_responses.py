"""Rules for serving a file over HTTP: ranges, entity tags, and what keeps a user's file from running scripts.

Source: RFC 9110, sections 13 and 14. Of several ranges only the first satisfiable one is sent; section 15.3.7 allows a subset.
"""

from __future__ import annotations

import re
from typing import Final

INERT: Final = "sandbox; default-src 'none'; img-src 'self' data:; media-src 'self'; style-src 'unsafe-inline'"
_TAG: Final = re.compile(r'(?:W/)?"[^"]*"')
_RANGE: Final = re.compile(r"([0-9]{0,100})-([0-9]{0,100})")


class RangeOutside(Exception):
    """Every requested range starts past the end of the file."""

    def __init__(self, size: int) -> None:
        super().__init__(f"the range is outside the file, which has {size} bytes")
        self.size = size


def lists_etag(listed: str, etag: str, *, is_strong: bool = False) -> bool:
    """Whether a list of tags names `etag`. If-None-Match compares weakly, If-Match strongly (RFC 9110, 8.8.3.2)."""
    if listed.strip() == "*":
        return True
    if is_strong:
        return not etag.startswith("W/") and etag in _TAG.findall(listed)
    return etag.removeprefix("W/") in (tag.removeprefix("W/") for tag in _TAG.findall(listed))


def read_range(text: str, if_range: str, etag: str, size: int) -> tuple[int, int] | None:
    """[start, stop), or None for the whole file: the header is malformed, If-Range names another version, or the file is
    empty (no Content-Range can describe it, and players open every file with `bytes=0-`).

    Raises:
        RangeOutside
    """
    unit, _, ranges = text.strip().partition("=")
    if unit.lower() != "bytes" or not size or (if_range and if_range.strip() != etag):
        return None
    spans = []
    for part in filter(None, map(str.strip, ranges.split(","))):
        match = _RANGE.fullmatch(part)
        if match is None or part == "-":
            return None
        first, last = match.groups()
        if not first:
            spans.append((max(0, size - int(last)), size))
        elif not last or int(first) <= int(last):
            spans.append((int(first), min(int(last) + 1, size) if last else size))
        else:
            return None
    found = next(((start, stop) for start, stop in spans if start < stop), None)
    if spans and found is None:
        raise RangeOutside(size)
    return found
