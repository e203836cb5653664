"""Converts the packer's output to manifest bodies: runs with numbered segments, split into sections of bounded size.

Pure. The put supplies each segment's row, whether uploaded, reused or pending.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dds.client.write.repeats import PlacedRun
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.primitives.units import SECTION_BYTES_MAX
from dds.wire.manifest import INLINE_BODY_BYTES_MAX, Body, Run, SegmentRow

RUN_BYTES_MAX: Final = 40  # one encoded run in a section
SECTION_HEAD_BYTES: Final = 16  # the map, its keys and its list headers
ROW_BYTES_MAX: Final = 40  # a segment row without its holders


def body_of(runs: list[PlacedRun], row_of: Callable[[int | SegmentID], SegmentRow]) -> Body:
    """Build a body with the rows of the segments that `runs` name, numbered in order of first use."""
    rows: list[SegmentRow] = []
    numbers: dict[int | SegmentID, int] = {}
    out: list[Run] = []
    for run in runs:
        if run.segment not in numbers:
            numbers[run.segment] = len(rows)
            rows.append(row_of(run.segment))
        out.append(Run(numbers[run.segment], run.first, run.count, run.position))
    return Body(tuple(rows), tuple(out))


def split_runs(runs: list[PlacedRun], width: int) -> list[list[PlacedRun]]:
    """Split the runs into groups that each fit a section, given at most `width` holders per segment."""
    parts: list[list[PlacedRun]] = []
    segments: set[int | SegmentID] = set()
    room = 0
    for run in runs:
        row_bytes = ROW_BYTES_MAX + width * ID_BYTES
        cost = RUN_BYTES_MAX + (0 if run.segment in segments else row_bytes)
        if cost > room:
            parts.append([])
            segments, room, cost = set(), SECTION_BYTES_MAX - SECTION_HEAD_BYTES, RUN_BYTES_MAX + row_bytes
        parts[-1].append(run)
        segments.add(run.segment)
        room -= cost
    return parts


def section_sizes_max(runs: list[PlacedRun], width: int, inline_bytes_max: int = INLINE_BODY_BYTES_MAX) -> list[int]:
    """Return an upper bound on the bytes of each section of a manifest; nothing if the runs certainly fit its root."""
    row_bytes = ROW_BYTES_MAX + width * ID_BYTES
    sizes = [
        SECTION_HEAD_BYTES + RUN_BYTES_MAX * len(part) + row_bytes * len({run.segment for run in part})
        for part in split_runs(runs, width)
    ]
    return sizes if sum(sizes) > inline_bytes_max else []
