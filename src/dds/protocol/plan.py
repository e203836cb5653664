"""Recommends a storage class for a given size, duration and durability target.

Compares the classes and a suitable custom geometry, and picks the cheapest that meets the target, or says what would. The
caller supplies prices, and deaths.py the loss probability.
Source: docs/spec/repair.md, "Durability".
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dds.erasure.geometry import ARCHIVE, ARCHIVE_CLASS, CLASSES, CUSTOM_CLASS, STANDARD, Geometry, custom_geometry
from dds.primitives.units import K_MAX, N_MAX
from dds.protocol.deaths import LINK_BYTES_PER_S, Conditions, loss_after_region, losses_per_year
from dds.protocol.durability import NETWORK_NODES_MAX, NO_WAITS, Waits, outlook

NINES_MAX: Final = 300  # a float cannot hold a much smaller probability
REPAIR_DAYS_MIN: Final = 1 / 1440  # a minute: no repair is faster
REPAIR_HALVINGS: Final = 24  # bisection steps in the search for a sufficient repair time
ALIKE: Final = 1.05  # a geometry with fewer nodes is preferred up to this cost ratio
OWN_WORTH: Final = 1.25  # a custom geometry is offered only if the best class costs this many times as much


@dataclass(frozen=True, slots=True)
class Wish:
    size_bytes: int
    years: float
    nines: float  # 3 means a 99.9% chance of losing nothing in all those years
    node_life_years: float
    repair_days: float
    regions: int  # over which the network spreads a segment evenly
    nodes_max: int  # per segment
    archive_nodes_max: int | None = None  # the same for class archive, which uses other nodes; None: `nodes_max`
    waits: Waits = NO_WAITS  # before `repair_days` begin
    held_bytes: int = 0  # by each node, beside this content
    link_bytes_per_s: int = LINK_BYTES_PER_S
    is_link_measured: bool = False  # otherwise it is assumed
    archive_waits: Waits | None = None  # among the archive nodes; None: `waits`
    spare_nodes: int | None = None  # lost storage nodes for which the others have room; None: room is no limit

    def conditions(self, geometry: Geometry) -> Conditions:
        nodes = max(self.waits.network_nodes or NETWORK_NODES_MAX, geometry.n)
        held = self.held_bytes + int(self.size_bytes * geometry.expansion / nodes)
        given = Conditions(nodes, self.waits.wait_days, held, self.link_bytes_per_s, self.node_life_years, self.repair_days)
        return given if self.spare_nodes is None else replace(given, spare_nodes=((geometry.n, self.spare_nodes),))

    def nodes_for(self, class_name: str) -> int:
        most = self.archive_nodes_max if class_name == ARCHIVE_CLASS else None
        return self.nodes_max if most is None else most


@dataclass(frozen=True, slots=True)
class Option:
    """A class and its expected durability. Probabilities are of losing any part of the content."""

    class_name: str
    k: int
    m: int
    segments: int
    loss: float  # over the whole period, if nodes fail independently
    loss_after_region: float  # if a whole region is permanently lost in one day
    reads_per_lost: float  # fragments read per fragment rebuilt
    is_enough: bool

    @property
    def geometry(self) -> Geometry:
        return Geometry(self.k, self.m)

    @property
    def nines(self) -> float:
        return nines_of(self.loss)


def options(wish: Wish, archive: Geometry = ARCHIVE) -> list[Option]:
    """The named classes, plus a custom geometry if one meets the target with clearly fewer bytes.

    `archive` is this network's geometry for class archive.
    """
    named = [option(wish, name, archive if name == ARCHIVE_CLASS else geometry) for name, geometry in CLASSES.items()]
    least = min((each.geometry.expansion for each in named if each.is_enough), default=math.inf)
    own = _own_geometry(wish)
    return [*named, own] if own is not None and own.geometry.expansion * OWN_WORTH <= least else named


def option(wish: Wish, class_name: str, geometry: Geometry) -> Option:
    if class_name == ARCHIVE_CLASS and wish.archive_waits is not None:
        wish = replace(wish, waits=wish.archive_waits, spare_nodes=None)
    segments, given = -(-wish.size_bytes // geometry.segment_bytes), wish.conditions(geometry)
    loss = -math.expm1(-losses_per_year({geometry: segments}, given) * wish.years)
    return Option(
        class_name=class_name,
        k=geometry.k,
        m=geometry.m,
        segments=segments,
        loss=loss,
        loss_after_region=loss_after_region(geometry, segments, given, wish.regions),
        reads_per_lost=outlook(geometry, wish.node_life_years, wish.repair_days).reads_per_lost,
        is_enough=nines_of(loss) >= wish.nines and geometry.n <= wish.nodes_for(class_name),
    )


def cheapest(found: Sequence[Option], cost: Callable[[Option], float]) -> Option | None:
    """The cheapest option that meets the target, if any."""
    return min((each for each in found if each.is_enough), key=cost, default=None)


def sooner(wish: Wish, found: Sequence[Option]) -> tuple[Option, float] | None:
    """The class that would meet the target with faster repairs, and the repair days that it needs; the most lenient wins."""
    fitting = [each for each in found if each.geometry.n <= wish.nodes_for(each.class_name)]
    times = [(_repair_days(wish, each), each) for each in fitting]
    days, best = max(times, key=lambda item: item[0], default=(0.0, None))
    return (option(replace(wish, repair_days=days), best.class_name, best.geometry), days) if best and days else None


def wider(wish: Wish) -> Option | None:
    """A geometry that would meet the target on more nodes, with as much parity as data, like class archive."""
    for half in range(wish.nodes_max // 2 + 1, min(K_MAX, N_MAX // 2) + 1):
        tried = option(replace(wish, nodes_max=N_MAX), CUSTOM_CLASS, custom_geometry(half, half))
        if tried.is_enough:
            return tried
    return None


def _repair_days(wish: Wish, tried: Option) -> float:
    """The longest repair time with which the option meets the target; 0 if none does."""

    def suffices(days: float) -> bool:
        return option(replace(wish, repair_days=days), tried.class_name, tried.geometry).is_enough

    short, long = REPAIR_DAYS_MIN, wish.repair_days
    if short >= long or not suffices(short):
        return 0.0
    for _ in range(REPAIR_HALVINGS):
        middle = math.sqrt(short * long)
        short, long = (middle, long) if suffices(middle) else (short, middle)
    return short


def nines_of(loss: float) -> float:
    """0.001 -> 3."""
    return min(float(NINES_MAX), abs(math.log10(loss))) if loss > 0 else float(NINES_MAX)  # abs avoids -0


def _own_geometry(wish: Wish) -> Option | None:
    """Among the sufficient geometries of nearly minimal size, the one with the fewest nodes.

    Geometries that survive the loss of a region worse than class standard are excluded.
    """
    hurt_max = option(wish, "standard", STANDARD).loss_after_region
    enough, m = list[Option](), 1
    for k in range(1, min(K_MAX, wish.nodes_max - 1) + 1):
        while k + m <= wish.nodes_max:  # a larger k never needs less parity
            tried = option(wish, CUSTOM_CLASS, custom_geometry(k, m))
            if tried.is_enough and tried.loss_after_region <= hurt_max:
                enough.append(tried)
                break
            m += 1
    least = min((each.geometry.expansion for each in enough), default=0.0)
    near = (each for each in enough if each.geometry.expansion <= least * ALIKE)
    return min(near, key=lambda each: (each.geometry.n, each.geometry.expansion), default=None)
