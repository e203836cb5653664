"""Installs, examines and removes a home's scheduled backups. Every function blocks.

Source: docs/manual/backups.md, "Schedules".
"""

from __future__ import annotations

import os
import re
import time
from dataclasses import dataclass
from typing import Final

from msgspec import structs

from dds import platforms
from dds.primitives.errors import InputError, NotFoundError, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN, format_tokens
from dds.primitives.units import GIB
from dds.runtime.processes import python_command
from dds.runtime.schedulers import Job, cron_line, install, next_run_ms, system_scheduler, timing_text, uninstall
from dds.runtime.services import quoted_word
from dds.storage.client_state.sources import MACHINE_VARIABLE, typed_path
from dds.storage.homes.home import Home
from dds.storage.homes.schedules import (
    INTERVALS_MS,
    Interval,
    Schedule,
    Timing,
    delete_schedule,
    read_schedule,
    read_schedules,
    save_schedule,
    schedule_file,
    schedules_dir,
)

HOUR: Final = 4  # after any change of daylight saving time, which may skip an hour
BYTES_PER_TOKEN: Final = 50 * GIB  # about what a token stores for a backup's term, at the starting price
SLUG_CHARS_MAX: Final = 32
DIGEST_CHARS: Final = 8
_INTERVALS: Final[dict[str, Interval]] = {
    **dict.fromkeys(("hour", "hourly", "1h", "1hour"), "hour"),
    **dict.fromkeys(("day", "daily", "night", "nightly", "1d", "1day", "24h"), "day"),
    **dict.fromkeys(("week", "weekly", "1w", "1week", "7d", "7days"), "week"),
}
OFF: Final = ("off", "never", "none")


@dataclass(frozen=True, slots=True)
class Wish:
    """What the user has given. Everything else is as in the path's earlier schedule."""

    every: Interval
    at: tuple[int, int] | None = None  # hour and minute
    cost_max: int | None = None
    name: str = ""
    bytes_per_s_max: int | None = None


@dataclass(frozen=True, slots=True)
class Installed:
    schedule: Schedule
    notes: list[str]
    failure: UnavailableError | None = None  # the scheduler has not confirmed it


def parse_interval(text: str) -> Interval | None:
    """None means off. Raises InputError."""
    if (word := text.lower().replace(" ", "")) not in (*_INTERVALS, *OFF):
        raise InputError(f"cannot back up every {text[:40]!r}", hint="choose hour, day or week; off removes the schedule")
    return _INTERVALS.get(word)


def parse_time_of_day(text: str) -> tuple[int, int]:
    """Raises InputError."""
    if not (found := re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])", text.strip())):
        raise InputError(f"not a time of day: {text[:40]!r}", hint="for example 02:30 or 18:00")
    return int(found[1]), int(found[2])


