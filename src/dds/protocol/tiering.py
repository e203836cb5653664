"""Recommends a storage class for stored content, with the reason, and decides a holder's vote and the terms of a boost.

Uses only age and demand, and does no I/O; client/maintenance/tiering/move.py moves the content. Content is archived only if its
home or its policy rule says so, and returns to its previous class when it is read again. Source: docs/spec/tiering.md,
"Recommendations", "Automatic tiering" and "Boosts".
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dds.erasure.geometry import ARCHIVE, ARCHIVE_CLASS, Geometry
from dds.primitives.units import N_MAX, SLOT_BYTES_MIN
from dds.protocol.popularity import DAY_MS, READ, idle_ms_min

if TYPE_CHECKING:
    from dds.ledger.params import Params

BACK_READS: Final = 3 * READ  # the decayed read count that restores content from the archive
ARCHIVED_BYTES_MIN: Final = ARCHIVE.k * SLOT_BYTES_MIN  # smaller data would be stored as 17 full copies
BOOST_MS: Final = 3 * DAY_MS  # how long a boost outlasts the last time that its object was found popular
RETURN_LEASES: Final = 2  # a boost ends so many leases before the term does, so that one mover may fail


@dataclass(frozen=True, slots=True)
class Tier:
    """A class, with its geometry if the name does not imply one."""

    class_name: str
    k: int | None = None
    m: int | None = None

    def __str__(self) -> str:
        return self.class_name if self.k is None else f"{self.class_name} {self.k}+{self.m}"


STANDARD: Final = Tier("standard")


@dataclass(frozen=True, slots=True)
class ArchiveDelay:
    """How long content may stay unread before it is archived."""

    days: int  # 0: never archived
    by: str  # the source of this setting


def patience(rule_days: int | None, home_days: int) -> ArchiveDelay:
    """A rule of the class policy is specific to the content, so it overrides the home's setting."""
    if rule_days is not None:
        return ArchiveDelay(rule_days, "its policy rule")
    return ArchiveDelay(home_days, "config.toml")


@dataclass(frozen=True, slots=True)
class Recommendation:
    """`to` is the current class if no move is needed; `k` and `m` are set if its name does not imply them."""

    to: str
    reason: str
    k: int | None = None
    m: int | None = None


def idle_days(reads: int | None, since_ms: int, now_ms: int) -> int:
    """A lower bound on the days since the last full read, capped at the days since `since_ms` (the put or the last move)."""
    known_ms = max(0, now_ms - since_ms)
    return min(known_ms, known_ms if reads is None else idle_ms_min(reads)) // DAY_MS


def wants_move(reads: int, held_ms: int, after_ms: int, *, is_archived: bool) -> bool:
    """A holder's vote, from its own read count, which starts when it got its share."""
    if is_archived:
        return reads >= BACK_READS
    return held_ms >= after_ms and idle_ms_min(reads) >= min(after_ms, idle_ms_min(0))


def boosted_geometry(present: Geometry, nodes: int) -> Geometry | None:
    """Half as much parity again, and at least as much as data, as far as the nodes that hold nothing of the segment allow with
    one spare. None if they are too few. The fixed 10+10 of class hot would be less than the default of a large network.
    """
    k, m = present
    more = min(max(k, m + -(-m // 2)), min(N_MAX, nodes - present.n - 1) - k)
    return Geometry(k, more) if more > m else None


def boost_end(params: Params, epoch: int, term_end: int, present_end: int = 0) -> int | None:
    """The epoch until which to boost a popular segment; None if that would add less than a day. The boost ends before the term,
    so that no renewal pays for it.
    """
    end = min(epoch + -(-BOOST_MS // params.epoch_ms), term_end - RETURN_LEASES * params.reservation_epochs)
    return end if (end - max(epoch, present_end)) * params.epoch_ms >= DAY_MS else None


def recommend(
    class_name: str, size_bytes: int, reads: int | None, idle: int, wait: ArchiveDelay, before: Tier | None = None
) -> Recommendation:
    """Recommend a class.

    Args:
        reads: the decayed count in thousandths of a read; None if no holder answered.
        idle: days, from `idle_days`.
        before: the class of archived content before it was moved; None if unknown, or if it was put there directly.
    """
    if reads is None:
        return Recommendation(class_name, "no holder reports its read count")
    if class_name == ARCHIVE_CLASS:
        return _archived(reads, before)
    if size_bytes < ARCHIVED_BYTES_MIN:
        return Recommendation(class_name, "too small: the archive class would store full copies of it")
    if not wait.days:
        return Recommendation(class_name, "automatic archiving is off (archive_after_days in config.toml)")
    if idle >= wait.days:
        return Recommendation(ARCHIVE_CLASS, f"not read for {idle} days; {wait.by} archives after {wait.days}")
    return Recommendation(class_name, f"not read for {idle} days; {wait.by} waits {wait.days} before archiving")


def _archived(reads: int, before: Tier | None) -> Recommendation:
    if reads < BACK_READS:
        return Recommendation(ARCHIVE_CLASS, f"archived, and read {_times(reads)}: it is restored at {_times(BACK_READS)}")
    if before is None or before.class_name == ARCHIVE_CLASS:
        return Recommendation(STANDARD.class_name, f"read again: {_times(reads)}")
    return Recommendation(before.class_name, f"read again: {_times(reads)}; it was {before} before", before.k, before.m)


def _times(reads: int) -> str:
    return f"{reads / READ:.1f} times in recent weeks"
