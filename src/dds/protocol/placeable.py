"""How much the ledger's node selection places on given disks before it runs out of nodes. No I/O.

That can be less than the disks hold. The selection keeps its spread rules and prefers vetted nodes for as long as it can, so
it may use up small disks while it passes over large ones. Source: docs/spec/placement.md, "Space that the selection reaches".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from dds.erasure.geometry import Geometry
from dds.placement.selection import RULES, SpreadLimits

STEPS: Final = 100  # in which the disks are filled
STEPS_MAX: Final = 4 * STEPS  # a step is shorter if it fills a disk
MARGIN_PART: Final = 8  # where those preferences cost space, chance costs more: the steps take the emptiest disks
CACHED_MAX: Final = 64  # results


class Place(NamedTuple):
    """What the selection knows of a node, besides its space."""

    subnet: str
    operator: str
    region: str
    is_vetted: bool = True


def level_of(sizes: Iterable[int], width: int) -> int:
    """The most bytes for each of `width` shares. A disk holds one share of a segment, so it is of no use beyond that level."""
    ordered = sorted(sizes, reverse=True)
    rest = sum(ordered)
    for larger, size in enumerate(ordered[:width] if len(ordered) >= width else ()):
        if size * (width - larger) <= rest:
            return rest // (width - larger)
        rest -= size
    return 0


def assured_level(sizes: Iterable[int], width: int) -> int:
    """Likewise, however the nodes are selected: until then, `width` disks still have room."""
    ordered = sorted(sizes, reverse=True)
    return ordered[width - 1] if len(ordered) >= width else 0


@lru_cache(maxsize=CACHED_MAX)
def placeable(geometry: Geometry, sizes: tuple[int, ...], places: tuple[Place | None, ...]) -> int:
    """The bytes of content. A disk without a place shares no label with another."""
    level = level_of(sizes, geometry.n)
    assured = assured_level(sizes, geometry.n)
    if level == assured or not any(places):
        return geometry.k * level
    known = [place or Place(f" {at}", f" {at}", f" {at}") for at, place in enumerate(places)]
    free = dict(enumerate(sizes))
    step = -(-level // STEPS)
    placed = 0
    limits = list[int]()
    for _ in range(STEPS_MAX):
        if not limits or not all(free.values()):
            free = {at: size for at, size in free.items() if size}
            if len(free) < geometry.n:
                break
            limits = _limits([known[at] for at in free], geometry)
        order = sorted(free, key=lambda at: (not known[at].is_vetted, -free[at]))
        picked = _picked(order, known, limits, geometry.n)
        taken = min(step, *(free[at] for at in picked))
        placed += taken
        for at in picked:
            free[at] -= taken
    if placed + step >= level:  # the steps themselves may waste one
        return geometry.k * level
    return geometry.k * max(assured, placed - placed // MARGIN_PART)


def _limits(places: Sequence[Place], geometry: Geometry) -> list[int]:
    """In the order of `RULES`, the least limit under which each alone admits enough nodes."""
    limits = SpreadLimits.for_loss_tolerance(geometry.m).by_rule()
    for rule in RULES:
        counts = Counter(getattr(each, rule) for each in places).values()
        while sum(min(count, limits[rule]) for count in counts) < geometry.n:
            limits[rule] += 1
    return [limits[rule] for rule in RULES]


def _picked(order: Sequence[int], places: Sequence[Place], limits: Sequence[int], width: int) -> set[int]:
    """The first `width` that the limits admit; all limits are raised until there are so many."""
    picked = set[int]()
    subnets, operators, regions = Counter[str](), Counter[str](), Counter[str]()
    per_subnet, per_operator, per_region = limits
    while True:
        for at in order:
            subnet, operator, region, _ = places[at]
            is_allowed = subnets[subnet] < per_subnet and operators[operator] < per_operator and regions[region] < per_region
            if is_allowed and at not in picked:
                picked.add(at)
                if len(picked) == width:
                    return picked
                subnets[subnet] += 1
                operators[operator] += 1
                regions[region] += 1
        per_subnet += 1
        per_operator += 1
        per_region += 1
