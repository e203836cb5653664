"""Schedules the jobs that a home's daemon runs every few hours, by wall-clock time and across restarts.

The next due time is stored in the home's catalog, so a restart does not reset it, and a machine that slept for a month runs the
job once. The caller supplies the job and the time.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from dds.node.home.session import HomeSession
from dds.primitives.errors import DDSError
from dds.runtime.logs import event
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms

LOOK_S: Final = 60.0  # at the clock: a process does not notice how long its machine has slept
RETRY_MS: Final = 10 * 60_000  # after a round that failed, or that a kill ended
JITTER_PART: Final = 4  # so much earlier or later, of its pace: homes that began together do not act together

_log: Final = logging.getLogger("dds.home")


@dataclass(frozen=True, slots=True)
class Rounds:
    """One job of the daemon of one home. `work` is given the time. `pace_ms`: how often the home needs it, where that may be
    more often than `every_ms`."""

    name: str
    every_ms: int
    session: HomeSession
    work: Callable[[int], Awaitable[None]]
    pace_ms: Callable[[Catalog], Awaitable[int]] | None = None

    async def run(self) -> None:
        """For ever."""
        while True:
            await self.look(wall_clock_ms())
            await asyncio.sleep(LOOK_S)

    async def look(self, now_ms: int) -> bool:
        """Do the work if it is due; whether it was done. What keeps it from being done is logged, and it is tried again."""
        catalog = await self.session.catalog()
        due_ms = await asyncio.to_thread(catalog.care.due_ms, self.name)
        every_ms = await self._every_ms(catalog)
        if now_ms < due_ms <= now_ms + 2 * every_ms:  # what is due later still was noted by a wrong clock, or for another pace
            return False
        await asyncio.to_thread(catalog.care.set_due, self.name, now_ms + min(RETRY_MS, every_ms))
        try:
            await self.work(now_ms)
        except DDSError as error:
            event(_log, logging.INFO, "round failed", job=self.name, error=error)
            return False
        every_ms = await self._every_ms(catalog)
        await asyncio.to_thread(catalog.care.set_due, self.name, now_ms + every_ms + _jitter(every_ms // JITTER_PART))
        return True

    async def _every_ms(self, catalog: Catalog) -> int:
        return self.every_ms if self.pace_ms is None else min(self.every_ms, await self.pace_ms(catalog))


def _jitter(most_ms: int) -> int:
    return secrets.randbelow(2 * most_ms + 1) - most_ms
