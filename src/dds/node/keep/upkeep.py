"""Schedules a node's store maintenance: expiry, purging, compaction and scrubbing.

storage/fragments/upkeep.py does the work. Each step is small and runs in its own thread, so a request waits for at most one
step; pauses between steps bound the load.

Idle cost: one check of the store per minute, and a scrub that reads the store once per `scrub_period_s`, a small store sooner.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from dds.node.part import Part
from dds.primitives.errors import DDSError, StorageError
from dds.primitives.ids import FragmentRoot, SegmentID, id_text
from dds.primitives.units import KIB, MIB
from dds.protocol.erasure import REWRITE_MS
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.threads import LoopThreads
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.database import delete_damaged_copies
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.disks import DISKS
from dds.storage.fragments.draining import Drain
from dds.storage.fragments.former_stores import FormerStores
from dds.storage.fragments.fragment_store import FragmentStore, Stats
from dds.storage.fragments.reader import HoldKey
from dds.storage.fragments.returning_disks import use_returned_disks
from dds.storage.fragments.unlisted import UnlistedSearch
from dds.storage.fragments.upkeep import SCRUB_ITEM_BYTES_MIN, SWEEP_ITEMS, Problem, Upkeep

T = TypeVar("T")
Recheck = Callable[[Sequence[HoldKey]], Awaitable[Collection[HoldKey]]]
Damaged = Callable[[Sequence[tuple[SegmentID, int]]], None]

ITEMS_PER_SHARE: Final = 2  # the most that the scrub reads besides fragments: an encoding record and a manifest

_log: Final = logging.getLogger("dds.upkeep")


@dataclass(frozen=True, slots=True)
class Pace:
    """Intervals and step sizes."""

    sweep_every_s: float = 60.0
    step_pause_s: float = 0.05  # between steps of a sweep or a compaction that has more to do
    compact_every_s: float = 300.0
    scrub_bytes_per_s: int = 512 * KIB  # at least
    scrub_period_s: float = 30 * 86_400.0  # the longest that a pass may take, however large the store
    scrub_step_bytes: int = 4 * MIB
    scrub_first_s: float = 120.0
    scrub_round_s: float = 6 * 3600.0  # between passes, so that a small store is not read continuously

    def scrub_rate(self, stats: Stats) -> float:
        """Return the bytes per second, as the scrub counts them."""
        items = stats.committed_count + stats.staged_count + stats.trash_count + ITEMS_PER_SHARE * stats.hold_count
        return max(self.scrub_bytes_per_s, (stats.used_bytes + items * SCRUB_ITEM_BYTES_MIN) / self.scrub_period_s)


def pace_for(trash_window_s: int) -> Pace:
    """Return a pace whose sweep keeps up with the trash window."""
    usual = Pace()
    return replace(usual, sweep_every_s=min(usual.sweep_every_s, max(1.0, trash_window_s / 4)))


class StoreKeeper(Part):
    """Runs a store's periodic work, one step at a time."""

    def __init__(
        self,
        store: FragmentStore,
        pace: Pace,
        metrics: Registry,
        *,
        on_sweep: Callable[[], Awaitable[None]],
        recheck: Recheck | None = None,
        damaged: Damaged | None = None,
        returned: Callable[[SegmentID], None] = lambda segment: None,
        databases: Sequence[Path] = (),
    ) -> None:
        """`recheck` selects the trashed shares that may be deleted now; by default, all whose window is over. `damaged`
        receives the shares that the scrub finds damaged, and `returned` each one that comes back from a former store.
        `databases` hold content beside the store, so their damaged copies must not stay.
        """
        self._upkeep, self._pace, self._on_sweep, self._recheck = Upkeep(store), pace, on_sweep, recheck
        self._store, self._damaged = store, damaged
        self._formers = FormerStores(store)
        self._drain = Drain(store)
        self._unlisted = UnlistedSearch(store)
        self._databases = databases
        self._returned = returned
        self._thread = LoopThreads("upkeep", 1)
        self._swept = metrics.counter("dds_swept_total", "Expired fragments, purged holds, unlinked files.", "what")
        self._scrub_position: float | None = None
        metrics.gauge("dds_scrub_position_ratio", "Progress of the current scrub pass.", lambda: self._scrub_position)
        self._rotten = metrics.counter("dds_scrub_problems_total", "Damaged items found by the scrub.", "kind")

    def jobs(self) -> Mapping[str, Worker]:
        scrub = Worker(self._scrub, first=Wait(self._pace.scrub_first_s))
        return {"sweep": Worker(self._sweep), "compact": Worker(self._compact), "scrub": scrub}

    async def stop(self) -> None:
        """Wait for the running step, and start no other."""
        self._thread.shutdown(wait=True, cancel_futures=True)
        self._formers.close()

    async def _sweep(self) -> Wait:
        has_more = await self._tend_disks() | await self._keep_unlisted()
        try:
            swept = await self._step(self._upkeep.sweep_step, SWEEP_ITEMS, await self._approved())
        except StorageError:
            if not has_more:
                raise
            return Wait(self._pace.step_pause_s)  # a disk that refuses deletions must be emptied all the sooner
        for what, count in (("expired", swept.expired), ("purged", swept.purged), ("unlinked", swept.unlinked)):
            self._swept.add(count, what)
        await self._on_sweep()
        return Wait(self._pace.step_pause_s if swept.more or has_more else self._pace.sweep_every_s)

    async def _tend_disks(self) -> bool:
        """Returns whether more is waiting. A failure here must not stop the sweep."""
        try:
            is_copying, taken = await self._step(self._disks_step)
        except DDSError as error:
            event(_log, logging.WARNING, "cannot take shares back from a disk", error=error)
            return False
        for hold in taken or ():
            self._returned(hold.segment)
        return is_copying or taken is not None

    async def _keep_unlisted(self) -> bool:
        """As `_tend_disks`."""
        try:
            return await self._step(self._unlisted.step)
        except DDSError as error:
            event(_log, logging.WARNING, "cannot examine unlisted files", error=error)
            return False

    def _disks_step(self) -> tuple[bool, list[HoldKey] | None]:
        with disk_errors("looking for disks"):
            if not (self._store.home.path / DISKS).exists():
                return False, None
            use_returned_disks(self._store)
        return self._drain.step() | self._store.journal_copy.step(), self._formers.step()

    async def _approved(self) -> Collection[HoldKey] | None:
        if self._recheck is None:
            return None
        due = await self._step(self._upkeep.due)
        return await self._recheck(due) if due else []

    async def _compact(self) -> Wait:
        more = await self._step(self._compact_step)
        return Wait(self._pace.step_pause_s if more else self._pace.compact_every_s)

    def _compact_step(self) -> bool:
        for path in self._databases:
            delete_damaged_copies(path, self._store.time.wall_ms - REWRITE_MS)
        return self._upkeep.compact_step()

    async def _scrub(self) -> Wait:
        pace, clock_s = self._pace, asyncio.get_running_loop().time
        rounds, began_s = self._upkeep.scrub_rounds, clock_s()
        for problem in await self._step(self._upkeep.scrub_step, pace.scrub_step_bytes, SCRUB_ITEM_BYTES_MIN):
            self._report(problem)
        self._scrub_position = await self._step(self._upkeep.scrub_position)
        if self._upkeep.scrub_rounds > rounds:
            return Wait(pace.scrub_round_s)
        step_s, took_s = pace.scrub_step_bytes / pace.scrub_rate(await self._step(self._store.stats)), clock_s() - began_s
        return Wait(max(step_s - took_s, took_s))  # never more than half of the disk's time

    def _report(self, problem: Problem) -> None:
        self._rotten.add(1, problem.kind)
        if self._damaged is not None:
            self._damaged([(segment, index) for segment, _, index in problem.users])
        segments = [id_text(segment) for segment, _, _ in problem.users]
        key = FragmentRoot(problem.key)
        event(_log, logging.ERROR, "damaged at rest", kind=problem.kind, key=key, why=problem.why, segments=segments)

    async def _step(self, work: Callable[..., T], *args: object) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, partial(work, *args))
