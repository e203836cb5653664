"""A node's asking price as a function of its free space. No I/O. Source: docs/manual/money.md, "Following free space"."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dds.ledger.records import Node
from dds.primitives.money import MILLION

STEPS: Final = 10  # a change is worth a transaction once it reaches this fraction of the range
# By default a full node asks this multiple of an empty one's price; ledger/rules/supply_price.py relies on that. Before rules
# 11 it is also a contract's default price limit: with a higher multiple, a full network would stop all renewals.
FULL_MULTIPLE: Final = 2
FILLING_PPM_MIN: Final = 10_000  # a put that takes less of a node than this is not expected to move its ask


def price_for(lowest: int, highest: int, used_bytes: int, capacity_bytes: int) -> int:
    """Linear from `lowest` when empty to `highest` when full, in base units per MiB-epoch."""
    if used_bytes >= capacity_bytes:
        return highest
    return lowest + (highest - lowest) * used_bytes // capacity_bytes


def next_price(current: int, lowest: int, highest: int, used_bytes: int, capacity_bytes: int) -> int:
    """Keep `current` while it is in range and near `price_for`, so that small changes in usage cause no transactions."""
    target = price_for(lowest, highest, used_bytes, capacity_bytes)
    is_near = lowest <= current <= highest and abs(target - current) * STEPS < highest - lowest
    return current if is_near else target


def default_range(market_price: int, used_bytes: int, capacity_bytes: int) -> tuple[int, int]:
    """A new node's price range, chosen so that it asks the market price when it is as full as the network.

    If the range started at the market price, nodes that join a full network would raise that price permanently.
    """
    lowest = -(-market_price * max(1, capacity_bytes) // (max(1, capacity_bytes) + (FULL_MULTIPLE - 1) * used_bytes))
    return lowest, FULL_MULTIPLE * lowest


def joining_range(market_price: int, peers: Collection[Node]) -> tuple[int, int]:
    """The default range among these peers: by what they ask on average, if that is more than the market price.

    It starts at half to all of that price. The price follows the emptier nodes, so a range derived from it alone would be
    lower for each generation of nodes.
    """
    capacity = sum(each.capacity_bytes for each in peers)
    used = sum(min(each.promised_bytes, each.capacity_bytes) for each in peers)
    asked = sum(each.ask_price * each.capacity_bytes for each in peers) // capacity if capacity else market_price
    lowest, _ = default_range(max(asked, market_price), used, capacity)
    return default_range(min(market_price, lowest), 0, 1)


def own_rise_ppm(stored_bytes: int, nodes: int, capacities: Collection[int]) -> int:
    """How far a put of `stored_bytes` may itself raise the price, if nodes have the default range. `capacities`: of some of
    the `nodes`.
    """
    sizes = sorted(filter(None, capacities))
    if not sizes:
        return 0
    # The price follows all nodes, but it takes two to keep it low, so the largest counts as the second largest.
    typical = sum(min(each, sizes[-2:][0]) for each in sizes) // len(sizes)
    filling = stored_bytes * MILLION // (typical * max(1, nodes))
    if filling < FILLING_PPM_MIN:
        return 0
    # Selection is uneven, so a node may get twice its share; and its ask may already be a step behind.
    return (FULL_MULTIPLE - 1) * min(MILLION, 2 * filling + MILLION // STEPS)
