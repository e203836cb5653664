"""Simulates years of node churn to estimate how often segments are lost, and compares that with the closed form.

`python -m benchmarks durability`. The simulation adds what protocol/durability.py leaves out: temporary absences, the wait
before an absence counts, fixed repair times, the loss of whole operators and regions, and the repair backlog after a region's
loss. protocol/repair/policy.py decides when a segment is repaired, and real node selection places it among 10,000 nodes. A
subnet holds one fragment of a segment, so losing it is like losing a node.

Losses are far too rare to wait for, so this uses multilevel splitting. A run ("life") ends when the segment is healthy again.
Of many runs with 14 fragments left, some reach 13; as many runs restart from those, and so on, and the loss probability is the
product. A region's loss is rarer still: runs start at that moment and are weighted by its rate. Independent batches give the
standard error. The same seed gives the same result.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, fields, replace
from functools import cache, cached_property
from math import inf, sqrt
from random import Random
from typing import Final

import numpy as np
from numpy.typing import NDArray

from benchmarks.rows import Row
from dds.erasure.geometry import ARCHIVE, HOT, STANDARD, WIDE_LADDER, WIDE_SHORT, Geometry
from dds.ledger.params import Params
from dds.placement.selection import Candidate, SpreadLimits, draw
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID
from dds.primitives.units import GIB, MIB
from dds.protocol.durability import YEAR_DAYS, loss_of_any, outlook, waits_of
from dds.protocol.plan import nines_of
from dds.protocol.repair.policy import is_worth_it, urgency

NODES: Final = 10_000
PLACEMENTS: Final = 16  # selected per geometry; each run uses one
LIVES: Final = 2_000  # simulated at once
AGED: Final = 20_000  # segments from which those hit by a region's loss are sampled
BATCHES: Final = 12
YEAR_S: Final = YEAR_DAYS * 86_400
Floats = NDArray[np.float64]
Flags = NDArray[np.bool_]


@dataclass(frozen=True, slots=True)
class World:
    """Times are means of exponential distributions, unless noted."""

    node_life_years: float = 1.0
    repair_days: float = 1.0
    is_steady: bool = False  # every repair takes exactly that long
    absences_per_year: float = 0.0  # per node
    absence_hours: float = 8.0
    patience_hours: float = 0.0  # the absence that counts as a loss
    regions: int = 8
    region_life_years: float = inf
    operators: int = 3_000
    operator_life_years: float = inf
    node_bytes: int = 1024 * GIB
    repair_bytes_per_s: float = inf  # per node, after a region's loss


@dataclass(frozen=True, slots=True)
class Found:
    """`error` is the relative standard error of the loss."""

    loss_per_year: float
    error: float
    moved_per_lost: float  # bytes read and written per byte lost
    node_bytes_per_s: float  # each node's mean repair traffic


@dataclass(slots=True)
class Lives:
    """One row per segment, one column per fragment. Times are in years."""

    region: NDArray[np.int64]
    operator: NDArray[np.int64]  # identified by its first fragment
    exists: Flags  # also while its node is offline
    silent_since: Floats  # inf: its node is online
    missing: Flags  # offline for long enough to count
    now: Floats
    repaired_at: Floats
    turn: Floats  # the earliest start of a repair, given the backlog of a lost region

    def take(self, rows: NDArray[np.int64] | Flags) -> Lives:
        return Lives(*(getattr(self, field.name)[rows] for field in fields(self)))

    @staticmethod
    def join(parts: list[Lives]) -> Lives:
        return Lives(*(np.concatenate([getattr(each, field.name) for each in parts]) for field in fields(Lives)))

    @property
    def is_whole(self) -> Flags:
        return np.isinf(self.silent_since).all(axis=1)

    @property
    def left(self) -> NDArray[np.int64]:
        return self.exists.sum(axis=1)


class Simulation:
    """Segments of one geometry in one world."""

    def __init__(self, geometry: Geometry, world: World, seed: int) -> None:
        self.geometry, self.world = geometry, world
        self.rng = np.random.default_rng(seed)
        self.placements = _placements(geometry, world.regions, world.operators)
        self.is_due = np.array([is_worth_it(urgency(*geometry, there), 0) for there in range(geometry.n + 1)])
        self.repairs = self.remade = self.vanished = 0

    def begin(self, count: int) -> Lives:
        """Create healthy segments."""
        n = self.geometry.n
        region, operator = (each[self.rng.integers(PLACEMENTS, size=count)] for each in self.placements)
        never = np.full(count, inf)
        exists, missing = np.ones((count, n), bool), np.zeros((count, n), bool)
        return Lives(region, operator, exists, np.full((count, n), inf), missing, np.zeros(count), never, np.zeros(count))

    def cycle_years(self, count: int) -> float:
        """The mean time until a segment is healthy again; also counts its repair traffic."""
        lives, years = self.begin(count), 0.0
        while len(lives.now):
            self.step(lives)
            is_over = lives.is_whole | (lives.left < self.geometry.k)
            years += float(lives.now[is_over].sum())
            lives = lives.take(~is_over)
        return years / count

    def loss_in_cycle(self, count: int) -> float:
        """The probability that a healthy segment is lost before it is healthy again."""
        return self.loss_from(self.begin(count), count)

    def loss_after_region(self, count: int) -> float:
        """The probability of loss after a region fails at a random time in a segment's life."""
        many = count * 4  # the few already degraded segments dominate
        lives = self.aged.take(self.rng.integers(len(self.aged.now), size=many))
        hit = lives.region == self.rng.integers(self.world.regions, size=many)[:, None]
        lives.exists &= ~hit
        lives.silent_since = np.where(hit, np.minimum(lives.silent_since, lives.now[:, None]), lives.silent_since)
        lives.turn = lives.now + hit.any(axis=1) * self.rng.random(many) * self.queue_years
        lives.repaired_at += lives.turn - lives.now
        self.notice(lives)
        self.repair(lives)
        return self.loss_from(lives, count)

    def at(self, lives: Lives, end: Floats) -> Lives:
        """The segments' states at these times, without those that are lost earlier."""
        done = []
        while len(end):
            before = lives.take(np.arange(len(end)))  # a copy
            self.step(lives)
            is_over = lives.now > end
            before.now = end
            done.append(before.take(is_over))
            goes_on = ~is_over & (lives.left >= self.geometry.k)
            lives, end = lives.take(goes_on), end[goes_on]
        return Lives.join(done)

    @cached_property
    def aged(self) -> Lives:
        """Segments in their steady state."""
        return self.at(self.begin(AGED), self.rng.uniform(0.5, 1, size=AGED) * self.world.node_life_years)

    def loss_from(self, lives: Lives, count: int) -> float:
        """The probability that these are lost before they are healthy again; `count` runs restart at each level."""
        chance = 1.0
        for left in range(self.geometry.n - 1, self.geometry.k - 2, -1):
            fallen = self.fall(lives, left)
            if not len(fallen.now):
                return 0.0
            chance *= len(fallen.now) / len(lives.now)
            lives = fallen.take(self.rng.integers(len(fallen.now), size=count))
            if not self.world.is_steady:  # exponential times are memoryless, so clones get new ones
                lives.repaired_at = np.where(np.isinf(lives.repaired_at), inf, self.repair_end(lives))
        return chance

    def fall(self, lives: Lives, left: int) -> Lives:
        """The states of the runs that fall to `left` fragments before they are healthy again."""
        done = [lives.take(lives.left <= left)]
        lives = lives.take(lives.left > left)
        while len(lives.now):
            self.step(lives)
            has_fallen = lives.left <= left
            done.append(lives.take(has_fallen))
            lives = lives.take(~(has_fallen | lives.is_whole))
        return Lives.join(done)

    def step(self, lives: Lives) -> None:
        """Advance each run by one event."""
        world, rng = self.world, self.rng
        answers = np.isinf(lives.silent_since)
        is_away = lives.exists & ~answers
        count, n = answers.shape
        rates = np.stack(
            [
                lives.left / world.node_life_years,
                answers.sum(axis=1) * world.absences_per_year,
                is_away.sum(axis=1) * YEAR_DAYS * 24 / world.absence_hours,
                np.full(count, n / world.operator_life_years),
            ]
        ).cumsum(axis=0)
        happens = lives.now + rng.exponential(size=count) / rates[-1]
        counts_at = np.where(answers | lives.missing, inf, lives.silent_since + self.patience_years).min(axis=1)
        due = np.minimum(lives.repaired_at, counts_at)
        what = np.where(happens < due, (rng.random(count) * rates[-1] >= rates).sum(axis=0), len(rates))
        lives.now[:] = np.minimum(happens, due)

        fits = np.select(
            [(what == 0)[:, None], (what == 1)[:, None], (what == 2)[:, None]], [lives.exists, answers, is_away], False
        )
        one = np.zeros_like(fits)
        one[np.arange(count), (rng.random(fits.shape) * fits).argmax(axis=1)] = True
        one &= fits
        of_operator = (what == 3)[:, None] & (lives.operator == rng.integers(n, size=count)[:, None])
        vanishes = lives.exists & (one & (what == 0)[:, None] | of_operator)
        self.vanished += int(vanishes.sum())
        lives.exists &= ~vanishes
        returns = one & (what == 2)[:, None]
        lives.silent_since = np.where(answers & (vanishes | one), lives.now[:, None], lives.silent_since)
        lives.silent_since[returns] = inf
        lives.missing[returns] = False
        self.notice(lives)
        self.repair(lives)

    def notice(self, lives: Lives) -> None:
        """Mark fragments as missing once their nodes have been offline long enough."""
        lives.missing |= lives.silent_since + self.patience_years <= lives.now[:, None]

    def repair(self, lives: Lives) -> None:
        """Complete the repairs whose time has come, and schedule those that are now due."""
        ends = lives.repaired_at <= lives.now
        can = ends & (np.isinf(lives.silent_since).sum(axis=1) >= self.geometry.k)
        again = lives.missing & can[:, None]
        self.repairs += int(can.sum())
        self.remade += int(again.sum())
        lives.exists |= again
        lives.silent_since[again] = inf
        lives.missing &= ~again
        lives.repaired_at[ends] = inf
        is_due = self.is_due[self.geometry.n - lives.missing.sum(axis=1)]
        is_new = is_due & np.isinf(lives.repaired_at)
        lives.repaired_at = np.where(is_new, self.repair_end(lives), np.where(is_due, lives.repaired_at, inf))

    def repair_end(self, lives: Lives) -> Floats:
        """The end times of repairs that are scheduled now."""
        count = len(lives.now)
        time = np.ones(count) if self.world.is_steady else self.rng.exponential(size=count)
        return np.maximum(lives.now, lives.turn) + time * self.world.repair_days / YEAR_DAYS

    @property
    def patience_years(self) -> float:
        return self.world.patience_hours / 24 / YEAR_DAYS

    @property
    def queue_years(self) -> float:
        """How long the remaining nodes need to repair what a region held; no segment gets priority."""
        share = 1 / self.world.regions
        moved = share / (1 - share) * self.world.node_bytes * (self.geometry.k / 2 + 1)
        return moved / self.world.repair_bytes_per_s / YEAR_S


