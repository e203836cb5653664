"""Runs staggered attempts in parallel. The first success wins, and the results of later ones are released.

Source: RFC 8305, section 5.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

T = TypeVar("T")


class WrongGuess(Exception):
    """An attempt that was only a guess has failed. Its error would mislead, so it is never the one reported."""


async def first_of(
    attempts: Sequence[Callable[[], Awaitable[T]]], pauses_s: Sequence[float], give_back: Callable[[T], object]
) -> T:
    """Start each attempt when those before it have failed, or after its pause. There is at least one; the first has no pause.

    Raises:
        the error of the last attempt that was no guess, if all have failed.
    """
    if len(attempts) == 1:
        return await attempts[0]()
    tasks: list[asyncio.Future[T]] = []
    winner: asyncio.Future[T] | None = None
    try:
        for attempt, pause_s in zip(attempts, pauses_s, strict=True):
            if tasks:
                winner = await _winner(tasks, pause_s)
            if winner is not None:
                break
            tasks.append(asyncio.ensure_future(attempt()))
        winner = winner or await _winner(tasks, None) or [task for task in tasks if not _was_wrong(task)][-1]
        return winner.result()
    finally:
        for task in tasks:
            if task is not winner:
                task.cancel()
                task.add_done_callback(lambda done: _settle(done, give_back))


async def _winner(tasks: Sequence[asyncio.Future[T]], timeout_s: float | None) -> asyncio.Future[T] | None:
    """Return the first task that succeeds; None if all fail or the timeout expires."""
    loop = asyncio.get_running_loop()
    until_s = None if timeout_s is None else loop.time() + timeout_s
    while True:
        for task in tasks:
            if task.done() and not task.cancelled() and task.exception() is None:
                return task
        running = [task for task in tasks if not task.done()]
        left_s = None if until_s is None else until_s - loop.time()
        if not running or (left_s is not None and left_s <= 0):
            return None
        await asyncio.wait(running, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)


def _was_wrong(task: asyncio.Future[T]) -> bool:
    return not task.cancelled() and isinstance(task.exception(), WrongGuess)


def _settle(task: asyncio.Future[T], give_back: Callable[[T], object]) -> None:
    """Release the result of a losing attempt that succeeded anyway."""
    if not task.cancelled() and task.exception() is None:
        give_back(task.result())
