"""When a segment is so endangered that offline holders are replaced without the usual wait.

Pure, so that the rules, the nodes' checkers and repairers agree. Source: docs/spec/repair.md, "Endangered segments".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.ledger import rent
from dds.ledger.records import Segment, Standing

REBUILD_AWAITED_EPOCHS: Final = 14 * 24  # as long as the longest announced absence
MISSING_MIN: Final = 2  # fragments: the absence of a single node never endangers a segment, however narrow it is


def is_endangered(k: int, width: int, left: int) -> bool:
    """Whether at most a third of the parity is `left`. Below k nothing can be rebuilt, so replacing holders would not help."""
    return k <= left <= min(k + max(1, (width - k) // 3), width - MISSING_MIN)


def needed_shape(segment: Segment) -> tuple[int, int]:
    """k and the number of indices of the stripes that are still paid for."""
    kept = [run for number, run in rent.shapes(segment.stripes) if not segment.released >> number & 1]
    return (max(run.k for run in kept), rent.width(kept)) if kept else (0, 0)


def replaceable_at_once(segment: Segment, missed: Mapping[int, int]) -> set[int]:
    """The indices whose holders anybody may replace now. `missed`: by index, the audits that each holder has missed in a row.

    Rooms always wait: their offline holders may be the only ones with the latest write, which no repair can rebuild.
    """
    silent = {index for index, epochs in missed.items() if epochs}
    return silent if segment.room is None and is_endangered(*needed_shape(segment), len(missed) - len(silent)) else set()


def is_awaited(standing: Standing | None) -> bool:
    """Whether the segments that can wait do so for this holder. They do not wait for the end of a long rebuild."""
    if standing is None or standing.absence is None:
        return False
    return not standing.absence.rebuild_limit or standing.missed_in_row < REBUILD_AWAITED_EPOCHS


def can_await_absent(k: int, width: int, left: int) -> bool:
    """Whether two thirds of the parity are `left`, so that holders on an announced absence keep their shares."""
    return 3 * (width - left) <= width - k


def is_in_danger(k: int, n: int, left: int) -> bool:
    """Whether it is endangered, or has lost its last spare share."""
    return is_endangered(k, n, left) or left == k < n
