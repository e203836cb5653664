"""The asking price of a node that follows its free space. No I/O. Source: docs/manual/money.md, "Following free space"."""

from __future__ import annotations

from typing import Final

STEPS: Final = 10  # a change is worth a transaction once it reaches this fraction of the range
# By default a full node asks so many times the price of an empty one. That is also a contract's default price limit: with
# more, whoever fills the network for a few days could stop everybody's renewals.
FULL_MULTIPLE: Final = 2


def price_for(lowest: int, highest: int, used_bytes: int, capacity_bytes: int) -> int:
    """Linear from `lowest` when empty to `highest` when full, in base units per MiB-epoch."""
    if used_bytes >= capacity_bytes:
        return highest
    return lowest + (highest - lowest) * used_bytes // capacity_bytes


def next_price(current: int, lowest: int, highest: int, used_bytes: int, capacity_bytes: int) -> int:
    """`current` while it is within the range and near `price_for`, so that usage that wavers sends no transactions."""
    target = price_for(lowest, highest, used_bytes, capacity_bytes)
    is_near = lowest <= current <= highest and abs(target - current) * STEPS < highest - lowest
    return current if is_near else target


def default_range(market_price: int, used_bytes: int, capacity_bytes: int) -> tuple[int, int]:
    """For a new node, on a network that is so full: it asks the market's price when it is as full as the network. Starting
    from that price instead would let the nodes that join a full network raise it for good."""
    lowest = -(-market_price * max(1, capacity_bytes) // (max(1, capacity_bytes) + (FULL_MULTIPLE - 1) * used_bytes))
    return lowest, FULL_MULTIPLE * lowest