def plan_schedule(home: Home, path: str, wish: Wish, now_ms: int) -> Schedule:
    """Call it before the first backup, which may take days. Raises InputError if the scheduler cannot run it."""
    for text in (path, str(home.root), wish.name):
        quoted_word(text)
    earlier = read_schedule(home, path)
    spread = Timing(wish.every, time.localtime(now_ms // 1000).tm_wday, HOUR, _digest(home, path)[-1] % 60)
    timing = spread if earlier is None else structs.replace(earlier.timing, every=wish.every)
    if wish.at is not None:
        timing = structs.replace(timing, hour=wish.at[0], minute=wish.at[1])
    given = {"cost_max": wish.cost_max, "name": wish.name or None, "bytes_per_s_max": wish.bytes_per_s_max}
    planned = structs.replace(
        earlier or Schedule(path, timing, None, b"", "", now_ms),
        timing=timing,
        machine=os.environ.get(MACHINE_VARIABLE, "").strip(),
        **{key: value for key, value in given.items() if value is not None},
    )
    system_scheduler().files(job_of(home, planned))
    return planned


def default_limit(first_cost: int, source_bytes: int) -> int:
    """In whole tokens. The size counts too: the first run of a source that is stored already costs almost nothing."""
    return max(-(-first_cost // TOKEN), -(-source_bytes // BYTES_PER_TOKEN), 1) * TOKEN


def install_schedule(home: Home, schedule: Schedule) -> Installed:
    """The record comes first, so that no job runs which the home cannot list or remove. Raises LocalError."""
    save_schedule(home, schedule)
    job = job_of(home, schedule)
    try:
        notes = install(system_scheduler(), job)
    except UnavailableError as error:
        error.message = f"{schedule.path} is backed up, but not scheduled: {error.message}"
        error.hint = "run this command again in a login session, where the system's scheduler answers"
        if not platforms.IS_WINDOWS:
            error.hint += f"; or add this line with 'crontab -e': {cron_line(job)}"
        return Installed(schedule, [], error)
    save_schedule(home, schedule := structs.replace(schedule, is_confirmed=True))
    return Installed(schedule, notes)


def remove_schedule(home: Home, schedule: Schedule) -> None:
    """Raises LocalError, or UnavailableError if a scheduler that had the job does not confirm its removal."""
    try:
        uninstall(system_scheduler(), job_of(home, schedule))
    except UnavailableError as error:
        if schedule.is_confirmed:
            error.message = f"the schedule of {schedule.path} may still be active: {error.message}"
            record = schedule_file(home, schedule.path)
            error.hint = f"run this command again in a login session; if this machine has no scheduler, delete {record}"
            raise
    delete_schedule(home, schedule.path)


def schedule_facts(home: Home, schedule: Schedule, now_ms: int) -> dict[str, object]:
    """For JSON. `active` is the scheduler's answer. None: it gives none now, but something is known to start the runs."""
    scheduler, job = system_scheduler(), job_of(home, schedule)
    is_active = scheduler.is_enabled(job)
    if is_active is None and not (schedule.is_confirmed or schedule.has_run_unattended):
        is_active = False
    return {
        "path": schedule.path,
        "name": schedule.label,
        "every": schedule.timing.every,
        "when": timing_text(schedule.timing),
        "max_cost": schedule.cost_max,
        "last_run_ms": schedule.last_run_ms,
        "problem": schedule.problem or None,
        "next_run_ms": None if is_active is False else next_run_ms(schedule.timing, now_ms),
        "active": is_active,
        "command": list(job.command),
        "files": list(map(str, scheduler.files(job))),
    }


def find_schedule(home: Home, text: str) -> Schedule:
    """By its path, or else by its backup's name. Raises InputError or NotFoundError."""
    schedules, path = read_schedules(home), typed_path(text)
    found = [each for each in schedules if each.path == path]
    if not found and not os.path.lexists(text):
        found = [each for each in schedules if each.label == text]
    if not found:
        raise NotFoundError(f"no backup of {path} is scheduled", hint="list the schedules with: dds backup --schedules")
    if len(found) > 1:
        raise InputError(f"several backups are called {text}", hint=f"choose one: {', '.join(each.path for each in found)}")
    return found[0]


def job_of(home: Home, schedule: Schedule) -> Job:
    """A scheduler has no working directory, PATH or DDS_HOME of the user's. The other options are stored in the history."""
    words = ["--home", str(home.root), "backup", schedule.path, "--max-cost", _plain_tokens(schedule.cost_max or 0), "--quiet"]
    words += [f"--name={schedule.name}"] * bool(schedule.name)
    words += ["--limit-rate", f"{schedule.bytes_per_s_max}B/s"] * bool(schedule.bytes_per_s_max)
    command = python_command("dds.apps.cli.main", *words)
    slug = re.sub(r"[^a-z0-9]+", "-", os.path.basename(schedule.path).lower())[:SLUG_CHARS_MAX].strip("-")
    name = "-".join(filter(None, ("dds-backup", slug, _digest(home, schedule.path).hex()[:DIGEST_CHARS])))
    wait_minutes = INTERVALS_MS[schedule.timing.every] * 3 // 4 // 60_000  # so that it ends before the next run
    return Job(
        name,
        f"DDS backup of {schedule.path}",
        schedule.timing,
        command,
        [*command, "--wait", f"{wait_minutes}min"],
        {MACHINE_VARIABLE: schedule.machine} if schedule.machine else {},
        schedules_dir(home) / f"{name}.log",
    )


def _plain_tokens(amount: int) -> str:
    return format_tokens(amount).split()[0].replace(",", "")


def _digest(home: Home, path: str) -> bytes:
    """Includes the home, so that neither another home nor a copy of this one takes over its jobs."""
    return sha256(os.fsencode(f"{home.root}\0{path}"))
