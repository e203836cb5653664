"""A first-come, first-served memory budget for HTTP bodies.

Decides whether a request proceeds now, waits or is refused. connections.py aborts slow transfers when `is_pressed` shows that
others are waiting.
"""

from __future__ import annotations

import asyncio
from collections import deque

from dds.primitives.errors import LimitError


class BodyBudget:
    """A budget of `capacity` bytes, with at most `waiting_max` requests waiting."""

    def __init__(self, capacity: int, waiting_max: int, waiting_timeout_s: float) -> None:
        self.used = 0
        self._capacity = capacity
        self._waiting_max = waiting_max
        self._waiting_timeout_s = waiting_timeout_s
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    @property
    def is_pressed(self) -> bool:
        """Whether requests are waiting."""
        return bool(self._waiting)

    def try_take(self, size: int) -> bool:
        """Take `size` bytes now, unless they are not free or others are waiting. Pair with `give_back`."""
        if self._waiting or self.used + size > self._capacity:
            return False
        self.used += size
        return True

    async def take(self, size: int) -> None:
        """Take `size` bytes, waiting if necessary. Pair with `give_back`.

        Raises:
            LimitError: too many are waiting, or it took too long.
        """
        assert size <= self._capacity
        if self.try_take(size):
            return
        if len(self._waiting) >= self._waiting_max:
            raise LimitError("too many requests at once")
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((size, granted))
        try:
            async with asyncio.timeout(self._waiting_timeout_s):
                await granted
        except BaseException as error:
            self._withdraw(size, granted)
            if isinstance(error, TimeoutError):
                raise LimitError("too many requests at once") from None
            raise

    def give_back(self, size: int) -> None:
        self.used -= size
        self._admit_waiting()

    def adjust(self, taken: int, needed: int) -> None:
        """Correct a reservation once the true size is known. An excess is never refused, because the bytes already exist."""
        self.give_back(taken - needed)

    def _withdraw(self, size: int, granted: asyncio.Future[None]) -> None:
        if granted.done() and not granted.cancelled():  # granted in the same loop iteration in which the caller gave up
            self.give_back(size)
        else:
            granted.cancel()
            self._waiting = deque(entry for entry in self._waiting if entry[1] is not granted)
            self._admit_waiting()

    def _admit_waiting(self) -> None:
        while self._waiting and self.used + self._waiting[0][0] <= self._capacity:
            size, future = self._waiting.popleft()
            if not future.done():
                self.used += size
                future.set_result(None)
