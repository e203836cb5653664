"""Automatic renewal before rules 8: keeps the escrow of a home's contracts filled, within `renew_limit` a month.

The ledger does the renewing. This runs after each put and in the daemon's renewal round; protocol/auto_renewal.py decides the
amounts. Source: docs/spec/lifetime.md, "Without a budget".
"""

from __future__ import annotations

import asyncio

from dds.client.payment.renewal_budget import SHORT_MS, budget_state, ensure_budget, is_supported, read_budget_books
from dds.client.payment.renewal_budget import Funded as Funded
from dds.erasure.geometry import CUSTOM_CLASS, built_in_contracts, contract_class
from dds.ledger.records import ACCOUNTS, CHAIN, CONTRACTS, PARAMS, contract_id
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import LedgerRefused, UnavailableError
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens
from dds.protocol.auto_renewal import plan_funding
from dds.protocol.terms import MONTH_MS
from dds.storage.client_state.catalog import Catalog
from dds.wire.ledger import SetContract, TopUp


async def fund_renewals(ledger: LedgerClient, key: SigningKey, catalog: Catalog, limit: int, now_ms: int) -> Funded:
    """Top up the escrows. A deposit counts against the limit before it is sent, so no crash or second process exceeds it.

    Raises:
        RemoteError, UnavailableError: the ledger is unreachable. LedgerRefused.
    """
    if await is_supported(ledger):  # a home from before rules 8 moves its limit to the ledger here
        await ensure_budget(ledger, key, limit)
        return budget_state(await read_budget_books(ledger, key, catalog))
    names = [*built_in_contracts(), CUSTOM_CLASS]
    names += [contract_class(CUSTOM_CLASS, *each) for each in sorted(await asyncio.to_thread(catalog.geometries))]
    identifiers = [contract_id(key.public, name) for name in names]
    params, chain, account = await ledger.find_many([(PARAMS, b""), (CHAIN, b""), (ACCOUNTS, key.public)])
    if params is None or chain is None:
        raise UnavailableError("the ledger has no parameters yet", hint="check that it is initialized: dds ledger status")
    found = zip(identifiers, await ledger.find_many([(CONTRACTS, each) for each in identifiers]), strict=True)
    used = {name: each for name, each in found if each is not None and each.cancelled_epoch < 0 and each.rent_bytes}
    contracts = {name: each for name, each in used.items() if each.renews}
    balance = 0 if account is None else account.balance
    wanted = sum(plan_funding(params, chain, contracts, limit, balance).deposits.values())
    budget = await asyncio.to_thread(catalog.care.count_deposit, wanted, limit, now_ms, MONTH_MS) if wanted else 0
    plan = plan_funding(params, chain, contracts, limit, budget)
    unsent = budget
    try:
        for name, amount in plan.deposits.items():
            await ledger.submit(key, TopUp(name, amount))
            unsent -= amount
    except LedgerRefused:
        await asyncio.to_thread(catalog.care.count_deposit, -unsent, limit, now_ms, MONTH_MS)
        raise
    for name, price_max in plan.price_limits.items():
        await ledger.submit(key, SetContract(name, contracts[name].term_epochs, price_max))
    problem = ""
    if plan.month_cost > limit:
        problem = (
            f"renewing everything costs {format_tokens(plan.month_cost)} a month, more than the limit of "
            f"{format_tokens(limit)}: raise it with 'dds renew --auto AMOUNT', or remove something"
        )
    elif plan.covered_ms is not None and plan.covered_ms < SHORT_MS and balance - budget < plan.month_cost:
        problem = f"the account has too little to keep everything renewed, which costs {format_tokens(plan.month_cost)} a month"
    skipped = [each.class_name for each in used.values() if not each.renews]
    return Funded(plan.month_cost, budget - unsent, plan.covered_ms, skipped, problem)
