"""Group commit: callers that overlap in time are released together, and then share one operation.

A lone caller never waits. coalescing.py is the cheaper form for callers that are already in step.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from math import inf
from typing import Final, Generic, TypeVar

from dds.platforms.shielding import shielded
from dds.runtime.tasks import cancel_all

Item = TypeVar("Item")
T = TypeVar("T")

WAIT_S_MAX: Final = 0.5  # for the groups that are under way
RETURN_S: Final = 0.1  # for their callers to come back with more work


class _Group(Generic[Item, T]):
    def __init__(self, run: Callable[[list[Item]], Awaitable[Sequence[T]]], formed_s: float) -> None:
        self.run, self.formed_s, self.weight = run, formed_s, 0
        self.undecided: set[Seat[Item, T]] = set()
        self.items: dict[Seat[Item, T], Item] = {}
        self.released, self.decided = asyncio.Event(), asyncio.Event()
        self.task: asyncio.Task[dict[Seat[Item, T], T]] | None = None

    async def commit(self) -> dict[Seat[Item, T], T]:
        await self.decided.wait()
        items = dict(self.items)
        return dict(zip(items, await self.run([*items.values()]), strict=True))


class Seat(Generic[Item, T]):
    """A caller's place in a group. The operation starts once every caller has joined or declined."""

    def __init__(self, group: _Group[Item, T]) -> None:
        self._group = group
        group.undecided.add(self)

    @property
    def can_share(self) -> bool:
        group = self._group
        return self in group.undecided and len(group.undecided) + len(group.items) > 1

    def decline(self) -> None:
        group = self._group
        group.undecided.discard(self)
        if group.released.is_set() and not group.undecided:
            group.decided.set()

    async def join(self, item: Item) -> T:
        """Return this item's result. The operation is cancelled only with the last of its callers."""
        group = self._group
        group.items[self] = item
        task = group.task = group.task or asyncio.create_task(group.commit())
        self.decline()
        try:
            return (await shielded(task))[self]
        finally:
            del group.items[self]
            if not group.items:
                group.task = None
                await cancel_all([task])


class Grouping(Generic[Item, T]):
    """`run` returns a result for each item. A group closes once its callers weigh `weight_max`."""

    def __init__(self, run: Callable[[list[Item]], Awaitable[Sequence[T]]], weight_max: int) -> None:
        self._run, self._weight_max = run, weight_max
        self._forming: _Group[Item, T] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._present = 0
        self._expected = 0  # the most callers at once since the last release
        self._left_s = -inf

    @asynccontextmanager
    async def seat(self, weight: int) -> AsyncIterator[Seat[Item, T]]:
        """Wait for a group. The block should cover all of the caller's work, also if it declines."""
        now = asyncio.get_running_loop().time
        group = self._forming = self._forming or _Group(self._run, now())
        seat = Seat(group)
        group.weight += weight
        self._present += 1
        self._expected = max(self._expected, self._present)
        try:
            self._schedule()
            await group.released.wait()
            yield seat
        finally:
            seat.decline()
            self._present, self._left_s = self._present - 1, now()
            self._schedule()

    def _schedule(self) -> None:
        if (group := self._forming) is None:
            return
        if self._timer is not None:
            self._timer.cancel()
        loop, waiting, due_s = asyncio.get_running_loop(), len(group.undecided), group.formed_s + WAIT_S_MAX
        if group.weight >= self._weight_max or not waiting:
            self._release(group)
            return
        if waiting == self._present:
            due_s = min(due_s, self._left_s + RETURN_S if waiting < self._expected else -inf)
        self._timer = loop.call_later(max(0.0, due_s - loop.time()), self._release, group)

    def _release(self, group: _Group[Item, T]) -> None:
        self._forming, self._expected = None, self._present
        group.released.set()
