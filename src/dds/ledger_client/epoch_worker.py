"""A background worker that follows the ledger's epochs."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from dds.ledger_client.watch import EpochClock
from dds.primitives.errors import DDSError
from dds.runtime.workers import Worker


class EpochWorker(Worker):
    """Runs `step(epoch)` once per epoch, when the fraction `at` of the epoch has passed.

    `following` returns the next epoch to run in. A failed step is repeated until the fraction `retry_until` of its epoch.
    Raises DDSError only if the ledger is unreachable at the start.
    """

    def __init__(
        self,
        clock: EpochClock,
        step: Callable[[int], Awaitable[object]],
        *,
        at: float = 0.0,
        following: Callable[[int], int] = lambda epoch: epoch + 1,
        retry_until: float = 0.0,
    ) -> None:
        super().__init__(lambda: step(self._epoch))
        self._clock, self._at, self._following, self._retry_until = clock, at, following, retry_until
        self._epoch = 0

    async def __call__(self) -> None:
        clock = self._clock
        self._epoch = await clock.start()
        while True:
            if self._at:
                with self.idle(clock.seconds_until(self._epoch, self._at)):
                    await clock.until(self._epoch, self._at)
            if isinstance(await self.attempt(self._step, logging.WARNING), DDSError) and self._retry_until:
                with self.idle(None):
                    await clock.pause()
                    self._epoch = await clock.after(self._epoch - 1)
                if clock.seconds_until(self._epoch, self._retry_until) > 0:
                    continue
            due = self._following(self._epoch)
            with self.idle(clock.seconds_until(due, self._at)):
                self._epoch = await clock.after(due - 1)
