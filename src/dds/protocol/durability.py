"""The waits before a repair, and the life of one segment in a large network. deaths.py has the model for whole objects.

A Markov chain over the number of fragments known to remain. Each is lost independently at the same rate. Once the segment is
due (repair/policy.py), repairs complete at a constant rate and restore all known losses, so repair times are exponentially
distributed. The rules act on a loss only after a fixed wait, so the segment also lacks whatever was lost during the last wait.

Correlated failures are not in the chain, but their effect can be computed from it. `python -m benchmarks durability` compares
it with a simulation. Source: docs/spec/repair.md, "Durability".
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from math import comb
from typing import Final

from dds.erasure.geometry import Geometry
from dds.ledger.params import Params
from dds.primitives.money import MILLION
from dds.protocol.repair.policy import MASS_NODES_MIN, MASS_PPM, VERDICT_EPOCHS, Policy, is_worth_it, levels, urgency

YEAR_DAYS: Final = 365.25
DAY_MS: Final = 86_400_000
NETWORK_NODES_MAX: Final = 512  # larger networks count as this size, although their brake engages less often


@dataclass(frozen=True, slots=True)
class Waits:
    """The delays that the rules impose before a repair. If all are zero, it starts as soon as the segment is due."""

    wait_days: float = 0.0  # from a loss until a repairer acts on it
    brake_days: float = 0.0  # how long a loss counts toward the outage brake
    braked_wait_days: float = 0.0  # the wait while the brake is on
    network_nodes: int = 0


NO_WAITS: Final = Waits()


def waits_of(params: Params, network_nodes: int) -> Waits:
    """The waits under the default policy, plus one full turn, since the scheduled repairer may itself have just failed."""
    epoch_days = params.epoch_ms / DAY_MS
    brake_epochs, beside = Policy().brake_epochs(params), VERDICT_EPOCHS + params.repair_turn_epochs
    wait, braked = (params.down_epochs + beside) * epoch_days, (brake_epochs + beside) * epoch_days
    return Waits(wait, brake_epochs * epoch_days, braked, min(network_nodes, NETWORK_NODES_MAX))


@dataclass(frozen=True, slots=True)
class Outlook:
    """The durability of one segment that is kept and repaired indefinitely."""

    loss_per_year: float
    reads_per_lost: float  # fragments read per fragment rebuilt
    lost_after: tuple[float, ...]  # by fragments left: the probability of loss before a repair completes
    time_at: tuple[float, ...]  # by fragments left: the fraction of time spent in that state

    def loss_after_blow(self, hit: int) -> float:
        """The probability of loss if `hit` indices fail together at a random time; some may already be missing."""
        n = len(self.time_at) - 1
        return sum(
            share * comb(hit, gone) * comb(n - hit, left - gone) / comb(n, left) * self.lost_after[left - gone]
            for left, share in enumerate(self.time_at)
            for gone in range(max(0, left - n + hit), min(hit, left) + 1)
            if share
        )


def outlook(geometry: Geometry, node_life_years: float, repair_days: float, waits: Waits = NO_WAITS) -> Outlook:
    """Compute a segment's durability. `repair_days` is the mean repair time after the `waits`."""
    known = _chain(geometry, node_life_years, repair_days)
    if not waits.wait_days:
        return known
    braked = brake_chance(geometry, node_life_years, waits)
    soon = _delayed(known, geometry.k, node_life_years, waits.wait_days)
    late = _delayed(known, geometry.k, node_life_years, waits.braked_wait_days)
    urgent = levels(*geometry).urgent  # a correlated failure engages the brake, which delays only non-urgent repairs
    lost_after = (*soon.lost_after[: urgent + 1], *late.lost_after[urgent + 1 :])
    return replace(known, loss_per_year=(1 - braked) * soon.loss_per_year + braked * late.loss_per_year, lost_after=lost_after)


def brake_chance(geometry: Geometry, node_life_years: float, waits: Waits) -> float:
    """The probability that independent losses engage the brake while a segment is in danger, counting its own m losses."""
    needed = max(MASS_NODES_MIN, -(-waits.network_nodes * MASS_PPM // MILLION)) - geometry.m
    others, lost = max(0, waits.network_nodes - geometry.n), -math.expm1(-waits.brake_days / YEAR_DAYS / node_life_years)
    return min(1.0, sum(_binomial(others, count, lost) for count in range(max(0, needed), others + 1)))


def _delayed(known: Outlook, k: int, node_life_years: float, wait_days: float) -> Outlook:
    """Add the losses of the last `wait_days`, which are independent of the chain's state."""
    lost = -math.expm1(-wait_days / YEAR_DAYS / node_life_years)
    lost_after, at_edge, beyond = list(known.lost_after), 0.0, 0.0
    for left in range(k, len(known.time_at)):
        chances = [_binomial(left, count, lost) for count in range(left + 1)]
        lost_after[left] = min(1.0, sum(chance * known.lost_after[left - count] for count, chance in enumerate(chances)))
        at_edge += known.time_at[left] * chances[left - k]
        beyond += known.time_at[left] * sum(chances[left - k + 1 :])
    loss_per_year = max(at_edge * k / node_life_years, beyond * YEAR_DAYS / wait_days)  # 2nd: if few nodes outlive a wait
    return replace(known, loss_per_year=loss_per_year, lost_after=tuple(lost_after))


def _binomial(tries: int, count: int, chance: float) -> float:
    return comb(tries, count) * chance**count * (1 - chance) ** (tries - count)


def _chain(geometry: Geometry, node_life_years: float, repair_days: float) -> Outlook:
    k, m = geometry
    loss_rate, repair_rate = 1 / node_life_years, YEAR_DAYS / repair_days
    rates = [_rates(k, m, left, loss_rate, repair_rate) for left in range(k, geometry.n + 1)]

    lost_after, years = [1.0], 0.0  # start at k - 1 fragments; years: until the segment is healthy or lost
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
    """The probability of losing any of the segments, each with probability `loss`; accurate even if that is tiny."""
    return -math.expm1(segments * math.log1p(-loss)) if loss < 1 else 1.0


def _rates(k: int, m: int, left: int, loss_rate: float, repair_rate: float) -> tuple[float, float]:
    """The yearly rates of losing another fragment and of completing a repair."""
    return left * loss_rate, repair_rate if is_worth_it(urgency(k, m, left), 0) else 0.0
