"""Judges a server's health by its recent work. Source: docs/manual/monitoring.md, "Gateways".

A failure counts until work of the same kind succeeds. A load balancer sends an unhealthy server none, so a health check starts
a *probe*, which is such work. Nothing is probed while nothing fails, or while nobody asks.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

from dds.primitives.errors import DDSError, LimitError
from dds.primitives.units import MIB
from dds.protocol.buckets.errors import BucketError
from dds.protocol.uploads import UploadRefused
from dds.runtime.tasks import cancel_all, within

PAUSE_S_MIN: Final = 4.0  # after a probe; it doubles with each one that fails
PAUSE_S_MAX: Final = 16.0
LONG_PAUSE_S_MAX: Final = 300.0  # a probe that fails may have been paid for, so a long fault is probed less often
LONG_PAUSE_GROWTH: Final = 1.05
PROBE_S_MAX: Final = 90.0
PROBE_BYTES: Final = MIB + 1  # too large for a log, and for one block
ANSWER_S_MAX: Final = 2.0  # how long a health check waits for a probe that it has started
HUNG_S: Final = 10.0  # a client that gives up later may have waited for the server
MISTAKES: Final = (BucketError, UploadRefused, LimitError)  # of clients

log: Final = logging.getLogger(__name__)


class RecentWork:
    """One kind of work. `probe` raises DDSError if it still fails."""

    def __init__(self, probe: Callable[[], Awaitable[object]]) -> None:
        self._probe = probe
        self._task: asyncio.Task[None] | None = None
        self._due_s = -inf
        self._pause_s = PAUSE_S_MIN
        self._is_in_doubt = False
        self.is_failing = False

    def succeeded(self) -> None:
        self.is_failing = False
        self._is_in_doubt = False
        self._pause_s = PAUSE_S_MIN

    def doubt(self) -> None:
        """Note a failure that need not be the server's. The probe decides."""
        self._is_in_doubt = True

    @contextmanager
    def attempt(self, *, proves_health: bool = True) -> Iterator[None]:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        try:
            yield
        except DDSError as error:
            self.is_failing |= not isinstance(error, MISTAKES)
            raise
        except asyncio.CancelledError:
            self._is_in_doubt |= now_s() - began_s >= HUNG_S
            raise
        if proves_health:
            self.succeeded()

    def start_probe(self) -> asyncio.Task[None] | None:
        """Returns None unless one is due."""
        if not (self.is_failing or self._is_in_doubt) or asyncio.get_running_loop().time() < self._due_s:
            return None
        self._due_s = inf
        self._task = asyncio.create_task(self._run_probe())
        return self._task

    async def _run_probe(self) -> None:
        try:
            await within(self._probe(), PROBE_S_MAX)
        except (DDSError, TimeoutError) as error:
            log.info("a health probe failed: %r", error)
            self.is_failing |= self._is_in_doubt  # neither is set if real work has succeeded meanwhile
            self._pause_s = max(min(2 * self._pause_s, PAUSE_S_MAX), min(LONG_PAUSE_GROWTH * self._pause_s, LONG_PAUSE_S_MAX))
        else:
            self.succeeded()
        finally:
            self._due_s = asyncio.get_running_loop().time() + self._pause_s

    async def aclose(self) -> None:
        await cancel_all([] if self._task is None else [self._task])
        self._due_s = inf


async def probe(*kinds: RecentWork, unawaited: tuple[RecentWork, ...] = ()) -> None:
    """Start the probes that are due, and wait briefly for those of `kinds`."""
    started = [task for each in kinds if (task := each.start_probe())]
    for each in unawaited:
        each.start_probe()
    if started:
        await asyncio.wait(started, timeout=ANSWER_S_MAX)
