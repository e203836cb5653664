"""Retries reads while nodes are unreachable: a node that does not respond now has not necessarily lost its data.

Decides which failures are transient (response timeout, connection timeout, "busy") and how long a read waits for them, and
tells the user what it is waiting for. A refused connection or an explicit rejection is final.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, TypeVar

from dds.primitives.errors import DDSError, NotFoundError, PeerRefused, PeerTimeout, PeerUnreachable, UnavailableError
from dds.transport.link import Link

log = logging.getLogger(__name__)
T = TypeVar("T")
Silence = Callable[[UnavailableError], "str | None"]  # describes the unreachable nodes; None if the error has another cause

RETRY_DEADLINE_S: Final = 60.0  # no new attempt starts after this
PAUSE_S: Final = 1.0  # between attempts; short, since each attempt waits for its timeouts anyway


def is_transient(error: DDSError) -> bool:
    """Whether a request failed for a reason that may soon pass."""
    match error:
        case PeerTimeout():
            return True
        case PeerRefused():
            return error.remote_code == "busy"
        case PeerUnreachable():
            return bool(error.fields.get("silent"))
        case _:
            return False


@dataclass(frozen=True, slots=True)
class Retry:
    """The retry policy of one read. `tell` receives a message for the user at each wait, and "" when the wait is over."""

    limit_s: float = 0.0
    tell: Callable[[str], None] = lambda text: None
    link: Link | None = None  # time during which it is down does not count

    async def run(self, work: Callable[[], Awaitable[T]], silence: Silence) -> T:
        """Run `work`, retrying while nodes time out. Raises its last error when the deadline has passed."""
        wait = _Wait(self, silence)
        while True:
            try:
                result = await work()
            except UnavailableError as error:
                await wait.begin(error)
            else:
                wait.end()
                return result
            await asyncio.sleep(PAUSE_S)

    async def run_stream(self, begin: Callable[[], AsyncGenerator[T]], silence: Silence) -> AsyncGenerator[T]:
        """Yield from `begin()`, restarting it while nodes time out before the first item."""
        wait, nothing = _Wait(self, silence), True
        while nothing:
            try:
                async with aclosing(begin()) as results:
                    async for result in results:
                        nothing = False
                        wait.end()
                        yield result
                return
            except UnavailableError as error:
                if not nothing:
                    raise
                await wait.begin(error)
            await asyncio.sleep(PAUSE_S)


class _Wait:
    """The retry deadline of one operation."""

    def __init__(self, retry: Retry, silence: Silence) -> None:
        self._retry, self._silence = retry, silence
        self._until: float | None = None  # counted from the first failure: on a slow link one attempt outlasts the limit
        self._told = False

    async def begin(self, error: UnavailableError) -> None:
        """Start a wait, or raise `error` if it is not transient or the deadline has passed."""
        who = self._silence(error)
        if who is None:
            raise error
        link = self._retry.link
        if (link is not None and await link.wait_online(self._retry.tell)) or self._until is None:
            self._until = _now() + self._retry.limit_s
        if _now() >= self._until:
            raise error
        log.warning("waiting for %s: %s", who, error.message)
        self._retry.tell(f"waiting for {who}, up to {self._retry.limit_s:.0f} s")
        self._told = True

    def end(self) -> None:
        if self._told:
            self._retry.tell("")
        self._told = False


def _now() -> float:
    return asyncio.get_running_loop().time()


class SilentAnswers:
    """A Silence for requests to many nodes: reports whether any has timed out since the previous call."""

    def __init__(self, count: Callable[[], int]) -> None:
        self._count, self._before = count, count()

    def __call__(self, error: UnavailableError) -> str | None:
        before, self._before = self._before, self._count()
        return "unreachable nodes" if self._before > before else None

    def unless_answered(self, error: UnavailableError) -> str | None:
        """The same, but never retries a NotFoundError, for which enough nodes have answered."""
        return None if isinstance(error, NotFoundError) else self(error)


NONE: Final = Retry()
