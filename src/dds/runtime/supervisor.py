"""Supervises background tasks: a failed task is logged and restarted with increasing delay.

A failure never stops the daemon or another task, and is always logged and counted.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from dds.runtime.logs import event

RESTART_DELAY_S_MIN = 0.5
RESTART_DELAY_S_MAX = 60.0
TIMER_SLACK_S = 0.002  # a timer may fire this much too early
STEADY_S = 120.0  # a task that ran this long before it failed starts over with the shortest delay

_log = logging.getLogger("dds.supervisor")


async def supervise(
    name: str,
    work: Callable[[], Awaitable[None]],
    *,
    on_failure: Callable[[str], None] | None = None,
    delay_s_min: float = RESTART_DELAY_S_MIN,
    delay_s_max: float = RESTART_DELAY_S_MAX,
    pause: Callable[[Exception, float], Awaitable[None]] = lambda error, delay_s: asyncio.sleep(delay_s),
) -> None:
    """Run `work` until it returns; start it again after a growing delay whenever it raises. Cancellation ends it."""
    loop = asyncio.get_running_loop()
    delay_s = delay_s_min
    while True:
        started = loop.time()
        try:
            await work()
        except Exception as error:
            if loop.time() - started >= STEADY_S:
                delay_s = delay_s_min
            event(_log, logging.ERROR, "background task failed", task=name, again_in_s=delay_s, error=error)
            if on_failure is not None:
                on_failure(name)
            await pause(error, delay_s)
        else:
            return
        delay_s = min(delay_s * 2, delay_s_max)


async def every(interval_s: float, step: Callable[[], Awaitable[object]], *, first_s: float | None = None) -> None:
    """Run `step` forever, pausing `interval_s` between runs and `first_s` before the first."""
    await asyncio.sleep(interval_s if first_s is None else first_s)
    while True:
        await step()
        await asyncio.sleep(interval_s)


async def next_beat(interval_s: float) -> None:
    """Sleep until the next multiple of `interval_s`, so that pollers wake together: waking is what costs an idle node."""
    await asyncio.sleep(seconds_to_beat(interval_s))


def seconds_to_beat(interval_s: float) -> float:
    return interval_s - (asyncio.get_running_loop().time() + TIMER_SLACK_S) % interval_s + TIMER_SLACK_S
