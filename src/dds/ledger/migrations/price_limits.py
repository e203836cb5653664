"""Lifts the price limits that nobody chose.

Before rules 11, programs gave every new contract a limit of twice the market price, and the ledger did not record who chose a
limit. Such a limit is recognized by its value.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger.months import month_price
from dds.ledger.params import Params
from dds.ledger.price_limit import NO_LIMIT, PRICE_HEADROOM
from dds.ledger.records import CONTRACTS, LANES
from dds.ledger.rules.rates import calm_price
from dds.ledger.state import State
from dds.placement.roles import storage_role
from dds.primitives.units import GIB

PEAK_MULTIPLE: Final = 2  # one filling node could lift the price by this factor for a while
ROUND_DIGITS: Final = 2  # a number with no more significant digits was probably typed by a person
TIB: Final = GIB << 10


def known_prices(state: State) -> tuple[tuple[int, ...], ...]:
    """By lane, the prices that the state remembers."""
    lanes = zip(LANES, state.chain.lanes, strict=True)
    return tuple((state.params.price_start, lane.price, lane.reference, calm_price(state, role)) for role, lane in lanes)


def lift_default_limits(state: State, contracts: Iterable[bytes], prices: Sequence[Sequence[int]]) -> None:
    for identifier in contracts:
        contract = state.get(CONTRACTS, identifier, "no-such-contract", "contract")
        if contract.has_own_limit:
            state.put(CONTRACTS, identifier, replace(contract, has_own_limit=False))
        elif _is_default(contract.price_max, state.params, prices[LANES.index(storage_role(contract.class_name))]):
            state.put(CONTRACTS, identifier, replace(contract, price_max=NO_LIMIT))


def _is_default(limit: int, params: Params, prices: Sequence[int]) -> bool:
    price, rest = divmod(limit, PRICE_HEADROOM)
    if rest or not min(prices) <= price <= PEAK_MULTIPLE * max(prices):
        return False
    return price in prices or not _is_round(limit, params)


def _is_round(limit: int, params: Params) -> bool:
    """Whether a round number gives this limit, in base units per MiB-epoch or in tokens per TiB and month."""
    return _has_round(limit, limit + 1) or _has_round(month_price(limit, TIB, params), month_price(limit + 1, TIB, params))


def _has_round(first: int, end: int) -> bool:
    step: int = 10 ** max(0, len(str(first)) - ROUND_DIGITS)
    return -(-first // step) * step < end
