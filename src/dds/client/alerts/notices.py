"""Notices: events that a home's owner must hear of, such as a large removal. Any process of the home may leave one.

Each is a small file, so writers need no lock. undo/watch.py delivers them, and `dds doctor` shows them.
Source: docs/manual/monitoring.md, "Alerts".
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from dds.primitives.errors import DDSError
from dds.primitives.hashing import sha256
from dds.primitives.units import GIB, MIB
from dds.runtime.logs import event
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import Home, private_directory

SHOWN_MS: Final = 14 * DAY_MS
NAME_CHARS: Final = 16
LARGE_PART: Final = 4  # a removal of 1/N of a home or store is large, unless it is below both of these minimums
LARGE_OBJECTS_MIN: Final = 5
LARGE_BYTES_MIN: Final = 16 * MIB
ALWAYS_LARGE_OBJECTS: Final = 10_000
ALWAYS_LARGE_BYTES: Final = 100 * GIB

_log: Final = logging.getLogger("dds.alerts")
_log.addHandler(logging.NullHandler())  # or a program without logging would print the bare code of each alert


@dataclass(frozen=True, slots=True)
class Notice:
    code: str
    about: str
    found: str
    todo: str
    since_ms: int  # a later one with the same code and subject is a new alert


def is_large_removal(removed: int, removed_bytes: int, left: int, left_bytes: int) -> bool:
    """`removed`: the objects that were deleted or overwritten within a day. `left`: those that remain."""
    is_many = removed >= LARGE_OBJECTS_MIN and removed * LARGE_PART >= removed + left
    is_much = removed_bytes >= LARGE_BYTES_MIN and removed_bytes * LARGE_PART >= removed_bytes + left_bytes
    return is_many or is_much or removed >= ALWAYS_LARGE_OBJECTS or removed_bytes >= ALWAYS_LARGE_BYTES


def leave_notice(home: Home, code: str, found: str, todo: str, now_ms: int, *, about: str = "") -> None:
    """Within a day, a repetition with the same `code` and `about` only changes the text. Blocks, and raises nothing."""
    path = _path(home, code, about)
    before = _read(path)
    if before is not None and 0 <= now_ms - before.since_ms < DAY_MS:
        since_ms = before.since_ms
    else:
        since_ms = now_ms
        event(_log, logging.WARNING, code, found=found, todo=todo)
    if (notice := Notice(code, about, found, todo, since_ms)) != before:
        with suppress(DDSError):  # the log has it
            private_directory(home.alerts_dir)
            write_atomic(path, msgspec.json.encode(notice))


def withdraw_notice(home: Home, code: str, *, about: str = "") -> None:
    """Blocks, and raises nothing."""
    with suppress(OSError):
        _path(home, code, about).unlink()


def read_notices(home: Home, now_ms: int) -> list[Notice]:
    """Return the recent ones, oldest first. Blocks."""
    notices = filter(None, map(_read, sorted(home.alerts_dir.glob("*.notice"))))
    return sorted((each for each in notices if now_ms - each.since_ms < SHOWN_MS), key=lambda each: each.since_ms)


def _path(home: Home, code: str, about: str) -> Path:
    return home.alerts_dir / f"{code}-{sha256(about.encode()).hex()[:NAME_CHARS]}.notice"


def _read(path: Path) -> Notice | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Notice)
    except OSError, msgspec.DecodeError:
        return None
