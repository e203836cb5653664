"""Decides whether a log that was read again continues the state that a writer or a home remembers. No I/O.

Holders may have lost part of the log, or the writer's machine may have been reverted to a snapshot. In both cases, continuing
as usual would release data that is still needed. Source: docs/spec/buckets.md, "Writing".
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

from dds.wire.buckets import Progress, Root


class Stretch(NamedTuple):
    """A root, and the positions between which the log has records."""

    root: Root
    start: int
    end: int


class InDoubt(NamedTuple):
    """Writes that were sent but not acknowledged."""

    records: Sequence[bytes] = ()
    root: Root | None = None


class Verdict(Enum):
    CONTINUES = auto()
    WENT_BACK = auto()  # the log lacks records that the writer has: the writer stores them again
    MOVED_ON = auto()  # the log has records that the writer does not remember: the writer reloads
    TAKEN_OVER = auto()


def is_taken_over(own: Root, found: Root) -> bool:
    return bool(found.store) and (found.store != own.store or found.turn > own.turn)


def compare(own: Stretch, in_doubt: InDoubt, found: Stretch, later: Sequence[bytes], *, has_gaps: bool = False) -> Verdict:
    """`later`: the records found from `own.end` on."""
    if is_taken_over(own.root, found.root):
        return Verdict.TAKEN_OVER
    if not found.root.store or found.end < own.end:
        return Verdict.WENT_BACK
    if found.end - own.end != len(later) or list(later) != list(in_doubt.records[: len(later)]):
        return Verdict.MOVED_ON
    if found.start < own.start or (found.start == own.start and found.root.turn < own.root.turn):
        return Verdict.WENT_BACK
    if found.root not in (own.root, in_doubt.root):
        return Verdict.MOVED_ON
    return Verdict.WENT_BACK if has_gaps else Verdict.CONTINUES


def records_lost(reached: Progress, found: Stretch) -> int:
    """The number of records that a home wrote and the log lacks; 0 if a later writer may have repaired the store."""
    if found.root.store != reached.store or found.root.turn > reached.turn:
        return 0
    return max(reached.end - found.end, 0)
