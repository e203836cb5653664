"""Conditional requests and byte ranges. Source: RFC 9110, sections 13 and 14, and the Amazon S3 API Reference."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from dds.s3.core.dates import parse_date_s
from dds.s3.core.errors import S3Error, invalid_argument, no_such_key

_RANGE: Final = re.compile(r"bytes=([0-9]{0,100})-([0-9]{0,100})")


def matches(listed: str, etag: str) -> bool:
    """Whether a list of entity tags names `etag`. S3 accepts them without quotes."""
    return any(tag.strip().removeprefix("W/").strip('"') in ("*", etag) for tag in listed.split(","))


def failed(condition: str) -> S3Error:
    return S3Error("PreconditionFailed", "At least one of the pre-conditions you specified did not hold", Condition=condition)


def is_modified(headers: Mapping[str, str], etag: str, modified_ms: int, prefix: str = "") -> bool:
    """Evaluates the conditions of a read; False means 304. `prefix`: of the header names, for the source of a copy."""
    modified_s = modified_ms // 1000
    if listed := headers.get(f"{prefix}if-match"):
        if not matches(listed, etag):
            raise failed(f"{prefix}If-Match")
    elif (limit_s := _date_s(headers, f"{prefix}if-unmodified-since")) is not None and modified_s > limit_s:
        raise failed(f"{prefix}If-Unmodified-Since")
    if listed := headers.get(f"{prefix}if-none-match"):
        return not matches(listed, etag)
    since_s = _date_s(headers, f"{prefix}if-modified-since")
    return since_s is None or modified_s > since_s


def _date_s(headers: Mapping[str, str], name: str) -> int | None:
    return parse_date_s(headers[name]) if name in headers else None


def check_write(headers: Mapping[str, str], key: str, etag: str | None) -> None:
    """Evaluates the conditions of a write. `etag`: of the object that it would replace, if there is one."""
    if listed := headers.get("if-match"):
        if etag is None:
            raise no_such_key(key)
        if not matches(listed, etag):
            raise failed("If-Match")
    if etag is not None and (listed := headers.get("if-none-match")) and matches(listed, etag):
        raise failed("If-None-Match")


def check_delete(listed: str, etag: str | None) -> None:
    """If-Match. Deleting one version of what is gone already succeeds, so that it can be repeated; `*` asks that it exists."""
    if listed.strip() == "*" if etag is None else not matches(listed, etag):
        raise failed("If-Match")


def read_range(headers: Mapping[str, str], size: int, etag: str, modified_ms: int) -> tuple[int, int] | None:
    """[start, stop), or None for the whole object. Like S3, ignores a malformed header and one with several ranges."""
    match = _RANGE.fullmatch(headers.get("range", ""))
    if match is None or not any(match.groups()):
        return None
    version = headers.get("if-range")
    if version and version.strip('"') != etag and parse_date_s(version) != modified_ms // 1000:
        return None
    first, last = match.groups()
    if first and last and int(first) > int(last):
        return None
    if not size and not first and int(last):  # the last bytes of an empty object are all of it
        return None
    start = int(first) if first else max(0, size - int(last))
    if start >= size:
        raise _unsatisfiable(match[0], size)
    return start, min(int(last) + 1, size) if first and last else size


def copy_range(text: str | None, size: int) -> tuple[int, int]:
    """[start, stop) of x-amz-copy-source-range."""
    if text is None:
        return 0, size
    match = _RANGE.fullmatch(text)
    if match is None or not all(match.groups()) or int(match[1]) > int(match[2]):
        raise invalid_argument("x-amz-copy-source-range", text, "The range must be of the form bytes=first-last")
    if int(match[2]) >= size:
        raise invalid_argument(
            "x-amz-copy-source-range", text, f"Range specified is not valid for source object of size: {size}"
        )
    return int(match[1]), int(match[2]) + 1


def _unsatisfiable(text: str, size: int) -> S3Error:
    headers = {"Content-Range": f"bytes */{size}"}
    return S3Error(
        "InvalidRange", "The requested range is not satisfiable", headers, RangeRequested=text, ActualObjectSize=str(size)
    )
