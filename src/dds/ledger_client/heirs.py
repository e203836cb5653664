"""Finds what an account has inherited, and who has inherited from it. ledger/heirs.py does the same for the rules.

All functions raise RemoteError if the ledger is unreachable. Source: docs/spec/ledger.md, "Working keys".
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dds.ledger.records import KEY_RINGS, OPERATORS, PREDECESSORS, WORKING_KEYS

if TYPE_CHECKING:
    from dds.ledger_client.watch import LedgerPort


async def account_names(ledger: LedgerPort, account: bytes) -> tuple[bytes, ...]:
    """The account and those that it has replaced, in the order in which the rules try them."""
    (before,) = await ledger.find_many([(PREDECESSORS, account)])
    return (account, *(before.accounts if before else ()))


async def staking_account(ledger: LedgerPort, account: bytes) -> bytes:
    """The operator in whose name this account stakes and votes."""
    names = await account_names(ledger, account)
    found = await ledger.find_many([(OPERATORS, each) for each in names]) if len(names) > 1 else [None]
    return next((name for name, operator in zip(names, found, strict=True) if operator), account)


async def last_heir(ledger: LedgerPort, account: bytes) -> bytes:
    seen = set[bytes]()  # the answers have different heights, so they could form a circle
    while account not in seen:
        seen.add(account)
        found = await ledger.find_many([(WORKING_KEYS, account), (KEY_RINGS, account)])
        account = next((each.heir for each in found if each and each.heir), account)
    return account
