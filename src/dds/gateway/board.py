"""The counters that a gateway's processes share in memory: what has changed since a response was cached, and their metrics.

Each counter has one writer, so there is no lock. Only the main process announces changes.
"""

from __future__ import annotations

import mmap
from typing import Final

from dds.runtime.metrics import Registry

WORKERS_MAX: Final = 64
OBJECT_SLOTS: Final = 65_536  # objects that share a slot lose their cached responses together
_CLOCK, _EVERYTHING, _WORKERS = range(3)
_HITS, _BYTES, _WORKER_SLOTS = 0, 6, 8  # those in between count responses by the first digit of their status
_OBJECTS: Final = _WORKERS + WORKERS_MAX * _WORKER_SLOTS
BOARD_BYTES: Final = 8 * (_OBJECTS + OBJECT_SLOTS)


class Board:
    """`fd`: a file of BOARD_BYTES, or -1 for a gateway of one process."""

    def __init__(self, fd: int = -1, worker: int = 0) -> None:
        self._slots, self._own = memoryview(mmap.mmap(fd, BOARD_BYTES)).cast("Q"), _WORKERS + worker * _WORKER_SLOTS

    def now(self) -> int:
        return self._slots[_CLOCK]

    def announce(self, content: bytes = b"") -> None:
        """Invalidate the responses of an object or a name, or all."""
        self._slots[_slot(content) if content else _EVERYTHING] = self.now() + 1
        self._slots[_CLOCK] += 1

    def has_changed(self, content: bytes, since: int) -> bool:
        return self._slots[_EVERYTHING] > since or self._slots[_slot(content)] > since

    def count(self, status: int, sent_bytes: int, *, is_hit: bool) -> None:
        self._slots[self._own + status // 100] += 1
        self._slots[self._own + _BYTES] += sent_bytes
        self._slots[self._own + _HITS] += is_hit

    def add_metrics(self, metrics: Registry) -> None:
        def total(slot: int) -> int:
            return sum(self._slots[_WORKERS + slot : _OBJECTS : _WORKER_SLOTS])

        metrics.totals(
            "dds_gateway_responses_total", "Responses.", ("status",), lambda: {(f"{at}xx",): total(at) for at in range(2, 6)}
        )
        metrics.total("dds_gateway_cache_hits_total", "Responses from the response cache.", lambda: total(_HITS))
        metrics.total("dds_gateway_sent_bytes_total", "Bytes of responses.", lambda: total(_BYTES))


def _slot(content: bytes) -> int:
    return _OBJECTS + int.from_bytes(content[-2:], "big")
