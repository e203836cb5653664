"""Sets and reads an identity's renewal budget on the ledger (rules 8). The ledger does the renewing.

Source: docs/spec/lifetime.md.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from dds.client.pay.home_terms import has_budgets
from dds.ledger.months import month_price
from dds.ledger.records import RENEWAL_BUDGETS, UPGRADE
from dds.ledger.rent import quote_rent
from dds.placement.roles import storage_role
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens, short_tokens
from dds.protocol.outlook import budget_outlook
from dds.protocol.terms import MONTH_MS, Books, Budget
from dds.runtime.ledger_client import LedgerClient
from dds.wire.ledger import SetRenewalBudget

SHORT_MS: Final = 2 * MONTH_MS  # a balance that lasts less is reported


@dataclass(frozen=True, slots=True)
class Funded:
    """The state of automatic renewal. Money in base units."""

    month_cost: int
    deposited: int  # into escrow; only before rules 8
    covered_ms: int | None  # how long the money renews everything at today's price
    not_renewing: list[str]  # contracts that the ledger does not renew; they get nothing
    problem: str = ""
    budget: int | None = None  # the limit on the ledger; None: its rules have no budgets


async def is_supported(ledger: LedgerClient) -> bool:
    return has_budgets(await ledger.find(UPGRADE))


async def set_budget(ledger: LedgerClient, key: SigningKey, limit: int) -> None:
    """Raises LedgerRefused, RemoteError."""
    if (found := await ledger.find(RENEWAL_BUDGETS, key.public)) is None or found.limit != limit:
        await ledger.submit(key, SetRenewalBudget(limit))


async def ensure_budget(ledger: LedgerClient, key: SigningKey, limit: int) -> None:
    """Only if the identity never had one: what a home remembers must not undo what its owner has decided elsewhere."""
    if await ledger.find(RENEWAL_BUDGETS, key.public) is None:
        await ledger.submit(key, SetRenewalBudget(limit))


def budget_state(books: Books) -> Funded:
    budget = books.budget or Budget(0, 0, {})
    used = [each for each in budget.contracts.values() if each.cancelled_epoch < 0 and each.rent_bytes]
    cost = _month_cost(books, budget)
    covered = max(0, budget_outlook(books, budget).horizon - books.epoch) * books.params.epoch_ms if cost else None
    skipped = [each.class_name for each in used if not each.renews]
    return Funded(cost, 0, covered, skipped, budget_problem(books, budget), budget.limit)


def budget_problem(books: Books, budget: Budget) -> str:
    """Why a budget that is on will not keep everything; empty if it will."""
    if not budget.limit or not (cost := _month_cost(books, budget)):
        return ""
    found = budget_outlook(books, budget)
    if found.limit_needed > budget.limit:
        return (
            f"renewing everything may take {short_tokens(found.limit_needed, up=True)} in one month, more than the limit of "
            f"{format_tokens(budget.limit)}: raise it with 'dds renew --auto AMOUNT', or remove something"
        )
    if (found.horizon - books.epoch) * books.params.epoch_ms < SHORT_MS:
        return f"the account has too little to keep everything renewed, which costs {short_tokens(cost)} a month: add tokens"
    return ""


def _month_cost(books: Books, budget: Budget) -> int:
    rent = sum(
        month_price(books.chain.lane(storage_role(each.class_name)).price, each.rent_bytes, books.params)
        for each in budget.contracts.values()
        if each.renews and each.cancelled_epoch < 0
    )
    return replace(quote_rent(books.params, rent), reserve=0).total
