"""Ends a thread's pass over a source when its result is no longer wanted.

A thread cannot be cancelled, and a process waits for its threads. So every loop whose length depends on the source calls
`check_stopped`. runtime/tasks.py starts such threads.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from threading import Event
from typing import Final

from dds.primitives.errors import UnavailableError

_stop: Final[ContextVar[Event | None]] = ContextVar("stop_reading", default=None)


@contextmanager
def stopped_by(stop: Event) -> Iterator[None]:
    """In the block, `check_stopped` raises once `stop` is set."""
    token = _stop.set(stop)
    try:
        yield
    finally:
        _stop.reset(token)


def is_stopped() -> bool:
    return (stop := _stop.get()) is not None and stop.is_set()


def check_stopped() -> None:
    if is_stopped():
        raise UnavailableError("reading the source was stopped")
