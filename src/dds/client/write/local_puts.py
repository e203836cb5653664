"""Finds, uploads or discards content that was put with `--ack local` and so far exists only on this machine.

Reads the daemon's queue from disk, so it works without a running daemon. node/origin/packs.py schedules the upload.
Source: docs/spec/origin.md, "Small puts go together".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final

from dds.client.discovery.network import Network
from dds.client.results import Progress
from dds.client.write.origin_client import POLL_S, OriginClient, own_daemon
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, UnavailableError
from dds.protocol.references import Reference, Role, united
from dds.storage.client_state.catalog import ContentNote
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home
from dds.storage.node_state.origin_jobs import HeldPut, JobDirectory, held_puts
from dds.wire.origin import DONE, FAILED, WAITING

if TYPE_CHECKING:
    from dds.client.objects.removal import RemovalPlan

SEND_HINT: Final = "so far it is only on this machine; upload it with: dds daemon send"
LOST_HINT: Final = "it was damaged on this machine's disk before it was sent: put it again"


def held_here(home: Home, contents: Collection[CID] | None = None) -> list[HeldPut]:
    """Return the queued puts of `contents`, or all of them, oldest first."""
    return [held for held in held_puts(home.node.origin_dir) if contents is None or held.content in contents]


def hint_of(home: Home, content: CID) -> str | None:
    """Return advice for an object that no node has, or None if it is not in this home's queue."""
    held = held_here(home, [content])
    if not held:
        return None
    return LOST_HINT if all(each.problem for each in held) else SEND_HINT


def reference_of_held(held: HeldPut) -> Reference:
    return Reference(Role.PUT, "", held.name, held.created_ms)


def notes_of(held: Iterable[HeldPut]) -> list[ContentNote]:
    """Convert queued puts to catalog entries, one per object."""
    found: dict[CID, ContentNote] = {}
    for each in held:
        earlier = found[each.content].references if each.content in found else ()
        note = ContentNote(each.content, each.name, each.size_bytes, each.class_name, each.kind, each.created_ms)
        found[each.content] = note.stating(united([*earlier, reference_of_held(each)]))
    return list(found.values())


def removal_of_held(held: Iterable[HeldPut]) -> RemovalPlan:
    """Return the removal plan for queued puts, which have cost nothing."""
    from dds.client.objects.removal import RemovalPlan

    return RemovalPlan(notes_of(held), 0, 0, 0, 0, None, [], [])


async def give_up(home: Home, network: Network, held: Iterable[HeldPut]) -> None:
    """Cancel queued puts. An object that the daemon has uploaded meanwhile stays in the catalog like any other.

    Raises:
        StorageError, RemoteError
    """
    jobs: dict[CID, list[str]] = {}
    for each in held:
        jobs.setdefault(each.content, []).append(each.job)
    for content, names in jobs.items():
        try:
            async with own_daemon(home, network) as origin:
                await origin.forget(content)
        except InputError:  # no daemon is running; it will see this when it starts
            directory = await asyncio.to_thread(JobDirectory, home.node.origin_dir)
            for name in names:
                await asyncio.to_thread(directory.give_up, name, wall_clock_ms())


async def send_held(home: Home, network: Network, progress: Callable[[Progress], None]) -> list[CID]:
    """Upload all queued puts now, wait for them, and return their ContentIDs.

    Raises:
        InputError: no daemon is running.
        UnavailableError: an attempt failed; the daemon keeps retrying.
    """
    async with own_daemon(home, network) as origin:
        return await _send(origin, progress)


async def _send(origin: OriginClient, progress: Callable[[Progress], None]) -> list[CID]:
    jobs = {job.job: job for job in await origin.send_now()}
    pending = set(jobs)
    while pending:
        now = {job.job: job for job in await origin.jobs()}
        jobs |= {name: now[name] for name in pending if name in now}
        pending = {name for name in pending if name in now and now[name].state not in (DONE, FAILED)}
        sizes = {name: job.content_bytes for name, job in jobs.items()}
        progress(Progress("sending", sum(sizes.values()) - sum(sizes[name] for name in pending), sum(sizes.values())))
        stuck = next((jobs[name] for name in jobs if jobs[name].state in (WAITING, FAILED)), None)
        if stuck is not None:
            goes_on = "the daemon keeps it, serves it and keeps retrying: dds daemon status"
            raise UnavailableError(f"{stuck.name}: {stuck.error}", hint=goes_on if stuck.state == WAITING else stuck.hint)
        if pending:
            await asyncio.sleep(POLL_S)
    return [CID(job.content) for job in jobs.values()]
