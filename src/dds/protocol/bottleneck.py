"""Whether a client's own link limits its transfers, sans I/O. Source: docs/spec/forwarding.md, "When"."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.primitives.units import KIB

FAST_BYTES_PER_S: Final = 12_500_000  # 100 Mbit/s
WINDOW_S: Final = 1.0
WINDOW_ROUND_TRIPS: Final = 8  # in addition, so that TCP's slow start does not look like a slow link
BACKLOG_BYTES_MIN: Final = 256 * KIB  # less may just be on its way
GAP_S_MAX: Final = 2.0  # longer without progress is an outage
BEST_DECAY: Final = 0.98  # per window


@dataclass(slots=True)
class Bottleneck:
    """Judges windows of the time in which bytes move. Waiting for a source, a handshake or a node's disk is left out."""

    is_narrow: bool | None = None  # None: not measured yet
    best_bytes_per_s: float = 0.0  # recently, while it was narrow
    moved_bytes: int = 0  # ever
    base_round_trip_s: float = 0.0  # the host keeps it current
    _window_s: float = 0.0
    _window_bytes: int = 0
    _backlogged_s: float = 0.0  # of the window
    _gap_s: float = 0.0  # since the last progress
    _had_backlog: bool = False  # ever since then

    def sample(self, passed_s: float, moved_bytes: int, backlog_bytes: int, bytes_per_s: float) -> None:
        """One tick of the scheduler, which measures the throughput `bytes_per_s`."""
        self._gap_s += passed_s
        if not moved_bytes:
            self._had_backlog &= backlog_bytes >= BACKLOG_BYTES_MIN and self._gap_s < GAP_S_MAX
            return
        self.moved_bytes += moved_bytes
        self._window_bytes += moved_bytes
        self._window_s += self._gap_s if self._had_backlog else passed_s
        self._backlogged_s += self._gap_s if self._had_backlog else 0.0
        self._gap_s = 0.0
        self._had_backlog = backlog_bytes >= BACKLOG_BYTES_MIN
        length_s = WINDOW_S + WINDOW_ROUND_TRIPS * self.base_round_trip_s
        if self._window_bytes >= FAST_BYTES_PER_S * max(length_s, self._window_s):
            self.is_narrow = False
            self.best_bytes_per_s = 0.0
        elif self._window_s < length_s:
            return
        elif self._backlogged_s >= self._window_s / 2:  # otherwise the window shows too little demand, not the link
            self.is_narrow = True
            self.best_bytes_per_s = max(bytes_per_s, BEST_DECAY * self.best_bytes_per_s)
        self._window_s = 0.0
        self._window_bytes = 0
        self._backlogged_s = 0.0
