"""Divides a gift among an object and its dependencies, so that their endowments last equally long.

Source: docs/spec/lifetime.md, "Dependencies".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

MARGIN_PART: Final = 8  # a dependency is funded for an eighth longer than its object


class Pool(NamedTuple):
    cost: int  # its rent, in any unit common to all pools; at least 1
    left: int  # base units in its endowment


def divide(amount: int, main: Pool, dependencies: Sequence[Pool]) -> list[int]:
    """Return each dependency's share. `main` gets the rest, at least one base unit; a pool that outlasts the others gets 0."""
    pools = [Pool(main.cost * MARGIN_PART, main.left), *(Pool(cost * (MARGIN_PART + 1), left) for cost, left in dependencies)]
    short = list(range(len(pools)))
    while True:
        money, cost = amount - 1 + sum(pools[at].left for at in short), sum(pools[at].cost for at in short)
        shares = {at: money * pools[at].cost // cost - pools[at].left for at in short}
        if min(shares.values()) >= 0:
            return [shares.get(at, 0) for at in range(1, len(pools))]
        short = [at for at in short if pools[at].left * cost <= money * pools[at].cost]
