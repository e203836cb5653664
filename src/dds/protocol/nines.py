"""The durability that `put`, `stat` and the gateway's page state for an object: `dds plan` with its default assumptions.

Source: docs/manual/classes.md, "Nines".
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from dds.erasure.geometry import Geometry
from dds.ledger.params import Params
from dds.placement.selection import worst_described
from dds.protocol.durability import Waits, loss_of_any, outlook, waits_of
from dds.protocol.plan import nines_of

NODE_LIFE_YEARS: Final = 1.0
REPAIR_DAYS: Final = 1.0
SUBNET_LIFE_YEARS: Final = 100.0  # until all its disks are lost at once, as in a fire


def stated_nines(
    segments: Iterable[tuple[Geometry, int]],
    params: Params | None,
    network_nodes: int,
    subnets: Iterable[Mapping[str, int]] = (),
) -> float | None:
    """The nines of keeping all `segments` for a year, rounded down to a tenth; None if there are no segments.

    Each segment comes with its number of live fragments. Without `params`, the default waits before a repair apply.
    `subnets`: for each segment, its live fragments by subnet.
    """
    segments = list(segments)
    counts, waits = Counter(segments), waits_of(params or Params(), network_nodes)
    if not counts:
        return None
    loss = sum(loss_of_any(count, _loss(geometry, live, waits)) for (geometry, live), count in counts.items())
    survives = defaultdict[str, float](float)  # the logarithm of the chance that all segments survive the subnet's loss
    for (geometry, live), fragments in zip(segments, subnets, strict=False):
        for subnet, hit in fragments.items():
            if hit > 1:  # the loss of one holder is in the model already
                chance = _loss_after(geometry, live, hit, waits)
                survives[subnet] += math.log1p(-chance) if chance < 1 else -math.inf
    loss -= sum(map(math.expm1, survives.values())) / SUBNET_LIFE_YEARS
    return math.floor(10 * nines_of(min(1.0, loss))) / 10


def relaxed_subnets(notes: Iterable[str], width: int) -> Counter[str]:
    """A put's fragments by subnet, from its notes on relaxed rules. It assumes that all subnets are as full as the worst."""
    worst = worst_described(notes, "subnet")
    return Counter(str(index // worst) for index in range(width)) if worst else Counter()


def nines_text(nines: float) -> str:
    return f"{nines:.1f} nines a year, if subnets fail independently, and nodes stay a year and are repaired in a day"


@lru_cache(256)
def _loss_after(geometry: Geometry, live: int, hit: int, waits: Waits) -> float:
    if live - hit < geometry.k:
        return 1.0
    found = outlook(geometry, NODE_LIFE_YEARS, REPAIR_DAYS, waits)
    return max(found.loss_after_blow(hit), found.lost_after[live - hit])


@lru_cache(256)  # every post of a session asks the same
def _loss(geometry: Geometry, live: int, waits: Waits) -> float:
    if live < geometry.k:
        return 1.0
    found = outlook(geometry, NODE_LIFE_YEARS, REPAIR_DAYS, waits)
    before_repair = found.lost_after[live] if live < geometry.n else 0.0
    return min(1.0, before_repair - math.expm1(-found.loss_per_year))
