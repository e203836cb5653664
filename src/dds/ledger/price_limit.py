"""A contract has a price limit only if its publisher chose one. Source: docs/spec/ledger.md, "Price limits"."""

from __future__ import annotations

from typing import Final

from dds.ledger.records import Contract
from dds.primitives.money import AMOUNT_MAX

NO_LIMIT: Final = AMOUNT_MAX  # only the market's ceiling bounds the price
PRICE_HEADROOM: Final = 2  # times the market price: the default limit of a purchase


def purchase_limit(contract: Contract | None, price: int) -> int:
    """The limit of a purchase that names none, at today's `price`."""
    return PRICE_HEADROOM * price if contract is None or contract.price_max == NO_LIMIT else contract.price_max
