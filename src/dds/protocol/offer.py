"""The capacity that a new node proposes, and the stake that a capacity needs. Source: docs/manual/network.md, "Capacity"."""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import Node
from dds.primitives.money import TOKEN, format_tokens, mul_div_ceil
from dds.primitives.units import GIB

TIB: Final = GIB << 10
POOL_STEP: Final = TOKEN // 100  # the proposed collateral is a multiple of this
PROPOSED_PERCENT: Final = 80  # of the free space; a home's disk usually has other uses too
STAKED_PERCENT: Final = 80  # of the balance beyond the least stake; the rest pays for the operator's own content


def proposed_capacity(free_bytes: int, params: Params) -> int:
    """In whole GiB, and at least what the ledger requires."""
    return max(params.capacity_bytes_min, free_bytes * PROPOSED_PERCENT // 100 // GIB * GIB)


def bond_needed(params: Params, offered: int) -> int:
    """Return the bond for this many bytes of one operator. With less, its nodes' selection weight shrinks."""
    return max(params.bond_min, mul_div_ceil(offered, params.bond_need_per_tib, TIB))


def pool_needed(params: Params, capacity_bytes: int, price: int) -> int:
    """Return the collateral for a full node at the highest possible price."""
    return -(-rent.collateral(params, capacity_bytes, price * params.price_ceiling_multiple) // POOL_STEP) * POOL_STEP


def is_pool_short(params: Params, node: Node, price: int) -> bool:
    """Whether the node's collateral runs out before its capacity does, at the market's `price`."""
    return node.pool_free < rent.collateral(params, max(0, node.capacity_bytes - node.promised_bytes), price)


def pool_to_add(params: Params, node: Node, capacity_bytes: int, price: int) -> int:
    """What every command names: enough for a full node as `pool_needed` counts it, and at the market's `price`."""
    at_most = pool_needed(params, capacity_bytes, node.ask_price) - node.pool_locked
    today = rent.collateral(params, max(0, capacity_bytes - node.promised_bytes), price)
    return max(0, -(-(max(at_most, today) - node.pool_free) // POOL_STEP) * POOL_STEP)


def token_argument(amount: int) -> str:
    """An amount for a command in a hint, such as `1200.5`."""
    return format_tokens(amount).partition(" ")[0].replace(",", "")


def affordable_capacity(
    params: Params, wanted_bytes: int, price: int, balance: int, *, bonded: int = 0, offered_bytes: int = 0
) -> int | None:
    """The most of `wanted_bytes` that can be staked for in full; None if the balance does not suffice for any node.

    The operator has `bonded` already, and its other nodes offer `offered_bytes`.
    """

    def stake(size: int) -> int:
        return max(0, bond_needed(params, offered_bytes + size) - bonded) + pool_needed(params, size, price)

    sizes = range(wanted_bytes, params.capacity_bytes_min, -GIB)[::-1]
    least = stake(params.capacity_bytes_min)
    if balance < least:
        return None
    count = bisect_right(sizes, least + (balance - least) * STAKED_PERCENT // 100, key=stake)
    return sizes[count - 1] if count else params.capacity_bytes_min
