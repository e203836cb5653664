"""Records how a backup has ended, and delivers the alerts. Nobody watches a nightly run, and its home may have no daemon.

Source: docs/manual/backups.md, "Alerts".
"""

from __future__ import annotations

import asyncio
import os
import shlex
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from pathlib import Path

from msgspec import structs

from dds.client.alerts.backups import FAILED, note_failure
from dds.client.alerts.notices import leave_notice, withdraw_notice
from dds.client.session import ClientSession, open_client
from dds.client.undo.watch import Watch
from dds.primitives.errors import DDSError, InputError
from dds.primitives.text import printable
from dds.protocol.histories import History
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sources import source_of, typed_path
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home
from dds.storage.homes.schedules import Schedule, read_schedule, save_schedule


@asynccontextmanager
async def reporting(client: ClientSession, source: Path, *, is_unattended: bool) -> AsyncIterator[None]:
    """Around one backup."""

    async def report(error: DDSError | None) -> None:
        now_ms = client.network.now_ms()
        await asyncio.to_thread(_note, client.home, client.catalog, source, error, now_ms, is_unattended=is_unattended)
        with suppress(DDSError):  # the next run tries again
            await Watch(client.home, lambda: nullcontext(client)).tell(client.catalog, now_ms)

    try:
        yield
    except DDSError as error:
        await report(error)
        raise
    await report(None)


async def report_unconnected(home: Home, sources: Sequence[Path], error: DDSError, *, is_unattended: bool) -> None:
    """For backups that got no session. A webhook may be reachable all the same."""
    with suppress(DDSError), await asyncio.to_thread(Catalog, home.catalog_file) as catalog:
        for source in sources:
            await asyncio.to_thread(_note, home, catalog, source, error, wall_clock_ms(), is_unattended=is_unattended)
        await Watch(home, lambda: open_client(home)).tell(catalog, wall_clock_ms())


def forget_failure(home: Home, path: str, history: bytes = b"") -> None:
    """Blocks."""
    for about in (printable(path), history.hex()):
        withdraw_notice(home, FAILED, about=about)


def _note(home: Home, catalog: Catalog, source: Path, error: DDSError | None, now_ms: int, *, is_unattended: bool) -> None:
    """A path without a history may be a typing error, so its failure is an alert only if nobody has seen it."""
    path = typed_path(source)
    if (schedule := read_schedule(home, path)) is not None:
        has_run = schedule.has_run_unattended or is_unattended
        problem = "" if error is None else printable(error.message)
        with suppress(DDSError):
            save_schedule(home, structs.replace(schedule, last_run_ms=now_ms, problem=problem, has_run_unattended=has_run))
    if error is None:
        forget_failure(home, path)
        return
    backups = []
    with suppress(DDSError):
        backups = [each for each in catalog.histories.from_path(source_of(source))[:1] if each.retention is not None]
    if (backups or schedule) and isinstance(error, InputError) and not error.hint and not os.path.exists(source):
        error.hint = _missing_hint(path, backups[0] if backups else None, schedule)
    if backups:
        note_failure(home, backups[0], error, now_ms)
    elif is_unattended or schedule is not None:
        found = printable(f"the backup of {path} has failed: {error.message}")
        leave_notice(home, FAILED, found, printable(error.hint or "run it again"), now_ms, about=printable(path))


def _missing_hint(path: str, history: History | None, schedule: Schedule | None) -> str:
    label = shlex.quote(history.full_label) if history else ""
    moved = "dds backup NEW_PATH" + f" --name {label}" * bool(label)
    if schedule is None:
        ending = f"if it is gone for good, run: dds backup {label} --ended"
    else:
        moved += f" --every {schedule.timing.every}"
        ending = f"then, or if it is gone for good, run: dds backup {shlex.quote(path)} --every off"
    return printable(f"if its disk is not mounted, mount it; if it was renamed or moved, run: {moved}; {ending}")
