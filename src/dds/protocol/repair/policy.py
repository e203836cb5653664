"""When a segment that lost fragments is repaired, and which one first.

A wide segment waits until several fragments are missing, so that one read of k fragments restores them all. Any other is due
with its first loss, which gains it two nines. If much of the network goes offline at once, an outage is likelier than that
many failed disks, and only endangered segments are repaired (the brake).

Decides from counts alone, so that nodes, a home's daemon, the simulator and `dds plan` agree. absence.py decides which nodes
are gone, and health.py picks the repairer. Source: docs/spec/repair.md, "When" and "The outage brake".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from dds.ledger.params import Params
from dds.primitives.ids import NodeID
from dds.primitives.money import MILLION

MASS_PPM: Final = 100_000  # of live nodes recently offline: more than ever fail independently
MASS_NODES_MIN: Final = 8  # so many never die independently in a small network, whose segments cannot afford the wait
WAITING_SPARE_MIN: Final = 10  # a segment waits only while it survives so many more losses
VERDICT_EPOCHS: Final = 2  # until an epoch that a node missed is over, reported and closed
BRAKE_PERIODS: Final = 3  # an offline node counts toward the brake for this many times `down_epochs`
PUBLISHER_WAIT_MS: Final = 4 * 3_600_000  # a home's wait without a ledger: an unreachable holder may return
PUBLISHER_WAIT_EPOCHS: Final = 24  # a home's wait with a ledger: the nodes repair meanwhile


class Urgency(IntEnum):
    """Higher values are repaired sooner."""

    WHOLE = 0  # nothing is missing
    WAITING = 1  # too little is missing to be worth a repair
    DUE = 2  # enough is missing to be worth a repair
    URGENT = 3  # repaired before DUE, and also during an outage
    AT_ONCE = 4  # two more losses could destroy the segment
    HOPELESS = 5  # unavailable until holders return

    @property
    def text(self) -> str:
        """The name in messages, metrics and JSON: `at-once`."""
        return self.name.lower().replace("_", "-")


@dataclass(frozen=True, slots=True)
class Levels:
    """The numbers of remaining fragments at which a segment becomes due, urgent, and to be repaired at once."""

    due: int
    urgent: int
    at_once: int


def levels(k: int, m: int) -> Levels:
    """10+6: 15, 12, 11. 30+20: 44, 36, 31."""
    if m < 1:
        return Levels(k, k, k)
    step = max(1, m // 3)
    return Levels(k + m - max(1, min(step, m + 1 - WAITING_SPARE_MIN)), min(k + step, k + m - 1), min(k + 1, k + m - 1))


def urgency(k: int, m: int, there: int) -> Urgency:
    """The urgency of a segment with `there` distinct fragments left, out of k + m."""
    if there >= k + m:
        return Urgency.WHOLE
    if there < k:
        return Urgency.HOPELESS
    at = levels(k, m)
    if there <= at.at_once:
        return Urgency.AT_ONCE
    if there <= at.urgent:
        return Urgency.URGENT
    return Urgency.DUE if there <= at.due else Urgency.WAITING


def is_worth_it(found: Urgency, silent_ppm: int, *, eager: bool = False) -> bool:
    """Whether to repair now. `silent_ppm`: the share of live nodes recently offline. `eager`: do not wait for more losses."""
    if found in (Urgency.WHOLE, Urgency.HOPELESS):
        return False
    if silent_ppm >= MASS_PPM:
        return found >= Urgency.URGENT
    return eager or found >= Urgency.DUE


@dataclass(frozen=True, slots=True)
class Policy:
    """The operator's settings `repair_after_losses` and `repair_brake_periods` in node.toml."""

    after_losses: int = 0  # this many missing fragments always make a segment due; 0: use `levels`
    brake_periods: int = BRAKE_PERIODS  # 0: no brake

    def is_due(self, found: Urgency, missing: int, silent_ppm: int) -> bool:
        return is_worth_it(found, silent_ppm, eager=0 < self.after_losses <= missing)

    def brake_epochs(self, params: Params) -> int:
        """A node that has missed more epochs in a row than this is an ordinary loss, not a sign of an outage."""
        return self.brake_periods * params.down_epochs


def publisher_repairs(found: Urgency, lacking_ms: int, epoch_ms: int | None, silent_ppm: int) -> bool:
    """Whether a home's daemon repairs a segment that has been due for `lacking_ms`. `epoch_ms`: None without a ledger."""
    wait_ms = PUBLISHER_WAIT_MS if epoch_ms is None else PUBLISHER_WAIT_EPOCHS * epoch_ms
    return (found >= Urgency.URGENT or lacking_ms >= wait_ms) and is_worth_it(found, silent_ppm)


def risk(k: int, there: int, places: Iterable[Hashable]) -> tuple[int, int]:
    """A sort key, most endangered first: the spare fragments after losing the worst single place, then the spare ones now.

    `places` lists the region, operator and subnet of each remaining fragment.
    """
    counts = Counter(places)
    worst = max(counts.values(), default=0)
    return there - worst - k, there - k


def ppm(part: int, whole: int) -> int:
    return part * MILLION // whole if whole else 0


def live_count(holders: Mapping[int, Collection[NodeID]], k: int) -> int:
    """How many fragments count towards redundancy, given their holders by index.

    A put that failed and was repeated can leave two fragments on one node, which are lost together. So beyond the k that make a
    stripe readable, only fragments on distinct nodes count: the size of a maximum matching.
    """
    matched: dict[NodeID, int] = {}

    def match(index: int, tried: set[NodeID]) -> bool:
        for node in holders[index]:
            if node not in tried:
                tried.add(node)
                if node not in matched or match(matched[node], tried):
                    matched[node] = index
                    return True
        return False

    return max(sum(match(index, set()) for index in holders), min(k, len(holders)))
