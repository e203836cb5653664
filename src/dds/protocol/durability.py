"""How likely a segment is lost for good, by how long nodes live and how long a repair takes.

The Markov chain of the fragments that are left: each is lost at the same rate, independently of the others; from the loss on
that makes a segment due (healing.py), a repair ends at a steady rate and gives back all that is missing. So a repair takes its
time on average, and now and then several times as long: real ones vary less, and lose less. Nodes that vanish together are
not in it, but it says what that would do. `python -m benchmarks durability` holds it against simulated lives.
Source: docs/spec/repair.md, "Durability".
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from math import comb
from typing import Final

from dds.erasure.geometry import Geometry
from dds.protocol.repair.policy import is_worth_it, urgency

YEAR_DAYS: Final = 365.25


@dataclass(frozen=True, slots=True)
class Outlook:
    """Of one segment that is kept and repaired for ever."""

    loss_per_year: float
    reads_per_lost: float  # fragments read for each that is made again
    lost_after: tuple[float, ...]  # by the fragments left: the chance that it is lost before a repair ends
    time_at: tuple[float, ...]  # by the fragments left: the share of its life

    def loss_after_blow(self, hit: int) -> float:
        """The chance that it is lost when `hit` of its places vanish at once, at any time: some may be empty then."""
        n = len(self.time_at) - 1
        return sum(
            share * comb(hit, gone) * comb(n - hit, left - gone) / comb(n, left) * self.lost_after[left - gone]
            for left, share in enumerate(self.time_at)
            for gone in range(max(0, left - n + hit), min(hit, left) + 1)
            if share
        )


def outlook(geometry: Geometry, node_life_years: float, repair_days: float) -> Outlook:
    """`repair_days`: from the loss that makes a segment due to the end of its repair, on average."""
    k, m = geometry
    loss_rate, repair_rate = 1 / node_life_years, YEAR_DAYS / repair_days
    rates = [_rates(k, m, left, loss_rate, repair_rate) for left in range(k, geometry.n + 1)]

    lost_after, years = [1.0], 0.0  # with k - 1 left; years: until it is whole again or lost
    for down, up in rates:
        lost_after.append(lost_after[-1] * down / (down + up))
        years = (1 + years * down) / (down + up)

    reached, repairs, remade, spent = 1.0, 0.0, 0.0, list[float]()
    for missing, (down, up) in enumerate(reversed(rates)):
        spent.append(reached / (down + up) / years)
        repairs += reached * up / (down + up)
        remade += missing * reached * up / (down + up)
        reached *= down / (down + up)
    return Outlook(
        loss_per_year=lost_after[-1] / years,
        reads_per_lost=k * repairs / remade if remade else math.inf,
        lost_after=(*[1.0] * (k - 1), *lost_after),
        time_at=(*[0.0] * k, *reversed(spent)),
    )


def loss_of_any(segments: int, loss: float) -> float:
    """The chance that one or more of them are lost, each with the chance `loss`; exact also where that is tiny."""
    return -math.expm1(segments * math.log1p(-loss)) if loss < 1 else 1.0


def _rates(k: int, m: int, left: int, loss_rate: float, repair_rate: float) -> tuple[float, float]:
    """How often a year one more is lost, and a repair ends."""
    return left * loss_rate, repair_rate if is_worth_it(urgency(k, m, left), 0) else 0.0
