"""Remembers what a node has last sent to each reader, so that a resumed download does not pay for it again.

A node charges when it makes a reply, and cannot tell which replies a killed reader has written to its disk. A reader can mark
any request as resumed, but gains only further copies of bytes that it has paid for, and at most REPEATS_MAX of them.
Pure. Source: docs/spec/retrieval.md, "Resumed downloads".
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

from dds.wire.retrieval import RECENT_ITEMS_MAX

REPEATS_MAX: Final = 8  # free bytes for each charged byte of a fragment or block
ITEMS_MAX: Final = 16_384  # of all readers together: about 6 MiB of memory
ITEM_RANGES_MAX: Final = 8  # separate ones; the shortest are forgotten


class Sent(NamedTuple):
    """The bytes [lo, hi) of a fragment or a block."""

    item: bytes  # its root or CID
    lo: int
    hi: int


class _Item(NamedTuple):
    ranges: tuple[tuple[int, int], ...] = ()  # no two touch
    repeat_bytes: int = 0  # that may still be sent for free


class RecentReplies:
    """A reader's oldest items are forgotten first. If all readers together have too many, the longest idle one is."""

    def __init__(self) -> None:
        self._readers: OrderedDict[bytes, OrderedDict[bytes, _Item]] = OrderedDict()
        self._count = 0

    def items_of(self, reader: bytes) -> list[bytes]:
        return list(self._readers.get(reader, ()))

    def record(self, reader: bytes, reply: Iterable[Sent], *, is_resumed: bool) -> int:
        """Return how many bytes of the reply are not to be charged."""
        items = self._readers.setdefault(reader, OrderedDict())
        self._readers.move_to_end(reader)
        self._count -= len(items)
        free_bytes = 0
        for name, lo, hi in reply:
            if lo < hi:
                ranges, repeat_bytes = items.pop(name, _Item())
                repeated = min(repeat_bytes, _overlap(ranges, lo, hi)) if is_resumed else 0
                items[name] = _Item(_with_range(ranges, lo, hi), repeat_bytes - repeated + REPEATS_MAX * (hi - lo - repeated))
                free_bytes += repeated
        while len(items) > RECENT_ITEMS_MAX:
            items.popitem(last=False)
        self._count += len(items)
        if not items:
            del self._readers[reader]
        while self._count > ITEMS_MAX:
            self._count -= len(self._readers.popitem(last=False)[1])
        return free_bytes


def _overlap(ranges: Iterable[tuple[int, int]], lo: int, hi: int) -> int:
    return sum(max(0, min(hi, stop) - max(lo, start)) for start, stop in ranges)


def _with_range(ranges: Iterable[tuple[int, int]], lo: int, hi: int) -> tuple[tuple[int, int], ...]:
    apart = []
    for start, stop in ranges:
        if start <= hi and lo <= stop:
            lo, hi = min(lo, start), max(hi, stop)
        else:
            apart.append((start, stop))
    return tuple(sorted([*apart, (lo, hi)], key=lambda each: each[0] - each[1])[:ITEM_RANGES_MAX])
