"""How much a home keeps in escrow so that the ledger renews its content while it is offline. No I/O; money in base units.

The ledger cannot debit an account, so money for unattended renewals must be in the contract's escrow beforehand.
Source: docs/spec/lifetime.md, "Without a budget".
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from dds.ledger.params import Params
from dds.ledger.records import Chain, Contract
from dds.ledger.rent import quote_rent, rent
from dds.placement.roles import storage_role
from dds.protocol.terms import MONTH_MS

AHEAD_MONTHS: Final = 24  # of renewals in escrow; it is refilled when half of that is left
AHEAD_TERMS_MIN: Final = 3  # the ledger buys whole terms
URGENT_PART: Final = 8  # if money is short, every contract first gets 1/8 of its target


@dataclass(frozen=True, slots=True)
class Funding:
    month_cost: int  # of all contracts, fee included, at today's price
    deposits: Mapping[bytes, int]  # by contract
    price_limits: Mapping[bytes, int]  # limits to raise, per MiB-epoch
    covered_ms: int | None  # how long the least funded contract renews after the deposits; None: nothing is stored


def plan_funding(params: Params, chain: Chain, contracts: Mapping[bytes, Contract], limit: int, budget: int) -> Funding:
    """Plan deposits for renewing contracts. `limit` is the most to spend per month, `budget` the most to deposit now."""
    month_epochs = max(1, MONTH_MS // params.epoch_ms)
    contracts = {key: each for key, each in contracts.items() if each.rent_bytes}
    prices = {key: chain.lane(storage_role(each.class_name)).price for key, each in contracts.items()}

    def cost(key: bytes, epochs: int) -> int:
        quote = quote_rent(params, rent(contracts[key].rent_bytes, prices[key], epochs))
        return max(1, quote.rent + quote.fee)

    free = {key: each.escrow - each.reserved for key, each in contracts.items()}
    ahead = {key: max(AHEAD_MONTHS * month_epochs, AHEAD_TERMS_MIN * each.term_epochs) for key, each in contracts.items()}
    low = {key: target for key in contracts if 2 * free[key] < (target := cost(key, ahead[key]))}
    deposits = dict.fromkeys(contracts, 0)
    for part in (URGENT_PART, 1):
        lacks = {key: max(0, target // part - free[key] - deposits[key]) for key, target in low.items()}
        total, left = sum(lacks.values()), max(0, budget - sum(deposits.values()))
        for key, amount in lacks.items():
            deposits[key] += amount if total <= left else amount * left // total
    month_cost = sum(cost(key, month_epochs) for key in contracts)
    # The price at which a month costs the limit. Beyond AHEAD_MONTHS times today's, a full escrow would not pay for one.
    affordable = {key: min(price * limit // month_cost, price * AHEAD_MONTHS) for key, price in prices.items()}
    raised = {
        key: most
        for key, most in affordable.items()
        if most > (now := contracts[key].price_max) and (most >= 2 * now or now < 2 * prices[key])
    }
    covered = [(free[key] + deposits[key]) * MONTH_MS // cost(key, month_epochs) for key in contracts]
    return Funding(month_cost, {key: amount for key, amount in deposits.items() if amount}, raised, min(covered, default=None))
