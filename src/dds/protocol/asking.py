"""The asking price of a node that follows its free space. No I/O. Source: docs/manual/money.md, "Following free space"."""

from __future__ import annotations

from typing import Final

STEPS: Final = 10  # a change is worth a transaction once it reaches this fraction of the range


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
