"""Sets and reads an identity's renewal budget on the ledger. The ledger does the renewing.

Renewal is on unless the owner has turned it off: an identity's first put sends the budget with its payment (executor.py),
and all else that takes on content calls `ensure_budget`.

Source: docs/spec/lifetime.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from dds.client.payment.books import find_all, read_books
from dds.client.revoked import require_current
from dds.erasure.geometry import CUSTOM_CLASS, SHARES_CONTRACT, contract_class
from dds.ledger.months import month_price
from dds.ledger.price_limit import NO_LIMIT
from dds.ledger.records import CONTRACTS, RENEWAL_BUDGETS, contract_id
from dds.ledger.rent import quote_rent
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import storage_role
from dds.primitives.errors import LedgerRefused
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens, short_tokens
from dds.protocol.contract_choice import draining
from dds.protocol.renewal_forecast import budget_outlook, held_back
from dds.protocol.terms import MONTH_MS, Budget, LedgerSnapshot
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog
from dds.wire.ledger import SetRenewalBudget

SHORT_MS: Final = 2 * MONTH_MS  # warn if the balance lasts less than this


@dataclass(frozen=True, slots=True)
class Funded:
    """The state of automatic renewal. Amounts are in base units."""

    month_cost: int
    deposited: int  # always 0; a documented field of `dds renew --auto --json`
    covered_ms: int | None  # how long the money renews everything at today's price
    not_renewing: list[str]  # contracts that the ledger does not renew; they are not funded
    problem: str
    budget: int  # the limit on the ledger


async def set_budget(ledger: LedgerClient, key: SigningKey, limit: int) -> None:
    """Raises LedgerRefused, RemoteError, or ConfigError if the key has an heir."""
    await require_current(ledger, key.public)
    if await budget_limit(ledger, key) != limit:
        await ledger.submit(key, SetRenewalBudget(limit))


async def ensure_budget(ledger: LedgerClient, key: SigningKey, limit: int) -> None:
    """Set a budget only if the identity never had one. A home's setting must not undo what its owner decided elsewhere.

    `limit`: the home's `first_budget`. Raises RemoteError, UnavailableError, LedgerRefused.
    """
    if await budget_limit(ledger, key) is None:
        await ledger.submit(key, SetRenewalBudget(limit))


async def ensure_budget_before_paying(ledger: LedgerClient, key: SigningKey, limit: int) -> None:
    """A key whose budget is refused cannot pay either, and the refusal of its payment tells the user what to do."""
    with suppress(LedgerRefused):
        await ensure_budget(ledger, key, limit)


async def fund_renewals(ledger: LedgerClient, key: SigningKey, catalog: Catalog, limit: int) -> Funded:
    """As `ensure_budget`, and return the state. Raises RemoteError, UnavailableError, LedgerRefused."""
    await ensure_budget(ledger, key, limit)
    return budget_state(await read_budget_books(ledger, key, catalog))


async def provide_budget(ledger: LedgerClient, key: SigningKey, catalog: Catalog, replacing: int | None = None) -> Funded:
    """Turn renewal on without a limit, if the identity never had a budget or its limit is `replacing`.

    Raises:
        As `set_budget`. UnavailableError
    """
    await require_current(ledger, key.public)
    if await budget_limit(ledger, key) in (None, replacing):
        await set_budget(ledger, key, NO_LIMIT)
    return budget_state(await read_budget_books(ledger, key, catalog))


async def budget_limit(ledger: LedgerClient, key: SigningKey) -> int | None:
    """Return the limit, or None if the identity has never set one."""
    found = await ledger.find(RENEWAL_BUDGETS, key.public)
    return None if found is None else found.limit


async def warn_of_draining(ledger: LedgerClient, key: SigningKey, catalog_file: Path, amount: int) -> None:
    """Before a payment whose amount the user has named: say so if the renewal budget then runs out earlier."""
    if not (amount and await budget_limit(ledger, key)):
        return
    with await asyncio.to_thread(Catalog, catalog_file) as catalog:
        books = await read_budget_books(ledger, key, catalog)
    if effect := draining(books, amount):
        logging.getLogger(TOLD).warning("%s", effect)


async def read_budget_books(ledger: LedgerClient, key: SigningKey, catalog: Catalog) -> LedgerSnapshot:
    """Read the budget and the contracts, including those of the home's custom geometries. Segments that are not read count as
    due at the worst time, so the home's are read before that leads to a warning which a listing would not give.
    """
    books = await _read_with_custom(ledger, key, catalog, ())
    if books.budget is None or not budget_problem(books, books.budget):
        return books
    return await _read_with_custom(ledger, key, catalog, await asyncio.to_thread(catalog.terms.segments))


async def _read_with_custom(
    ledger: LedgerClient, key: SigningKey, catalog: Catalog, segments: Sequence[SegmentID]
) -> LedgerSnapshot:
    books = await read_books(ledger, key.public, segments)
    if books.budget is None:
        return books
    shapes = sorted(await asyncio.to_thread(catalog.geometries))
    names = [
        contract_id(key.public, name) for name in (CUSTOM_CLASS, *(contract_class(CUSTOM_CLASS, *each) for each in shapes))
    ]
    custom = {name: each for name, each in zip(names, await find_all(ledger, CONTRACTS, names), strict=True) if each}
    return replace(books, budget=replace(books.budget, contracts={**books.budget.contracts, **custom}))


def limit_text(limit: int) -> str:
    return "with no monthly limit" if limit == NO_LIMIT else f"for at most {format_tokens(limit)} per month"


def budget_state(books: LedgerSnapshot) -> Funded:
    budget = books.budget or Budget(0, 0, {})
    used = [each for each in budget.contracts.values() if each.cancelled_epoch < 0 and each.staying_bytes]
    cost = _month_cost(books, budget)
    covered = max(0, budget_outlook(books, budget).horizon - books.epoch) * books.params.epoch_ms if cost else None
    skipped = [each.class_name for each in used if not each.renews and each.class_name != SHARES_CONTRACT]
    return Funded(cost, 0, covered, skipped, budget_problem(books, budget), budget.limit)


def budget_problem(books: LedgerSnapshot, budget: Budget) -> str:
    """Explain why an enabled budget cannot renew everything; empty if it can."""
    if not budget.limit or not (cost := _month_cost(books, budget)):
        return ""
    found = budget_outlook(books, budget)
    if found.limit_needed > budget.limit:
        return (
            f"renewing everything may take {short_tokens(found.limit_needed, up=True)} in one month, more than the limit of "
            f"{format_tokens(budget.limit)}: raise it with 'dds renew --auto AMOUNT', or remove something"
        )
    if (found.horizon - books.epoch) * books.params.epoch_ms < SHORT_MS:
        return (
            f"the account has too little to keep everything renewed, which costs {short_tokens(cost)} a month beyond the "
            f"{short_tokens(held_back(books, budget))} that is held back for addresses and small objects: add tokens"
        )
    return ""


def _month_cost(books: LedgerSnapshot, budget: Budget) -> int:
    rent = sum(
        month_price(books.chain.lane(storage_role(each.class_name)).price, each.staying_bytes, books.params)
        for each in budget.contracts.values()
        if each.renews and each.cancelled_epoch < 0
    )
    return replace(quote_rent(books.params, rent), reserve=0).total
