"""The workers of a repair queue: several segments at a time, so that one slow peer or ledger round trip holds up no other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from dds.protocol.repair.queue import Entry, RepairQueue
from dds.runtime.tasks import cancel_all

Repairing = Callable[[Entry], Coroutine[Any, Any, object]]  # reports its outcome to the queue, even if cancelled


async def drain(
    queue: RepairQueue, repair: Repairing, workers: int, clock_ms: Callable[[], int], more: asyncio.Event | None = None
) -> None:
    """Repair until nothing is ready and nothing is under way. `more` is set when entries were added: free workers take them
    without waiting for a busy one. An error of one repair cancels the others and is raised."""
    more = more or asyncio.Event()
    running = set[asyncio.Task[object]]()
    try:
        while True:
            more.clear()
            for task in [each for each in running if each.done()]:
                running.remove(task)
                task.result()
            while len(running) < workers and (entry := queue.take(clock_ms())) is not None:
                running.add(task := asyncio.create_task(repair(entry)))
                task.add_done_callback(lambda _: more.set())
            if not running:
                return
            await more.wait()
    finally:
        await asyncio.sleep(0)  # a task that is cancelled before its first step would never give its entry back
        await cancel_all(running)
