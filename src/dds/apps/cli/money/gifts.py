"""Gifts in invitations: a new account whose key travels in the invitation, and which the new member empties.

The giver saves the key as a wallet before paying into it, so a lost invitation loses no money.
"""

from __future__ import annotations

import secrets
from typing import Final

from dds.apps.cli.common.ledger_session import LedgerSession, confirm, wallet_file, with_ledger
from dds.apps.cli.common.session import Session
from dds.ledger.records import ACCOUNTS
from dds.primitives.errors import DDSError, InputError, LedgerRefused
from dds.primitives.ids import id_text
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.money import format_tokens
from dds.primitives.text import counted
from dds.runtime.tasks import within
from dds.storage.homes.home import private_directory
from dds.storage.homes.keyfile import create_key
from dds.wire.ledger import Transfer

WALLET_ID_CHARS: Final = 8
LEDGER_TIMEOUT_S: Final = 8.0  # `dds wallet list` also works while the ledger is down


def gift_name(account: bytes) -> str:
    return f"gift-{id_text(account)[:WALLET_ID_CHARS]}"


def gift_wallet(key: SigningKey) -> str:
    return gift_name(key.public)


def gift_balances(session: Session, accounts: dict[str, bytes]) -> dict[str, int | None]:
    """What each gift wallet still holds, by name; None if the ledger cannot be queried."""
    if not accounts:
        return {}

    async def work(desk: LedgerSession) -> dict[str, int | None]:
        found = await within(desk.find_many(ACCOUNTS, list(accounts.values())), LEDGER_TIMEOUT_S)
        return {name: entry.balance if entry else 0 for name, entry in zip(accounts, found, strict=True)}

    try:
        return with_ledger(session, work)
    except (DDSError, TimeoutError) as error:
        reason = error.message if isinstance(error, DDSError) else "the ledger is not responding"
        session.say(f"note: cannot tell which gifts have been claimed: {reason}")
        return dict.fromkeys(accounts)


def gift_text(balance: int | None) -> str:
    return "unknown" if balance is None else f"unclaimed: {format_tokens(balance)}" if balance else "claimed"


async def fund_gifts(desk: LedgerSession, amount: int, count: int, *, yes: bool) -> list[SigningKey]:
    """
    Raises:
        InputError: the account has too little. LedgerRefused, RemoteError: what was paid stays in the gift wallets.
    """
    balance, total = await balance_of(desk, desk.key), amount * count
    if balance < total:
        raise InputError(f"the account has {format_tokens(balance)}, but the gifts require {format_tokens(total)}")
    await desk.warn_of_draining(total)
    confirm(desk.session, f"Put {format_tokens(total)} into {counted(count, 'invitation')}?", yes=yes)
    private_directory(desk.home.wallets_dir)
    keys = [SigningKey(secrets.token_bytes(SEED_BYTES)) for _ in range(count)]
    for key in keys:
        create_key(wallet_file(desk.home, gift_wallet(key)), key.seed)
    for outcome in await desk.client.submit_many(desk.key, [Transfer(key.public, amount) for key in keys]):
        if isinstance(outcome, LedgerRefused):
            outcome.hint = "gifts that were already paid are in wallets of this home: dds wallet list"
            raise outcome
    return keys


async def claim_gift(desk: LedgerSession, seed: bytes) -> int:
    """Move the gift to the home's account and return its amount; 0 if it was claimed before."""
    key = SigningKey(seed)
    amount = await balance_of(desk, key)
    if amount:
        await desk.send(Transfer(desk.key.public, amount), key)
    return amount


async def balance_of(desk: LedgerSession, key: SigningKey) -> int:
    account = await desk.client.find(ACCOUNTS, key.public)
    return 0 if account is None else account.balance
