"""Polls conditions that no event announces, such as a file that a command has written.

Waking is what an idle node costs. So one timer checks all conditions of an event loop, and slows down while none is met.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from dds.runtime.supervisor import seconds_to_beat

POLL_S_MIN: Final = 1.0
POLL_S_MAX: Final = 5.0
ALERT_S: Final = 60.0  # after the start or a change, another one is likely for this long

Condition = Callable[[], object]


class _Poller:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.conditions: dict[asyncio.Event, Condition] = {}
        self._loop, self._changed_s = loop, loop.time()
        self.timer = self._schedule()

    def _schedule(self) -> asyncio.TimerHandle:
        is_alert = self._loop.time() - self._changed_s < ALERT_S
        return self._loop.call_later(seconds_to_beat(POLL_S_MIN if is_alert else POLL_S_MAX), self._poll)

    def _poll(self) -> None:
        for event, condition in self.conditions.items():
            if not event.is_set() and _is_met(condition):
                event.set()
                self._changed_s = self._loop.time()
        self.timer = self._schedule()


def _is_met(condition: Condition) -> bool:
    """One that fails counts as met, so that its waiter meets the error and reports it."""
    try:
        return bool(condition())
    except Exception:
        return True


_pollers: Final[dict[asyncio.AbstractEventLoop, _Poller]] = {}


@contextmanager
def polled(condition: Condition, event: asyncio.Event) -> Iterator[None]:
    """Inside the block, set `event` once `condition` is true. It runs on the event loop, so it must be quick."""
    loop = asyncio.get_running_loop()
    poller = _pollers.get(loop) or _pollers.setdefault(loop, _Poller(loop))
    poller.conditions[event] = condition
    try:
        yield
    finally:
        del poller.conditions[event]
        if not poller.conditions:
            _pollers.pop(loop).timer.cancel()
