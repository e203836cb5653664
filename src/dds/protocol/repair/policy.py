"""When a segment that lost fragments is repaired, and which one first.

Moving data costs a network more than waiting, so a segment waits until several fragments are missing: one read of k fragments
then restores all of them. How long it may wait follows from how many more it could lose. When much of the network falls silent
at once, an outage is likelier than so many failed disks: then only endangered segments are repaired (the brake).

Decides from counts alone, so that nodes, a home's daemon, the simulator and `dds plan` agree. Does not decide who is gone
(absence.py) or whose turn it is (health.py). Source: docs/spec/repair.md, "When" and "The outage brake".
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

MASS_PPM: Final = 100_000  # of the live nodes, recently silent: more than ever fail independently
MASS_NODES_MIN: Final = 3  # fewer are no outage, however small the network
BRAKE_PERIODS: Final = 3  # times `down_epochs`: for so long a silent node counts for the brake
PUBLISHER_WAIT_MS: Final = 4 * 3_600_000  # of a home, where nobody pays: a silent holder may return
PUBLISHER_WAIT_EPOCHS: Final = 24  # of a home, on a ledger: the nodes repair it meanwhile


class Urgency(IntEnum):
    """The higher the sooner."""

    WHOLE = 0  # nothing is missing
    WAITING = 1  # something is, and it is not worth moving data yet
    DUE = 2  # enough is missing that one repair gives much back
    URGENT = 3  # before all that is only due, and also while much of the network is silent
    AT_ONCE = 4  # the next loss but one could be the last
    HOPELESS = 5  # too few are left; it comes back when its holders do

    @property
    def text(self) -> str:
        """As people, metrics and JSON have it: `at-once`."""
        return self.name.lower().replace("_", "-")


@dataclass(frozen=True, slots=True)
class Levels:
    """How many fragments are left, at most, when a segment is due, urgent, and to be repaired at once."""

    due: int
    urgent: int
    at_once: int


def levels(k: int, m: int) -> Levels:
    """10+6: 14, 12, 11. Copies and other small geometries cannot wait: they are due with the first loss."""
    if m < 1:
        return Levels(k, k, k)
    step = max(1, m // 3)
    return Levels(k + m - step, min(k + step, k + m - 1), min(k + 1, k + m - 1))


def urgency(k: int, m: int, there: int) -> Urgency:
    """Of a segment that has `there` different fragments left, of k + m."""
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
    """Whether to repair now. `silent_ppm`: how many of the live nodes fell silent recently. `eager`: do not wait for more
    losses."""
    if found in (Urgency.WHOLE, Urgency.HOPELESS):
        return False
    if silent_ppm >= MASS_PPM:
        return found >= Urgency.URGENT
    return eager or found >= Urgency.DUE


@dataclass(frozen=True, slots=True)
class Policy:
    """What an operator may set: `repair_after_losses` and `repair_brake_periods` of node.toml."""

    after_losses: int = 0  # so many missing fragments make a segment due at the latest; 0: as `levels` says
    brake_periods: int = BRAKE_PERIODS  # 0: no brake

    def is_due(self, found: Urgency, missing: int, silent_ppm: int) -> bool:
        return is_worth_it(found, silent_ppm, eager=0 < self.after_losses <= missing)

    def brake_epochs(self, params: Params) -> int:
        """A node that has missed more epochs in a row is a loss like any other, and no sign of an outage."""
        return self.brake_periods * params.down_epochs


def publisher_repairs(found: Urgency, lacking_ms: int, epoch_ms: int | None, silent_ppm: int) -> bool:
    """Whether a home's daemon repairs a segment that has been due for `lacking_ms`. `epoch_ms`: None without a ledger."""
    wait_ms = PUBLISHER_WAIT_MS if epoch_ms is None else PUBLISHER_WAIT_EPOCHS * epoch_ms
    return (found >= Urgency.URGENT or lacking_ms >= wait_ms) and is_worth_it(found, silent_ppm)


def risk(k: int, there: int, places: Iterable[Hashable]) -> tuple[int, int]:
    """To sort by, the most endangered first: what is left after the worst single blow to one place (a region, an operator, a
    subnet), then what is left now. `places`: one for each fragment that is there, of each kind of place."""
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
