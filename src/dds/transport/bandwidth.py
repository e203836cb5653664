"""Rate limits in bytes per second: a token bucket without a clock, and its asyncio host.

Callers take tokens for the bodies that they move. A cap of zero means unlimited, and costs one comparison.

Source: the token bucket of RFC 2697, with debt instead of a queue. A caller that takes n bytes waits until the bucket would be
out of debt, so callers are served in order and the long-run rate is exact.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from dds.primitives.units import KIB

PIECE_BYTES: Final = 64 * KIB  # a capped body passes in pieces of at most this size
PIECES_PER_S_MIN: Final = 16  # under a low cap, so that concurrent bodies all keep moving
OVERHEAD_BYTES: Final = 300  # of a message: about what its headers, TLS and TCP add to a small one
BURST_S: Final = 0.25  # a bucket holds this many seconds of its rate
LOOK_AGAIN_S: Final = 0.1  # how often background work checks whether it still has to yield


@dataclass(slots=True)
class TokenBucket:
    """`rate` bytes per second (positive) with a burst of `burst` bytes; time is an argument, in seconds, never decreasing."""

    rate: int
    burst: int
    wait_s_max: float = inf  # the longest wait; any further debt is forgiven
    _level: float = field(init=False)
    _at_s: float = field(init=False, default=0.0)

    def __post_init__(self) -> None:
        assert self.rate > 0
        assert self.burst > 0
        self._level = self.burst

    def take(self, count: int, now_s: float) -> float:
        """Take `count` bytes, and return how many seconds the caller must wait before moving them."""
        self._level = min(self.burst, self._level + (now_s - self._at_s) * self.rate)
        self._at_s = now_s
        self._level = max(self._level - count, -self.rate * self.wait_s_max)
        return max(0.0, -self._level / self.rate)


class Gate:
    """One direction of a node's traffic, shared by everything that moves bytes that way."""

    def __init__(self, bytes_per_s: int = 0, wait_s_max: float = inf) -> None:
        self.piece_bytes = min(max(bytes_per_s // PIECES_PER_S_MIN, KIB), PIECE_BYTES) if bytes_per_s else PIECE_BYTES
        burst = max(PIECE_BYTES, int(bytes_per_s * BURST_S))
        self._bucket = TokenBucket(bytes_per_s, burst, wait_s_max) if bytes_per_s else None
        self.counted_bytes = 0

    def count(self, body_bytes: int) -> None:
        """Record one message that has passed, whether or not there is a cap."""
        self.counted_bytes += body_bytes + OVERHEAD_BYTES

    @property
    def is_open(self) -> bool:
        """Whether there is no cap at all."""
        return self._bucket is None

    async def take(self, count: int) -> None:
        """Wait until `count` bytes may pass. If the caller is cancelled, its tokens stay spent."""
        if wait_s := self._wait_s(count):
            await asyncio.sleep(wait_s)

    def _wait_s(self, count: int) -> float:
        return 0.0 if self._bucket is None else self._bucket.take(count, asyncio.get_running_loop().time())


class BackgroundGate(Gate):
    """One direction of background traffic: limited to `bytes_per_s` while the node is busy, and always by `shared`."""

    def __init__(self, shared: Gate, is_needed: Callable[[], bool], bytes_per_s: int, wait_s_max: float = inf) -> None:
        super().__init__(bytes_per_s, wait_s_max)
        self._shared, self._is_needed = shared, is_needed
        self.piece_bytes = min(self.piece_bytes, shared.piece_bytes)

    def count(self, body_bytes: int) -> None:
        self._shared.count(body_bytes)

    async def take(self, count: int) -> None:
        wait_s = self._wait_s(count) if self._is_needed() else 0.0
        while wait_s > 0 and self._is_needed():
            await asyncio.sleep(min(wait_s, LOOK_AGAIN_S))
            wait_s -= LOOK_AGAIN_S
        await self._shared.take(count)


@dataclass(frozen=True, slots=True)
class Bandwidth:
    """The two gates of a node. Give the same object to its client and its server, and the caps hold for both together."""

    up: Gate = field(default_factory=Gate)
    down: Gate = field(default_factory=Gate)

    @classmethod
    def capped(cls, *, up_bytes_per_s: int = 0, down_bytes_per_s: int = 0) -> Bandwidth:
        """Caps in bytes per second; zero is uncapped."""
        return cls(Gate(up_bytes_per_s), Gate(down_bytes_per_s))

    def behind(self, is_needed: Callable[[], bool], bytes_per_s: int) -> Bandwidth:
        """Return gates for the node's background work: within these caps, and slower while the node is busy."""
        return Bandwidth(BackgroundGate(self.up, is_needed, bytes_per_s), BackgroundGate(self.down, is_needed, bytes_per_s))