def simulate(geometry: Geometry, world: World, *, seed: int = 1, lives: int = LIVES, batches: int = BATCHES) -> Found:
    run = Simulation(geometry, world, seed)
    years = run.cycle_years(lives * batches)
    moved = (geometry.k * run.repairs + run.remade) / max(1, run.vanished)
    moved_per_year = (geometry.k * run.repairs + run.remade) / (years * lives * batches * geometry.n)
    losses = [run.loss_in_cycle(lives) / years for _ in range(batches)]
    if (often := world.regions / world.region_life_years) > 0:
        losses = [loss + often * run.loss_after_region(lives) for loss in losses]
    mean = sum(losses) / batches
    spread = sqrt(sum((each - mean) ** 2 for each in losses) / (batches - 1) / batches)
    return Found(mean, spread / mean if mean else inf, moved, moved_per_year * world.node_bytes / YEAR_S)


@cache
def _placements(geometry: Geometry, regions: int, operators: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Each fragment's region, and its operator's first fragment, from real node selections."""
    rng = Random(1)
    network = [
        Candidate(
            NodeID(sha256(b"node %d" % number)),
            f"{number % regions}",
            f"{rng.randrange(operators)}",
            f"{number}",
            1 + rng.randrange(9),
        )
        for number in range(NODES)
    ]
    labels = {each.node_id: (int(each.region), each.operator) for each in network}
    rules = SpreadLimits.for_loss_tolerance(geometry.m)
    drawn = [draw(network, geometry.n, rules, b"%d" % number, spares=0).chosen for number in range(PLACEMENTS)]
    places = [[labels[node] for node in nodes] for nodes in drawn]
    owners = [[owner for _, owner in row] for row in places]
    return np.array([[region for region, _ in row] for row in places]), np.array(
        [[row.index(each) for each in row] for row in owners]
    )


ALONE: Final = "nodes fail alone"
REGION: Final = "a region vanishes once in 100 years"
WAITS: Final = waits_of(Params(), NODES)
RULED: Final = World(patience_hours=WAITS.wait_days * 24)
WORLDS: Final = {
    ALONE: RULED,
    "every repair takes a day": replace(RULED, is_steady=True),
    "an operator vanishes in 10 years": replace(RULED, operator_life_years=10),
    REGION: replace(RULED, region_life_years=100),
    "the same, 1 TiB a node at 1 MiB/s": replace(RULED, region_life_years=100, repair_bytes_per_s=MIB),
}


def run() -> Iterator[Row]:
    """Compare with the closed form, which models only independent failures; `ratio` compares the losses."""
    for geometry, names in ((STANDARD, list(WORLDS)), (HOT, [ALONE]), (ARCHIVE, [ALONE])):
        told = outlook(geometry, 1, 1, WAITS)
        for name in names:
            found = simulate(geometry, WORLDS[name], lives=LIVES, batches=BATCHES)
            loss, known = found.loss_per_year, told.loss_per_year
            yield Row(f"{geometry} {name}: +-{found.error:.0%}", nines_of(loss), "nines", nines_of(known), loss / known)
        yield Row(f"{geometry}: moved for each byte lost", found.moved_per_lost, "x", told.reads_per_lost + 1)
        yield Row(f"{geometry}: repairs of a node that has 1 TiB", found.node_bytes_per_s / 1000, "kB/s")


def default_rows() -> Iterator[Row]:
    """A terabyte, and a small object, at the default of 70 nodes in 5 regions. The simulation has no outage brake, so both
    sides take its longer wait for all losses."""
    waits = replace(WAITS, wait_days=WAITS.braked_wait_days)
    world = World(patience_hours=waits.wait_days * 24, regions=5)
    for geometry, size in ((WIDE_LADDER[-1], 10**12), (WIDE_SHORT, MIB // 2)):
        segments, told = -(-size // geometry.segment_bytes), outlook(geometry, 1, 1, waits)
        found = simulate(geometry, world, lives=LIVES, batches=BATCHES)
        loss, known = loss_of_any(segments, found.loss_per_year), loss_of_any(segments, told.loss_per_year)
        title = f"{geometry}, {size:,} bytes"
        yield Row(f"{title}: +-{found.error:.0%}", nines_of(loss), "nines", nines_of(known), loss / known, 9)
        blow = Simulation(geometry, world, 1)
        loss = loss_of_any(segments, sum(blow.loss_after_region(LIVES) for _ in range(BATCHES)) / BATCHES)
        known = loss_of_any(segments, told.loss_after_blow(-(-geometry.n // world.regions)))
        yield Row(f"{title}: lost after a region", 100 * loss, "%", 100 * known, loss / known, 1)
