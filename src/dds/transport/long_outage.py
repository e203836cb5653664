"""Lets an operation that has made progress wait through a long outage. Source: docs/spec/transfers.md, "Outages"."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import TOLD

HOUR_S: Final = 3600
LONG_OUTAGE_S_MAX: Final = 24 * HOUR_S  # since the last progress


@dataclass(slots=True)
class OutageDeadline:
    due_s: float | None = None  # in loop time; None: it does not wait
    is_announced: bool = False

    def note_progress(self) -> None:
        self.due_s = asyncio.get_running_loop().time() + LONG_OUTAGE_S_MAX
        self.is_announced = False


_deadline: Final[ContextVar[OutageDeadline]] = ContextVar("outage_deadline")


@contextmanager
def outlasting_outages(deadline: OutageDeadline) -> Iterator[None]:
    """Applies to the block, and to the tasks that it starts."""
    token = _deadline.set(deadline)
    try:
        yield
    finally:
        deadline.due_s = None  # for tasks that outlive the block
        _deadline.reset(token)


def keeps_waiting(what: str) -> bool:
    """Whether the caller should go on waiting for `what`. Tells the user so, once for each outage."""
    deadline = _deadline.get(None)
    if deadline is None or deadline.due_s is None or asyncio.get_running_loop().time() >= deadline.due_s:
        return False
    if not deadline.is_announced:
        deadline.is_announced = True
        logging.getLogger(TOLD).warning(
            "%s is unreachable: the upload goes on if it returns within %d hours", what, LONG_OUTAGE_S_MAX // HOUR_S
        )
    return True
