"""The home's record of its scheduled backups: one small file for each path. Every function blocks.

The system's scheduler starts the runs (runtime/schedulers.py). This record lets any command tell that they are missing.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, Literal

import msgspec

from dds.primitives.hashing import sha256
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import Home, private_directory

Interval = Literal["hour", "day", "week"]

HOUR_MS: Final = 3_600_000
INTERVALS_MS: Final[dict[Interval, int]] = {"hour": HOUR_MS, "day": 24 * HOUR_MS, "week": 7 * 24 * HOUR_MS}
NAME_CHARS: Final = 16


class Timing(msgspec.Struct, frozen=True):
    """In local time. An interval ignores the fields that it does not need."""

    every: Interval
    weekday: int  # Monday is 0
    hour: int
    minute: int


class Schedule(msgspec.Struct, frozen=True):
    path: str  # absolute, as typed
    timing: Timing
    cost_max: int | None  # base units for one run; None until the first backup has shown the cost
    history: bytes
    label: str  # of that history
    last_run_ms: int  # when the last backup of this path ended, whoever started it
    problem: str = ""  # why that one failed
    name: str = ""  # --name, if it was given
    bytes_per_s_max: int = 0
    machine: str = ""  # $DDS_MACHINE
    is_confirmed: bool = False  # the scheduler has accepted it, perhaps with earlier options
    has_run_unattended: bool = False  # as by a cron line


def schedules_dir(home: Home) -> Path:
    return home.root / "schedules"


def read_schedules(home: Home) -> list[Schedule]:
    return sorted(filter(None, map(_read, schedules_dir(home).glob("*.json"))), key=lambda each: each.path)


def read_schedule(home: Home, path: str) -> Schedule | None:
    return _read(schedule_file(home, path))


def save_schedule(home: Home, schedule: Schedule) -> None:
    """Raises ConfigError."""
    private_directory(schedules_dir(home))
    write_atomic(schedule_file(home, schedule.path), msgspec.json.encode(schedule))


def delete_schedule(home: Home, path: str) -> None:
    """Raises StorageError."""
    with disk_errors(f"deleting the schedule of {path}"):
        schedule_file(home, path).unlink(missing_ok=True)


def schedule_file(home: Home, path: str) -> Path:
    return schedules_dir(home) / f"{sha256(os.fsencode(path)).hex()[:NAME_CHARS]}.json"


def _read(file: Path) -> Schedule | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=Schedule)
    except OSError, msgspec.DecodeError:
        return None
