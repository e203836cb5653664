"""Warns weeks before an account's content ends for lack of money. Source: docs/manual/monitoring.md, "Money and space"."""

from __future__ import annotations

import asyncio
from typing import Final

from dds.client.payment.books import find_all
from dds.client.payment.renewal_budget import SHORT_MS, budget_problem, budget_state
from dds.ledger.months import month_epochs
from dds.ledger.records import EARNINGS, NODES, NUMBERS, OPERATORS, STANDINGS, number_key
from dds.ledger.rules.standing import is_offline
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import account_text
from dds.primitives.money import short_tokens
from dds.protocol.renewal_forecast import budget_outlook, first_shortfall
from dds.protocol.terms import DAY_MS, LedgerSnapshot, paid_until_ms
from dds.protocol.verdict import EARN, Finding
from dds.runtime.dates import date_text
from dds.storage.homes.home import Home
from dds.storage.homes.keyfile import load_key

CODE: Final = "money"
UNBUDGETED_MS: Final = 21 * DAY_MS  # the warning period without a budget; a put's default term is 30 days
URGENT_MS: Final = 14 * DAY_MS  # then the warning becomes a problem, and is sent again


async def money_findings(ledger: LedgerClient, home: Home, books: LedgerSnapshot) -> list[Finding]:
    """`books` has the home's segments. Raises DDSError."""
    account = home.identity().public
    own_node = load_key(home.node.key_file).public if home.node.key_file.exists() else b""
    has_budget = books.budget is not None and books.budget.limit > 0
    income = await _read_income(ledger, account, own_node, books) if has_budget else 0
    return await asyncio.to_thread(forecast_findings, books, account, income)


async def _read_income(ledger: LedgerClient, account: bytes, own_node: bytes, books: LedgerSnapshot) -> int:
    """The rent per epoch that the account's nodes earn for it. The ledger cannot list other nodes that pay into it."""
    operator = await ledger.find(OPERATORS, account)
    own = await ledger.find(NUMBERS, own_node) if own_node else None
    keys = [number_key(each) for each in sorted({*(operator.nodes if operator else ()), *([own.number] if own else ())})]
    found = [await find_all(ledger, table, keys) for table in (NODES, STANDINGS, EARNINGS)]
    return sum(
        earning.rate
        for node, standing, earning in zip(*found, strict=True)
        if node and earning and node.payout == account and not (standing and is_offline(standing, books.params))
    )


def forecast_findings(books: LedgerSnapshot, account: bytes, income: int) -> list[Finding]:
    """`income`: base units per epoch."""
    params, budget = books.params, books.budget if books.budget and books.budget.limit else None
    epoch = first_shortfall(books, income, (SHORT_MS if budget else UNBUDGETED_MS) // params.epoch_ms)
    if epoch is None:
        if budget is None or budget_outlook(books, budget).limit_needed <= budget.limit or not budget_problem(books, budget):
            return []
        found, _, todo = budget_problem(books, budget).partition(": ")
        return [Finding(CODE, found, todo, EARN, is_problem=False)]
    date, is_urgent = date_text(paid_until_ms(params, epoch)), (epoch - books.epoch) * params.epoch_ms <= URGENT_MS
    if budget is None:
        found = f"nothing pays for some of this account's content after {date}, and automatic renewal is off"
        return [Finding(CODE, found, "see: dds list; to keep everything: dds renew --auto on", EARN, is_urgent)]
    earned = f", and its nodes earn {short_tokens(income * month_epochs(params))}" if income else ""
    found = (
        f"the money for renewals runs out about {date}: the account has {short_tokens(budget.balance)}, "
        f"renewals cost {short_tokens(budget_state(books).month_cost)} a month{earned}"
    )
    todo = f"remove something, or have a member run: dds wallet send {account_text(account)} AMOUNT"
    return [Finding(CODE, found, todo, EARN, is_urgent)]
