"""Combines the calls that are made in one iteration of the event loop, and lets them all return in one iteration.

Nothing waits for later calls. But callers that have met once stay in step, so they also share their next disk write or request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Generic, TypeVar

from dds.platforms.shielding import shielded

Item = TypeVar("Item")
T = TypeVar("T")


class Coalescer(Generic[Item, T]):
    """`run` returns a result or an error for each item. `own` takes its task, which outlives a cancelled caller."""

    def __init__(
        self, run: Callable[[list[Item]], Awaitable[Sequence[T | Exception]]], own: Callable[[asyncio.Task[Any]], None]
    ) -> None:
        self._run, self._own = run, own
        self._next: tuple[list[Item], asyncio.Task[Sequence[T | Exception]]] | None = None

    async def __call__(self, item: Item) -> T:
        if self._next is None or self._next[1].done():  # done: cancelled before it began
            items = list[Item]()
            self._next = items, asyncio.create_task(self._start(items))
            self._own(self._next[1])
        items, task = self._next
        at = len(items)
        items.append(item)
        if isinstance(result := (await shielded(task))[at], Exception):
            raise result
        return result

    async def _start(self, items: list[Item]) -> Sequence[T | Exception]:
        self._next = None
        return await self._run(items)


async def in_one_thread(jobs: list[Callable[[], T]]) -> list[T | Exception]:
    """A `run` for short blocking jobs."""

    def outcome(job: Callable[[], T]) -> T | Exception:
        try:
            return job()
        except Exception as error:
            return error

    return await asyncio.to_thread(lambda: [outcome(job) for job in jobs])
