"""Structured concurrency: runs coroutines concurrently and cancels the rest on the first failure."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from threading import Event
from typing import Any, ParamSpec, TypeVar

from dds.platforms.shielding import shielded
from dds.storage.trees.stopping import stopped_by

P = ParamSpec("P")
T = TypeVar("T")


async def cancel_all(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel tasks and wait until they have ended, ignoring their outcome."""
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.gather(*tasks, return_exceptions=True)


async def within(work: Awaitable[T], seconds: float | None) -> T:
    """Raises TimeoutError after `seconds`."""
    async with asyncio.timeout(seconds):
        return await work


async def finished(work: Coroutine[Any, Any, T]) -> T:
    """Await work that cannot be interrupted, such as a thread's. A cancellation is raised only after it has ended."""
    task = asyncio.ensure_future(work)
    try:
        return await shielded(task)
    except asyncio.CancelledError:
        while not task.done():  # the caller may be cancelled more than once
            with suppress(asyncio.CancelledError):
                await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()  # marks the exception as retrieved
        raise


async def in_stoppable_thread(work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """As `asyncio.to_thread`, for a pass over a source: a cancellation also ends the thread, at its next entry or chunk."""
    with stopped_by(stop := Event()):
        try:
            return await asyncio.to_thread(work, *args, **kwargs)
        except asyncio.CancelledError:
            stop.set()
            raise


async def gather_all(work: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """Results in order; the first error cancels the rest, waits for them and is raised as it is (not as a group)."""
    if len(work) == 1:  # as in most small reads, where the task would cost more than the work
        return [await work[0]]
    tasks = [asyncio.ensure_future(each) for each in work]
    try:
        return await asyncio.gather(*tasks)
    except BaseException:
        await cancel_all(tasks)
        raise


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> None:
    """Wait until the event is set, or for `timeout_s`."""
    with suppress(TimeoutError):
        await within(event.wait(), timeout_s)
