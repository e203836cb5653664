"""Schedules the jobs that a home's daemon runs every few hours, by wall-clock time and across restarts.

The next due time is stored in the home's catalog, so a restart does not reset it, and a machine that slept for a month runs the
job once. The caller supplies the job and the time.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable
from typing import Final

from dds.node.home.session import HomeSession
from dds.primitives.errors import DDSError
from dds.runtime.workers import Worker
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms

LOOK_S: Final = 60.0  # between checks of the wall clock; timers stop while the machine sleeps
RETRY_MS: Final = 10 * 60_000  # after a failed or interrupted run
JITTER_PART: Final = 4  # runs vary by 1/N of the interval, so that homes do not act in step


class ScheduledJob(Worker):
    """One scheduled job of a home. `work` receives the time. `pace_ms` may return a shorter interval than `every_ms`."""

    def __init__(
        self,
        name: str,
        every_ms: int,
        session: HomeSession,
        work: Callable[[int], Awaitable[None]],
        pace_ms: Callable[[Catalog], Awaitable[int]] | None = None,
    ) -> None:
        super().__init__(lambda: work(wall_clock_ms()))
        self.name, self.every_ms, self.session, self.work, self.pace_ms = name, every_ms, session, work, pace_ms
        self._due_ms = 0

    async def __call__(self) -> None:
        while True:
            await self.look(wall_clock_ms())
            with self.idle((self._due_ms - wall_clock_ms()) / 1000):
                await asyncio.sleep(LOOK_S)

    async def look(self, now_ms: int) -> bool:
        """Run the job if it is due. Returns whether it ran and succeeded."""
        catalog = await self.session.catalog()
        self._due_ms = await asyncio.to_thread(catalog.care.due_ms, self.name)
        every_ms = await self._every_ms(catalog)
        if now_ms < self._due_ms <= now_ms + 2 * every_ms:  # a later time comes from a wrong clock or an older interval
            return False
        await self._schedule(catalog, now_ms + min(RETRY_MS, every_ms))
        if isinstance(await self.attempt(lambda: self.work(now_ms), logging.INFO), DDSError):
            return False
        every_ms = await self._every_ms(catalog)
        await self._schedule(catalog, now_ms + every_ms + _jitter(every_ms // JITTER_PART))
        return True

    async def _schedule(self, catalog: Catalog, due_ms: int) -> None:
        self._due_ms = due_ms
        await asyncio.to_thread(catalog.care.set_due, self.name, due_ms)

    async def _every_ms(self, catalog: Catalog) -> int:
        return self.every_ms if self.pace_ms is None else min(self.every_ms, await self.pace_ms(catalog))


def _jitter(most_ms: int) -> int:
    return secrets.randbelow(2 * most_ms + 1) - most_ms
