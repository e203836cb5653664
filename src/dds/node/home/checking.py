"""The daemon runs its home's daily check, and delivers the owner's alerts. client/undo/watch.py decides when."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from dds.client.undo.watch import POLL_S, Watch
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.runtime.supervisor import seconds_to_beat
from dds.runtime.workers import Wait, Worker
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms


class DailyCheckJob(Part):
    def __init__(self, session: HomeSession) -> None:
        self._session = session
        self._watch = Watch(session.home, session.client)

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-check": self._polling(self._watch.check), "home-alerts": self._polling(self._watch.tell)}

    def _polling(self, work: Callable[[Catalog, int], Awaitable[None]]) -> Worker:
        async def step() -> Wait:
            await work(await self._session.catalog(), wall_clock_ms())
            return Wait(seconds_to_beat(POLL_S))

        return Worker(step, first=Wait(POLL_S))
