"""Checks that the system's scheduler still has each of the home's scheduled backups."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dds.client.alerts.schedules import reinstall_hint
from dds.client.histories.scheduling import schedule_facts
from dds.primitives.text import printable
from dds.protocol.verdict import Check
from dds.runtime.dates import date_text
from dds.runtime.schedulers import timing_text
from dds.storage.homes.home import Home
from dds.storage.homes.schedules import read_schedules

SCHEDULE: Final = "schedule"
UNSCHEDULED: Final = "backup-unscheduled"


def check_schedules(home: Home, now_ms: int) -> Iterator[Check]:
    """Blocks."""
    for each in read_schedules(home):
        facts = schedule_facts(home, each, now_ms)
        if facts["active"] is False:
            found = printable(f"nothing starts the backup of {each.path}: its schedule is not active on this machine")
            yield Check(SCHEDULE, "warn", found, printable(reinstall_hint(each)), {"code": UNSCHEDULED, **facts})
        else:
            last = f"{'failed' if each.problem else 'last run'} {date_text(each.last_run_ms)}"
            yield Check(SCHEDULE, "ok", printable(f"{each.label} {timing_text(each.timing)}, {last}"), "", facts)
