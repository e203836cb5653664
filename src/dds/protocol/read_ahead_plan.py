"""Decides which rows of a segment's index are read along with a wanted one, and how much such guessing may cost.

No I/O: client/read/read_ahead.py fetches them. Source: docs/spec/reading.md, "Neighbours".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from dds.primitives.units import KIB, MIB
from dds.wire.segment import IndexEntry

NEAR_ROWS: Final = 8  # on each side
STEP_BYTES: Final = 64 * KIB  # times the square of the number of near rows that were asked for
RUN_BYTES_MAX: Final = 4 * MIB
RUN_ROWS_MAX: Final = 64
CHUNK_BYTES: Final = MIB  # a block of this size is part of a long file, whose stream reads ahead by itself
DIRECTORY_BYTES_MAX: Final = MIB  # as stored
UNUSED_BYTES_MAX: Final = 16 * MIB
ASKED_PER_UNUSED: Final = 4  # bytes
UNUSED_BYTES_PER_S: Final = KIB


@dataclass(slots=True)
class Rows:
    """The history of one segment, with a bit for each row of its index."""

    asked: int = 0
    fetched: int = 0


class Allowance:
    """How many more bytes may be fetched that nobody has asked for."""

    def __init__(self) -> None:
        self._left_bytes = UNUSED_BYTES_MAX
        self._filled_s = 0

    def spend(self, size_bytes: int, now_s: float) -> bool:
        self._add((int(now_s) - self._filled_s) * UNUSED_BYTES_PER_S)
        self._filled_s = int(now_s)
        if size_bytes > self._left_bytes:
            return False
        self._left_bytes -= size_bytes
        return True

    def earn(self, asked_bytes: int, *, was_ahead: bool) -> None:
        """For a block that would have been paid for without any reading ahead."""
        self._add(asked_bytes // ASKED_PER_UNUSED + (asked_bytes if was_ahead else 0))

    def _add(self, size_bytes: int) -> None:
        self._left_bytes = min(UNUSED_BYTES_MAX, self._left_bytes + size_bytes)


def run_around(entries: Sequence[IndexEntry], row: int, asked: int, is_missing: Callable[[int], bool]) -> range:
    """Consecutive missing rows around `row`: the more of its near rows were asked for, the longer. A lone read stays alone."""
    near = ((asked & ~(1 << row)) % (2 << (row + NEAR_ROWS))) >> max(0, row - NEAR_ROWS)
    left_bytes = min(RUN_BYTES_MAX, STEP_BYTES * near.bit_count() ** 2)
    taken = [row]
    for at in taken:  # it grows, on both sides in turn
        for other in (at + 1, at - 1):
            if abs(other - row) < abs(at - row) or not 0 <= other < len(entries) or len(taken) == RUN_ROWS_MAX:
                continue
            size_bytes = entries[other].raw_bytes
            if size_bytes < min(left_bytes, CHUNK_BYTES) and is_missing(other):
                left_bytes -= size_bytes
                taken.append(other)
    return range(min(taken), max(taken) + 1)


def rows_below(entries: Sequence[IndexEntry], row: int, tree_bytes: int) -> range:
    """A small directory's row, and those of its contents, which are stored just before it. `tree_bytes`: its link's Tsize."""
    first = row
    left_bytes = tree_bytes - entries[row].raw_bytes if tree_bytes <= RUN_BYTES_MAX else 0
    while first and 0 < entries[first - 1].raw_bytes <= left_bytes:
        first -= 1
        left_bytes -= entries[first].raw_bytes
    is_small = entries[row].offset - entries[first].offset <= DIRECTORY_BYTES_MAX
    return range(first if is_small else row, row + 1)
