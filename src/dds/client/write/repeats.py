"""Gives repeated blocks runs of their own, so that a reader finds the copy of a file without searching every segment.

Such a run names one entry that the manifest lists anyway, so it changes nothing that is paid for or kept, and readers of any
release follow it. Pure. Source: docs/spec/manifest.md, "Finding a block".
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Final, NamedTuple

from dds.content.block import Block
from dds.primitives.ids import SegmentID
from dds.primitives.units import MIB

ADDED_BYTES_MAX: Final = 32 * MIB  # to a manifest


@dataclass(slots=True)
class PlacedRun:
    """A run of the manifest under construction; `segment` is the number of a new segment or the id of an old one."""

    segment: int | SegmentID
    first: int
    count: int
    position: int


class _Stretch(NamedTuple):
    """Consecutive repeats whose originals are in one segment."""

    after: int  # the number of distinct blocks before it
    run: PlacedRun
    end: int  # the position that follows it


class Repeats:
    """Records a walk's blocks by 64-bit hashes. A collision only makes a reader search."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._distinct = array("q")
        self._repeats = array("q")  # four numbers each: hash, distinct blocks before it, position, size

    def distinct(self, block: Block) -> None:
        self._distinct.append(hash(block.cid))

    def repeated(self, block: Block, position: int) -> None:
        if block.size_bytes:  # an empty block is never fetched
            self.size_bytes += block.size_bytes
            self._repeats.extend((hash(block.cid), len(self._distinct), position, block.size_bytes))

    def add_to(self, runs: list[PlacedRun], fits: Callable[[list[PlacedRun]], bool]) -> list[PlacedRun]:
        """`runs` list the distinct blocks in order. If the result would not fit, the smallest repeats are left out."""
        stretches = sorted(self._stretches(runs), key=lambda each: each.run.position - each.end)
        while stretches:
            merged = _merged(runs, sorted(stretches, key=lambda each: (each.after, each.end)))
            if len(merged) == len(runs) or fits(merged):
                return merged
            del stretches[len(stretches) // 2 :]
        return runs

    def _stretches(self, runs: Sequence[PlacedRun]) -> list[_Stretch]:
        starts = list(accumulate((run.count for run in runs), initial=0))
        numbers = dict.fromkeys(self._repeats[::4], 0)
        numbers.update((key, number) for number, key in enumerate(self._distinct) if key in numbers)
        found: list[_Stretch] = []
        for at in range(0, len(self._repeats), 4):
            key, after, position, size_bytes = self._repeats[at : at + 4]
            if after >= starts[-1]:  # nodes expect the root block in the last run
                break
            row = bisect_right(starts, numbers[key]) - 1
            if found and found[-1].after == after and found[-1].run.segment == runs[row].segment:
                run = found.pop().run
            else:
                run = replace(runs[row], first=runs[row].first + numbers[key] - starts[row], count=1, position=position)
            found.append(_Stretch(after, run, position + size_bytes))
        return found


def _merged(runs: Sequence[PlacedRun], stretches: Sequence[_Stretch]) -> list[PlacedRun]:
    """Split the runs where a stretch lies in another segment than a reader would look in."""
    merged: list[PlacedRun] = []
    waiting = deque(stretches)
    listed = 0  # distinct blocks in `merged`
    for run in runs:
        rest = run
        while waiting and (count := waiting[0].after - listed) <= rest.count:
            stretch = waiting.popleft()
            if count and stretch.run.segment == rest.segment:
                continue
            if count:
                merged.append(replace(rest, count=count))
            merged.append(stretch.run)
            rest = replace(rest, first=rest.first + count, count=rest.count - count, position=stretch.end)
            listed += count
        if rest.count:
            merged.append(rest)
        listed += rest.count
    return merged
