"""How likely a segment is lost for good, by how long nodes live, how long the rules wait and how long a repair takes.

A Markov chain of the fragments that are known to be left: each is lost at the same rate, independently of the others; once the
segment is due (repair/policy.py), a repair ends at a steady rate and restores all that is known to be missing. So a repair
takes its time on average, and now and then several times as long. The rules act on a loss only after a fixed wait, so the
segment really lacks what the chain says and also whatever was lost during the last wait.

Nodes that vanish together are not in the chain, but it says what that would do. `python -m benchmarks durability` compares it
with simulated lives. Source: docs/spec/repair.md, "Durability".
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from math import comb
from typing import Final

from dds.erasure.geometry import Geometry
from dds.ledger.params import Params
from dds.primitives.money import MILLION
from dds.protocol.repair.policy import MASS_NODES_MIN, MASS_PPM, Policy, is_worth_it, levels, urgency

YEAR_DAYS: Final = 365.25
DAY_MS: Final = 86_400_000
VERDICT_EPOCHS: Final = 2  # until an epoch that a node missed is over, reported and closed
NETWORK_NODES_MAX: Final = 512  # more are counted as so many: their brake is on less often still


@dataclass(frozen=True, slots=True)
class Waits:
    """What the rules make a repair wait for. All zero: it begins with the loss that makes the segment due."""

    wait_days: float = 0.0  # from a loss until a repairer acts on it
    brake_days: float = 0.0  # for so long a loss counts for the outage brake
    braked_wait_days: float = 0.0  # the wait while the brake is on
    network_nodes: int = 0


NO_WAITS: Final = Waits()


def waits_of(params: Params, network_nodes: int) -> Waits:
    """Under the default policy. One whole turn is added: the holder whose turn it is may be among the latest losses."""
    epoch_days = params.epoch_ms / DAY_MS
    brake_epochs, beside = Policy().brake_epochs(params), VERDICT_EPOCHS + params.repair_turn_epochs
    wait, braked = (params.down_epochs + beside) * epoch_days, (brake_epochs + beside) * epoch_days
    return Waits(wait, brake_epochs * epoch_days, braked, min(network_nodes, NETWORK_NODES_MAX))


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


def outlook(geometry: Geometry, node_life_years: float, repair_days: float, waits: Waits = NO_WAITS) -> Outlook:
    """`repair_days`: from the end of the `waits` to the end of the repair, on average."""
    known = _chain(geometry, node_life_years, repair_days)
    if not waits.wait_days:
        return known
    braked = brake_chance(geometry, node_life_years, waits)
    soon = _delayed(known, geometry.k, node_life_years, waits.wait_days)
    late = _delayed(known, geometry.k, node_life_years, waits.braked_wait_days)
    urgent = levels(*geometry).urgent  # a blow puts the brake on, which holds back only what is less than urgent
    lost_after = (*soon.lost_after[: urgent + 1], *late.lost_after[urgent + 1 :])
    return replace(known, loss_per_year=(1 - braked) * soon.loss_per_year + braked * late.loss_per_year, lost_after=lost_after)


def brake_chance(geometry: Geometry, node_life_years: float, waits: Waits) -> float:
    """That independent losses put the brake on while a segment is in danger, when its own m losses count for the brake too."""
    needed = max(MASS_NODES_MIN, -(-waits.network_nodes * MASS_PPM // MILLION)) - geometry.m
    others, lost = max(0, waits.network_nodes - geometry.n), -math.expm1(-waits.brake_days / YEAR_DAYS / node_life_years)
    return min(1.0, sum(_binomial(others, count, lost) for count in range(max(0, needed), others + 1)))


def _delayed(known: Outlook, k: int, node_life_years: float, wait_days: float) -> Outlook:
    """With the losses of the last `wait_days`, which are independent of what the chain knows."""
    lost = -math.expm1(-wait_days / YEAR_DAYS / node_life_years)
    lost_after, at_edge, beyond = list(known.lost_after), 0.0, 0.0
    for left in range(k, len(known.time_at)):
        chances = [_binomial(left, count, lost) for count in range(left + 1)]
        lost_after[left] = min(1.0, sum(chance * known.lost_after[left - count] for count, chance in enumerate(chances)))
        at_edge += known.time_at[left] * chances[left - k]
        beyond += known.time_at[left] * sum(chances[left - k + 1 :])
    loss_per_year = max(at_edge * k / node_life_years, beyond * YEAR_DAYS / wait_days)  # the second: few outlive a wait
    return replace(known, loss_per_year=loss_per_year, lost_after=tuple(lost_after))


def _binomial(tries: int, count: int, chance: float) -> float:
    return comb(tries, count) * chance**count * (1 - chance) ** (tries - count)


def _chain(geometry: Geometry, node_life_years: float, repair_days: float) -> Outlook:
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
