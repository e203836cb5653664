"""The progress of one request on the wire, and a timeout that measures the lack of it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from dds.primitives.units import KIB
from dds.transport.answer import Answer
from dds.transport.connection_pool import PooledConnection
from dds.transport.limits import TLS_RECORD_BYTES

LINK_BYTES_PER_S_MIN: Final = 4 * KIB  # over all concurrent requests; a slower trickle does not count as progress
PROGRESS_BYTES_MIN: Final = 2 * KIB  # within one timeout
CHECKS_PER_TIMEOUT: Final = 4


class Flow:
    """Counts the bytes of one request over all its attempts. A peer cannot raise the counts beyond the request's sizes."""

    def __init__(self, size_bytes: int = 0) -> None:
        self.size_bytes = size_bytes  # of the transfer that the request belongs to
        self.is_punching = False  # the request waits for a direct connection
        self.sent_bytes = self.received_bytes = 0
        self.round_trip_s = self.base_round_trip_s = 0.0
        self.partial_body = b""  # what the last interrupted attempt received of a range
        self.is_paying = False  # the node has demanded payment, and the request waits for that
        self._line: PooledConnection | None = None

    @property
    def is_on_wire(self) -> bool:
        return self._line is not None

    def begin(self, line: PooledConnection, answer: Answer, body_bytes: int) -> None:
        self._line, self._answer, self._body_bytes = line, answer, body_bytes
        self.is_paying = False
        self._start, self._sent_before, self._received_before = line.tcp_info(), self.sent_bytes, self.received_bytes
        self.round_trip_s = self._start.round_trip_us / 1e6
        self.base_round_trip_s = min(self._start.base_round_trip_us / 1e6, self.round_trip_s)

    def update(self) -> int:
        """Read the connection's counters; returns the bytes moved in both directions."""
        if self._line is not None:
            now, parsed = self._line.tcp_info(), self._answer.size
            sent = min(now.acked_bytes - self._start.acked_bytes, self._body_bytes)
            received = max(parsed, min(now.received_bytes - self._start.received_bytes, parsed + TLS_RECORD_BYTES))
            self._count(sent, received if self._line.paced_bytes is None else self._line.paced_bytes)
            self.round_trip_s = now.round_trip_us / 1e6 or self.round_trip_s
        return self.sent_bytes + self.received_bytes

    def end(self) -> None:
        assert self._line is not None
        is_delivered = self._answer.is_whole and self._line.paced_bytes in (None, self._answer.size)
        answer, self._line = self._answer, None
        del self._answer  # it holds the body
        self._count(self._body_bytes if answer.is_success else 0, answer.size)
        self.partial_body = answer.body() if answer.status == 206 and not (is_delivered or answer.fault) else b""

    def _count(self, sent: int, received: int) -> None:
        self.sent_bytes = max(self.sent_bytes, self._sent_before + sent)
        self.received_bytes = max(self.received_bytes, self._received_before + received)


@asynccontextmanager
async def stall_timeout(
    timeout_s: float, moved_bytes: Callable[[], int], concurrent: Callable[[], int] = lambda: 1
) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but it restarts whenever `moved_bytes()` has grown by one request's share of the minimum rate."""
    async with asyncio.timeout(None) as timeout:
        timer = _StallTimer(timeout, timeout_s, moved_bytes, concurrent)
        try:
            yield
        finally:
            timer.cancel()


class _StallTimer:
    def __init__(
        self, timeout: asyncio.Timeout, timeout_s: float, moved_bytes: Callable[[], int], concurrent: Callable[[], int]
    ) -> None:
        self._timeout, self._timeout_s, self._moved_bytes, self._concurrent = timeout, timeout_s, moved_bytes, concurrent
        self._mark, self._stalled_checks = moved_bytes(), 0
        self._schedule()

    def cancel(self) -> None:
        self._timer.cancel()

    def _schedule(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._timeout_s / CHECKS_PER_TIMEOUT, self._check)

    def _check(self) -> None:
        moved = self._moved_bytes()
        self._stalled_checks += 1
        if moved - self._mark >= max(PROGRESS_BYTES_MIN, LINK_BYTES_PER_S_MIN * self._timeout_s / max(1, self._concurrent())):
            self._mark, self._stalled_checks = moved, 0
        if self._stalled_checks < CHECKS_PER_TIMEOUT:
            self._schedule()
        else:
            self._timeout.reschedule(0)
