"""Finds the scheduled backups that no longer run. It needs no earlier runs to know when one is due. All of it blocks.

Source: docs/manual/backups.md, "When a backup stops".
"""

from __future__ import annotations

import shlex
from typing import Final

from dds.client.alerts.backups import STOPPED
from dds.protocol.rhythm import has_stopped, is_overdue
from dds.protocol.verdict import Finding
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home
from dds.storage.homes.schedules import INTERVALS_MS, Schedule, read_schedules

SOURCE: Final = "schedules"


def schedule_sources(home: Home, catalog: Catalog, now_ms: int) -> dict[str, list[Finding]]:
    """For the channels. Leaves out the backups whose history reports the same."""
    sources: dict[str, list[Finding]] = {SOURCE: []}
    for each in read_schedules(home):
        if is_overdue(INTERVALS_MS[each.timing.every], each.last_run_ms, now_ms) and not _is_reported(catalog, each, now_ms):
            found = f"the scheduled backup of {each.path} has not run since {date_text(each.last_run_ms)}"
            sources[f"{SOURCE}/{each.path}"] = [Finding(STOPPED, found, reinstall_hint(each))]
    return sources


def reinstall_hint(schedule: Schedule) -> str:
    command = f"dds backup {shlex.quote(schedule.path)} --every"
    return f"if it has ended on purpose, run: {command} off; otherwise: {command} {schedule.timing.every}"


def _is_reported(catalog: Catalog, schedule: Schedule, now_ms: int) -> bool:
    history = catalog.histories.get(schedule.history)
    last = None if history is None else history.last_backup
    return history is not None and last is not None and has_stopped(history.beats_ms, last.note.last_put_ms, now_ms)
