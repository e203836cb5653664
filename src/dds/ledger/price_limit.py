"""Rules 11: a contract has a price limit only if its publisher chose one. No I/O.

Before rules 11, programs gave every new contract a limit of twice the market price, and the ledger did not record who chose a
limit. Such a limit is recognized by its value. Source: docs/spec/ledger.md, "Price limits".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger.months import month_price
from dds.ledger.params import Params
from dds.ledger.records import LANES, Contract, Upgrade
from dds.placement.roles import storage_role
from dds.primitives.money import AMOUNT_MAX
from dds.primitives.units import GIB

NO_LIMIT: Final = AMOUNT_MAX  # only the market's ceiling bounds the price
PRICE_HEADROOM: Final = 2  # times the market price: the default limit of a purchase, and of a contract before rules 11
PEAK_MULTIPLE: Final = 2  # before rules 11, one filling node could lift the price by this factor for a while
ROUND_DIGITS: Final = 2  # a number with no more significant digits was probably typed by a person
TIB: Final = GIB << 10


def purchase_limit(contract: Contract | None, price: int) -> int:
    """The limit of a purchase that names none, at today's `price`."""
    return PRICE_HEADROOM * price if contract is None or contract.price_max == NO_LIMIT else contract.price_max


def in_force(contract: Contract, params: Params, upgrade: Upgrade | None) -> Contract:
    """The contract with the limit that the ledger applies to it."""
    if contract.has_own_limit or not _is_old_default(contract, params, upgrade):
        return contract
    return replace(contract, price_max=NO_LIMIT)


def with_own_limit(contract: Contract, limit: int, params: Params, upgrade: Upgrade | None) -> Contract:
    """The contract with a limit that holds, even if it looks like an old default."""
    limited = replace(contract, price_max=limit)
    return replace(limited, has_own_limit=_is_old_default(limited, params, upgrade))


def _is_old_default(contract: Contract, params: Params, upgrade: Upgrade | None) -> bool:
    if upgrade is None or not upgrade.former_prices:
        return False
    prices = upgrade.former_prices[LANES.index(storage_role(contract.class_name))]
    price, rest = divmod(contract.price_max, PRICE_HEADROOM)
    if rest or not min(prices) <= price <= PEAK_MULTIPLE * max(prices):
        return False
    return price in prices or not _is_round(contract.price_max, params)


def _is_round(limit: int, params: Params) -> bool:
    """Whether a round number gives this limit, in base units per MiB-epoch or in tokens per TiB and month."""
    return _has_round(limit, limit + 1) or _has_round(month_price(limit, TIB, params), month_price(limit + 1, TIB, params))


def _has_round(first: int, end: int) -> bool:
    step: int = 10 ** max(0, len(str(first)) - ROUND_DIGITS)
    return -(-first // step) * step < end
