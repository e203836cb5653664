"""Background workers of daemons and servers: one loop that runs a step, waits, and records its state.

The owner supplies the step and the wait. Modelled on Garage's `Worker`. Source: docs/manual/monitoring.md, "Workers".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import DDSError
from dds.runtime.logs import FIELD_CHARS_MAX, event
from dds.runtime.polling import Condition, polled
from dds.runtime.supervisor import supervise
from dds.runtime.tasks import cancel_all, wait_for_event
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.workers import WorkerStatus

Step = Callable[[], Awaitable[object]]

_log: Final = logging.getLogger("dds.workers")


@dataclass(frozen=True, slots=True)
class Wait:
    """The pause before a step. It ends after `seconds`, when `event` is set or when `until` is true, whichever comes first."""

    seconds: float | None = None
    event: asyncio.Event | None = None
    debounce_s: float = 0.0  # after the event, so that one step handles a burst
    clears: bool = True  # False if the step clears the event itself
    until: Condition | None = None  # checked every few seconds (polling.py)

    async def sleep(self) -> None:
        if self.event is None and self.until is None:
            assert self.seconds is not None
            await asyncio.sleep(self.seconds)
            return
        wake = self.event or asyncio.Event()
        with nullcontext() if self.until is None else polled(self.until, wake):
            await wait_for_event(wake, self.seconds)
        if self.debounce_s and wake.is_set():
            await asyncio.sleep(self.debounce_s)
        if self.clears:
            wake.clear()


NOW: Final = Wait(0.0)


class Worker:
    """Awaiting `worker()` runs `step` again and again, with `wait` in between; a step may return another `Wait` to use once.

    `first` is the wait before the first step, by default `wait`. Without `wait`, the worker is done when a step returns no
    `Wait`. With `tolerate`, a DDSError is logged at that level and followed by `retry`, by default `wait`. Every
    other error is raised, and `start_workers` restarts the worker after a growing delay.
    """

    def __init__(
        self,
        step: Step,
        wait: Wait | None = None,
        *,
        first: Wait | None = None,
        tolerate: int | None = None,
        retry: Wait | None = None,
    ) -> None:
        self._step, self._wait, self._first, self._retry = step, wait, first or wait or NOW, retry or wait
        self._tolerate = tolerate
        self.status = WorkerStatus()
        self.task: asyncio.Task[None] | None = None
        self.on_failure: Callable[[str], None] = lambda name: None  # called before each restart

    async def __call__(self) -> None:
        wait: Wait | None = self._first
        while wait is not None:
            if wait is not NOW:
                with self.idle(wait.seconds):
                    await wait.sleep()
            result = await self.attempt(self._step, self._tolerate)
            wait = result if isinstance(result, Wait) else self._retry if isinstance(result, DDSError) else self._wait

    async def attempt(self, step: Step, tolerate: int | None) -> object:
        """Run one step. Returns its result, or a DDSError that was logged at the level `tolerate`."""
        self.status.state, self.status.last_run_ms = "busy", wall_clock_ms()
        try:
            return await step()
        except DDSError as error:
            if tolerate is None:
                raise
            self._record(error)
            event(_log, tolerate, "background task will retry", task=self.status.name, error=error)
            return error

    @contextmanager
    def idle(self, seconds: float | None) -> Iterator[None]:
        """Report the worker as idle for about this long; None if only an event wakes it."""
        self.status.state = "idle"
        self.status.next_run_ms = None if seconds is None else wall_clock_ms() + round(max(0.0, seconds) * 1000)
        try:
            yield
        finally:
            self.status.state, self.status.next_run_ms = "busy", None

    def _record(self, error: Exception) -> None:
        text = error.message if isinstance(error, DDSError) else f"{type(error).__name__}: {error}"
        self.status.errors += 1
        self.status.last_error, self.status.last_error_ms = text[:FIELD_CHARS_MAX], wall_clock_ms()

    async def _supervised(self) -> None:
        async def back_off(error: Exception, delay_s: float) -> None:
            self._record(error)
            self.on_failure(self.status.name)
            with self.idle(delay_s):
                await asyncio.sleep(delay_s)

        await supervise(self.status.name, self, pause=back_off)
        self.status.state = "done"


def start_workers(workers: Mapping[str, Worker]) -> list[asyncio.Task[None]]:
    """Name and start those that are not running yet. The caller cancels the returned tasks."""
    tasks = []
    for name, worker in workers.items():
        if worker.task is None or worker.task.done():
            worker.status.name, worker.task = name, asyncio.create_task(worker._supervised())
            tasks.append(worker.task)
    return tasks


@asynccontextmanager
async def in_background(workers: Mapping[str, Worker]) -> AsyncIterator[None]:
    """Run the workers during the block."""
    tasks = start_workers(workers)
    try:
        yield
    finally:
        await cancel_all(tasks)
