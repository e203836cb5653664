"""The durability that `put`, `stat` and the gateway's page state for an object: `dds plan` with its default assumptions.

Source: docs/manual/classes.md, "Nines".
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final

from dds.erasure.geometry import Geometry
from dds.ledger.params import Params
from dds.placement.selection import Bend
from dds.primitives.units import GIB
from dds.protocol.deaths import LINK_BYTES_PER_S, Conditions, loss_before_repair, losses_per_year
from dds.protocol.durability import waits_of
from dds.protocol.plan import nines_of

SUBNET_LIFE_YEARS: Final = 100.0  # until all its disks are lost at once, as in a fire

SpareNodes = Callable[[int], int | None]  # for segments of a width, as `space.spare_nodes`


def stated_nines(
    segments: Iterable[tuple[Geometry, int]],
    params: Params | None,
    network_nodes: int,
    subnets: Iterable[Mapping[str, int]] = (),
    held_bytes: int = 0,
    measured_bytes_per_s: int | None = None,
    relay_losses: int | None = None,
    spare_nodes: SpareNodes | None = None,
) -> float | None:
    """The nines of keeping all `segments` for a year, rounded down to a tenth; None if there are no segments.

    Each segment comes with its number of live fragments. Without `params`, the default waits before a repair apply.
    `subnets`: for each segment, its live fragments by subnet. `held_bytes`: what a node holds on average.
    `measured_bytes_per_s`: what it uploads for a rebuild, if that is known. `relay_losses`: one more loss than these cuts
    readers and repairers off from the holders. Without `spare_nodes`, every node has room for repairs.
    """
    segments = list(segments)
    if not segments:
        return None
    widths = sorted({geometry.n for geometry, _ in segments})
    spares = tuple((n, spare) for n in widths if spare_nodes and (spare := spare_nodes(n)) is not None)
    if relay_losses is not None:
        segments.append((Geometry(1, relay_losses), relay_losses + 1))
    nodes = max(network_nodes, *(live for _, live in segments))
    link_bytes_per_s = measured_bytes_per_s or LINK_BYTES_PER_S
    wait_days = waits_of(params or Params(), nodes).wait_days
    given = Conditions(nodes, wait_days, held_bytes // GIB * GIB, link_bytes_per_s, spare_nodes=spares)
    loss = _loss(frozenset(Counter(segments).items()), given)
    struck = defaultdict[str, Counter[tuple[Geometry, int, int]]](Counter)
    for (geometry, live), fragments in zip(segments, subnets, strict=False):
        for subnet, hit in fragments.items():
            if hit > 1:  # the loss of one holder is in the model already
                struck[subnet][geometry, live - hit, hit] += 1
    for kinds in struck.values():
        chance = sum(_loss_before_repair(each, left, count, given, hit) for (each, left, hit), count in kinds.items())
        loss += min(1.0, chance) / SUBNET_LIFE_YEARS
    return math.floor(10 * nines_of(min(1.0, loss))) / 10


def geometry_nines(geometry: Geometry, segments: int, network_nodes: int, held_bytes: int, spare: int | None = None) -> float:
    """Like `stated_nines`, for so many complete segments of one geometry."""
    nodes = max(network_nodes, geometry.n)
    spares = () if spare is None else ((geometry.n, spare),)
    given = Conditions(nodes, waits_of(Params(), nodes).wait_days, held_bytes // GIB * GIB, spare_nodes=spares)
    return math.floor(10 * nines_of(min(1.0, _loss(frozenset({((geometry, geometry.n), segments)}), given)))) / 10


def bent_subnets(bends: Iterable[Bend], width: int) -> Counter[str]:
    """A put's fragments by subnet, from the rules that it relaxed. It assumes that all subnets are as full as the worst."""
    worst = max((each.worst for each in bends if each.rule == "subnet"), default=0)
    return Counter(str(index // worst) for index in range(width)) if worst else Counter()


def nines_text(nines: float, measured_bytes_per_s: int | None = None) -> str:
    link = link_text(measured_bytes_per_s or LINK_BYTES_PER_S, is_measured=bool(measured_bytes_per_s))
    return f"{nines:.1f} nines a year, if nodes last a year, are replaced in a week and upload at {link}"


def link_text(bytes_per_s: int, *, is_measured: bool) -> str:
    mbit = bytes_per_s * 8 / 1e6
    return f"{float(f'{mbit:.2g}'):g} Mbit/s (measured)" if is_measured else f"{mbit:g} Mbit/s"


_loss_before_repair: Final = lru_cache(256)(loss_before_repair)


@lru_cache(256)  # every post of a session asks the same
def _loss(segments: frozenset[tuple[tuple[Geometry, int], int]], given: Conditions) -> float:
    counts, degraded = Counter[Geometry](), 0.0
    for (geometry, live), count in sorted(segments):
        counts[geometry] += count
        degraded += loss_before_repair(geometry, live, count, given, geometry.n - live) if live < geometry.n else 0.0
    return degraded - math.expm1(-losses_per_year(counts, given))
