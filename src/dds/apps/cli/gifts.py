"""Tokens that travel in an invitation: a new account whose key the invitation carries, and which the newcomer empties.

The giver saves the key as a wallet before paying into it, so a lost invitation loses no money.
"""

from __future__ import annotations

import secrets
from typing import Final

from dds.apps.cli.ledger_session import Desk, confirm, wallet_file
from dds.ledger.records import ACCOUNTS
from dds.primitives.errors import InputError, LedgerRefused
from dds.primitives.ids import id_text
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.money import format_tokens
from dds.storage.home import private_directory
from dds.storage.keyfile import create_key
from dds.wire.ledger import Transfer

WALLET_ID_CHARS: Final = 8


def gift_wallet(key: SigningKey) -> str:
    return f"gift-{id_text(key.public)[:WALLET_ID_CHARS]}"


async def fund_gifts(desk: Desk, amount: int, count: int, *, yes: bool) -> list[SigningKey]:
    """
    Raises:
        InputError: the account has too little. LedgerRefused, RemoteError: what was paid stays in the gift wallets.
    """
    balance, total = await balance_of(desk, desk.key), amount * count
    if balance < total:
        raise InputError(f"the account has {format_tokens(balance)}, and the gifts take {format_tokens(total)}")
    confirm(desk.session, f"put {format_tokens(total)} into {count} invitation{'s' * (count != 1)}?", yes=yes)
    private_directory(desk.home.wallets_dir)
    keys = [SigningKey(secrets.token_bytes(SEED_BYTES)) for _ in range(count)]
    for key in keys:
        create_key(wallet_file(desk.home, gift_wallet(key)), key.seed)
    for outcome in await desk.client.submit_many(desk.key, [Transfer(key.public, amount) for key in keys]):
        if isinstance(outcome, LedgerRefused):
            outcome.hint = "gifts that were already paid are in wallets of this home: dds wallet list"
            raise outcome
    return keys


async def claim_gift(desk: Desk, seed: bytes) -> int:
    """Move the gift to the home's account and return its amount; 0 if it was claimed before."""
    key = SigningKey(seed)
    amount = await balance_of(desk, key)
    if amount:
        await desk.send(Transfer(desk.key.public, amount), key)
    return amount


async def balance_of(desk: Desk, key: SigningKey) -> int:
    account = await desk.client.find(ACCOUNTS, key.public)
    return 0 if account is None else account.balance
