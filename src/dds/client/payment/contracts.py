"""Looks up a publisher's contracts. An object's class does not tell which one renews it.

protocol/contract_choice.py chooses. Source: docs/spec/lifetime.md, "Which contract renews".
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Final

from dds.client.payment.books import find_all
from dds.erasure.geometry import CUSTOM_CLASS, built_in_contracts, default_contracts
from dds.ledger.records import CONTRACTS, ENDOWMENTS, Contract, contract_id
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import SSN
from dds.protocol.contract_choice import Funds, choose_contract
from dds.protocol.terms import LedgerSnapshot

PUBLISHERS_CACHED_MAX: Final = 16


@lru_cache(PUBLISHERS_CACHED_MAX)
def default_ids(publisher: bytes) -> Mapping[bytes, str]:
    """The names of the contracts for default geometries, by ID."""
    return {contract_id(publisher, name): name for name in default_contracts()}


def living(publisher: bytes, found: Mapping[bytes, Contract | None]) -> dict[bytes, Contract]:
    return {name: each for name, each in found.items() if each and each.publisher == publisher and each.cancelled_epoch < 0}


async def find_contracts(ledger: LedgerClient, identifiers: Collection[bytes]) -> dict[bytes, Contract | None]:
    return dict(zip(identifiers, await find_all(ledger, CONTRACTS, list(identifiers)), strict=True))


async def contracts_on_ledger(ledger: LedgerClient, publisher: bytes) -> list[bytes]:
    """The IDs that an account's contracts may have: one per built-in class, and those that its remaining events name."""
    own = [contract_id(publisher, name) for name in (*built_in_contracts(), CUSTOM_CLASS)]
    paid = [row.event.contract async for row in ledger.all_events(account=publisher) if row.event.contract]
    return list(dict.fromkeys([*own, *paid]))


async def find_pools(ledger: LedgerClient, identifiers: Collection[bytes]) -> dict[bytes, int]:
    found = zip(identifiers, await find_all(ledger, ENDOWMENTS, list(identifiers)), strict=True)
    return {identifier: each.pool for identifier, each in found if each is not None}


async def stand_ins(
    ledger: LedgerClient, publisher: bytes, books: LedgerSnapshot, named: Collection[bytes]
) -> dict[bytes, bytes]:
    """For contracts that objects' classes name, the open ones that a put in those classes would use now."""
    defaults = default_ids(publisher)
    if defaults.keys().isdisjoint(named):
        return {}
    contracts = living(publisher, await find_contracts(ledger, defaults))
    pools = await find_pools(ledger, contracts) if len(contracts) > 1 else {}
    funds = Funds(books.params, books.chain.lane(SSN).price, contracts, pools)
    return {each: chosen for each in named if each in defaults and (chosen := choose_contract(funds, defaults[each]))}


async def cancelled(ledger: LedgerClient, publisher: bytes, named: Collection[bytes]) -> set[bytes]:
    """Those of the contracts that objects' classes name whose cancellation, or that of a stand-in, may have ended them."""
    found = await find_contracts(ledger, set(named))
    ended = {identifier for identifier, each in found.items() if each is not None and each.cancelled_epoch >= 0}
    if unopened := {identifier for identifier, each in found.items() if each is None}:
        others = await find_contracts(ledger, [contract_id(publisher, name) for name in built_in_contracts()])
        if any(each is not None and each.cancelled_epoch >= 0 for each in others.values()):
            return ended | unopened
    return ended
