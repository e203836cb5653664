"""A node's asking price as a function of its free space. No I/O. Source: docs/manual/money.md, "Following free space"."""

from __future__ import annotations

from typing import Final

STEPS: Final = 10  # a change is worth a transaction once it reaches this fraction of the range
# By default a full node asks this multiple of an empty one's price. It is also a contract's default price limit: with a
# higher multiple, anyone who filled the network for a few days could stop all renewals.
FULL_MULTIPLE: Final = 2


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
