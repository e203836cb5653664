"""The durability that `put`, `stat` and the gateway's page state for an object: `dds plan` with its default assumptions.

Source: docs/manual/classes.md, "Nines".
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from dds.erasure.geometry import Geometry
from dds.ledger.params import Params
from dds.protocol.durability import Waits, loss_of_any, outlook, waits_of
from dds.protocol.plan import nines_of

NODE_LIFE_YEARS: Final = 1.0
REPAIR_DAYS: Final = 1.0


def stated_nines(segments: Iterable[tuple[Geometry, int]], params: Params | None, network_nodes: int) -> float | None:
    """The nines of keeping all `segments` for a year, rounded down to a tenth; None if there are no segments.

    Each segment comes with its number of live fragments. Without `params`, the default waits before a repair apply.
    """
    counts, waits = Counter(segments), waits_of(params or Params(), network_nodes)
    if not counts:
        return None
    loss = sum(loss_of_any(count, _loss(geometry, live, waits)) for (geometry, live), count in counts.items())
    return math.floor(10 * nines_of(min(1.0, loss))) / 10


def nines_text(nines: float) -> str:
    return f"{nines:.1f} nines a year, if nodes fail independently, stay a year and are repaired in a day"


@lru_cache(256)  # every post of a session asks the same
def _loss(geometry: Geometry, live: int, waits: Waits) -> float:
    if live < geometry.k:
        return 1.0
    found = outlook(geometry, NODE_LIFE_YEARS, REPAIR_DAYS, waits)
    before_repair = found.lost_after[live] if live < geometry.n else 0.0
    return min(1.0, before_repair - math.expm1(-found.loss_per_year))
