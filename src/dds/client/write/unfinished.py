"""Lists and abandons a home's unfinished puts. Source: docs/manual/storing.md, "Long puts"."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

from dds.client.discovery.network import Network
from dds.client.objects.abandoned import daemons_drafts
from dds.client.objects.planner import Planner
from dds.client.objects.segment_lock import using_segments
from dds.client.payment.books import find_all
from dds.client.payment.executor import Executor
from dds.client.results import UnfinishedPut
from dds.ledger.records import RESERVATIONS
from dds.primitives.errors import InputError
from dds.primitives.ids import SegmentID
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.compaction_journal import try_lock
from dds.storage.client_state.put_jobs import IDLE_MS_MAX, JobNote
from dds.storage.client_state.sources import source_of
from dds.storage.disk.clock import wall_clock_ms


def unfinished_puts(catalog: Catalog) -> list[UnfinishedPut]:
    """The oldest first. Blocks."""
    return [
        UnfinishedPut(
            note.path,
            bool(note.key.salt),
            _is_running(catalog, note),
            min(note.done_bytes, note.total_bytes),
            note.total_bytes,
            note.began_ms,
            note.active_ms,
            note.active_ms + IDLE_MS_MAX,
        )
        for note in catalog.jobs.resumable(wall_clock_ms())
    ]


def stopped_puts(catalog: Catalog, path: str | Path) -> list[JobNote]:
    """Blocks. Raises InputError if the path has no unfinished put, or a running one."""
    notes = [each for each in catalog.jobs.resumable(wall_clock_ms()) if each.path == source_of(path)]
    if not notes:
        raise InputError(f"{path} has no unfinished put", hint="list them with: dds job list")
    if any(_is_running(catalog, each) for each in notes):
        raise InputError(f"a put of {path} is running", hint="stop it first")
    return notes


async def abandon_put(network: Network, catalog: Catalog, path: str | Path) -> int:
    """Release what only this path's unfinished put needs, and return the number of those segments. Call it through
    `ClientSession.abandon`, which reads the shared catalog first.

    Raises:
        InputError: as `stopped_puts`. RemoteError: the ledger is unreachable; it is safe to repeat.
    """
    catalog.check_writable()
    released = 0
    for note in await asyncio.to_thread(stopped_puts, catalog, path):
        if note.key.salt and not await asyncio.to_thread(catalog.jobs.is_disclosed, note.key.salt):
            await asyncio.to_thread(catalog.jobs.retire, note.key.salt, is_revoked=True)  # no later link opens what was sent
        if (ledger := network.configured_ledger()) is not None:
            segments = await asyncio.to_thread(_only_its_own, catalog, note)
            async with using_segments(catalog):
                released += len(await Planner(ledger, network.key, catalog, network, is_asked=True).release(segments))
            await asyncio.to_thread(catalog.drafts.forget, segments)
            made = await asyncio.to_thread(catalog.jobs.reservations, note.id)
            found = zip(made, await find_all(ledger, RESERVATIONS, made), strict=True)
            if left_open := [each for each, reservation in found if reservation is not None]:
                await Executor(ledger, network.key).cancel(left_open)
        await asyncio.to_thread(catalog.jobs.forget, note.id)
        with suppress(OSError):
            catalog.jobs.lock_file(note.id).unlink()
    return released


def _only_its_own(catalog: Catalog, note: JobNote) -> set[SegmentID]:
    own = {*catalog.jobs.unshared_segments(note.id), *catalog.drafts.of(note.id)}
    return own - catalog.drafts.of_other_jobs(note.id, wall_clock_ms()) - daemons_drafts(catalog)


def _is_running(catalog: Catalog, note: JobNote) -> bool:
    if catalog.refusal:
        return False
    with try_lock(catalog.jobs.lock_file(note.id), shared=False) as is_free:
        return not is_free
