"""When a segment that lost fragments is made whole again, and which one first.

Moving data costs a network more than waiting, so a segment waits until several of its fragments are missing: one look at k
fragments then gives back all of them. How long it may wait follows from how many more it could lose. When much of the network
is silent at the same time, the fault is more likely a cable than so many disks: then only what could be lost is touched.

Decides from counts alone, so that a daemon, a node, the simulator and a person who asks come to the same. Does not decide who
counts as lost (the ledger's witnesses do, or a holder's silence), nor where new fragments go or whose turn it is (placement).
Source: docs/spec/healing.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from dds.primitives.ids import NodeID
from dds.primitives.money import MILLION

MASS_PPM: Final = 100_000  # of all nodes, silent at once: more than ever fail for themselves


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
    """Whether to repair now. `silent_ppm`: of the nodes that answered lately, how many have fallen silent at once. `eager`: for
    a person who asked, and on a network to look at: nothing waits for more to be lost."""
    if found in (Urgency.WHOLE, Urgency.HOPELESS):
        return False
    if silent_ppm >= MASS_PPM:
        return found >= Urgency.URGENT
    return eager or found >= Urgency.DUE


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
