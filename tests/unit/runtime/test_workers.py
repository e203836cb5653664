"""A worker runs its steps when they are due, survives their errors and reports both."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from dds.primitives.errors import UnavailableError
from dds.runtime import polling
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import NOW, Wait, Worker, start_workers
from tests.support.patience import HANG_S

DAY_S = 86_400


@asynccontextmanager
async def running(worker: Worker) -> AsyncIterator[list[str]]:
    """Yields the names of restarted workers."""
    restarts: list[str] = []
    worker.on_failure = restarts.append
    tasks = start_workers({"test": worker})
    try:
        assert not start_workers({"test": worker})
        yield restarts
    finally:
        await cancel_all(tasks)


async def until(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(HANG_S):
        while not holds():
            await asyncio.sleep(0.001)


async def test_an_event_runs_one_step_and_the_worker_is_busy_meanwhile() -> None:
    news, finish, steps = asyncio.Event(), asyncio.Event(), list[str]()

    async def step() -> None:
        steps.append(worker.status.state)
        await finish.wait()

    worker = Worker(step, Wait(event=news))
    async with running(worker):
        await asyncio.sleep(0)
        assert (worker.status.state, worker.status.last_run_ms, worker.status.next_run_ms) == ("idle", None, None)
        news.set()
        await until(lambda: steps)
        finish.set()
        await until(lambda: worker.status.state == "idle")
    assert steps == ["busy"] and not news.is_set()


async def test_conditions_share_a_timer_and_a_failing_one_wakes_only_its_own_worker(monkeypatch) -> None:
    monkeypatch.setattr(polling, "POLL_S_MIN", 0.001)
    wishes, steps = list[str](), list[str]()

    async def obey() -> None:
        steps.append(wishes.pop())

    async def fail() -> Wait:
        steps.append("failed")
        return Wait(DAY_S)

    async with running(Worker(obey, Wait(until=lambda: wishes))), running(Worker(fail, Wait(until=lambda: 1 / 0))):
        await until(lambda: steps)
        wishes.append("wished")
        await until(lambda: not wishes)
    assert steps == ["failed", "wished"] and asyncio.get_running_loop() not in polling._pollers


async def test_tolerated_errors_are_retried_and_others_restart_the_worker() -> None:
    errors = [ValueError("a bug"), UnavailableError("no ledger")]

    async def step() -> Wait:
        if errors:
            raise errors.pop()
        return Wait(DAY_S)

    worker = Worker(step, Wait(2 * DAY_S), first=NOW, tolerate=logging.INFO, retry=Wait(0.001))
    status = worker.status
    async with running(worker) as restarts:
        await until(lambda: (status.next_run_ms or 0) - (status.last_run_ms or 0) >= DAY_S * 1000)
        assert status.next_run_ms and status.last_run_ms and status.next_run_ms - status.last_run_ms < 2 * DAY_S * 1000
    assert (status.errors, status.last_error, restarts) == (2, "ValueError: a bug", ["test"])
