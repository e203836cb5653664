"""Paging through a sorted map as S3 does. A common prefix costs one seek, however many keys it stands for."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final, Generic, TypeVar

from dds.protocol.buckets.frames import Frame, NotLoaded
from dds.wire.buckets import text_bytes

T = TypeVar("T")
AFTER_ALL: Final = b"\xff"  # no UTF-8 text has this byte
SCAN_ROWS_FIRST: Final = 4  # few after a seek, because the next key may cause another seek
SCAN_ROWS_MAX: Final = 512

Scan = Callable[[bytes, bytes, int], list[tuple[bytes, bytes]]]


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    items: list[T]
    prefixes: list[str]
    is_truncated: bool
    last: str  # the last key or common prefix; the next page comes after it


def rows_under(scan: Scan, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows under `prefix`, from `start` on. `prefix` must not end in AFTER_ALL."""
    start, stop, count = max(start, prefix), prefix[:-1] + bytes([prefix[-1] + 1]), SCAN_ROWS_FIRST
    while True:
        rows = scan(start, stop, count)
        yield from rows
        if len(rows) < count:
            return
        start, count = rows[-1][0] + b"\0", min(4 * count, SCAN_ROWS_MAX)


def list_page(scan: Scan, base: bytes, prefix: str, delimiter: str, after: bytes, limit: int) -> Page[tuple[str, bytes]]:
    """List the rows whose keys are `base` plus a name. A zero byte ends the name; `after` may extend past it."""
    items: list[tuple[str, bytes]] = []
    prefixes: list[str] = []
    last = ""
    try:
        for name, value in _entries(scan, base, prefix, delimiter, after) if limit > 0 else ():
            if len(items) + len(prefixes) == limit:
                return Page(items, prefixes, True, last)
            last = name
            if value is None:
                prefixes.append(name)
            else:
                items.append((name, value))
    except NotLoaded as miss:
        if delimiter:
            miss.skips = partial(_is_in_one_prefix, len(base + text_bytes(prefix)), text_bytes(delimiter))
        raise
    return Page(items, prefixes, False, last)


def _is_in_one_prefix(offset: int, delimiter: bytes, frame: Frame) -> bool:
    at = frame.start.find(delimiter, offset)
    return at >= 0 and frame.stop.startswith(frame.start[: at + len(delimiter)])


def _entries(scan: Scan, base: bytes, prefix: str, delimiter: str, after: bytes) -> Iterator[tuple[str, bytes | None]]:
    """A common prefix has no value."""
    start = base + after + b"\0"
    while True:
        for key, value in rows_under(scan, base + text_bytes(prefix), start):
            name = key[len(base) :].partition(b"\0")[0].decode()
            at = name.find(delimiter, len(prefix)) if delimiter else -1
            if at < 0:
                yield name, value
                continue
            common = name[: at + len(delimiter)]
            if common.encode() > after:
                yield common, None
            start = base + common.encode() + AFTER_ALL
            break
        else:
            return
