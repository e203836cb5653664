"""Tells the user of a key that has an heir why it no longer works, and how to get that heir."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from dds.ledger.records import KEY_RINGS, UPGRADE, WORKING_KEYS
from dds.ledger.versions import Rules
from dds.primitives.errors import ConfigError, DDSError
from dds.storage.homes.working_key import working_key_of

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient
    from dds.storage.homes.home import Home

LEDGER_TIMEOUT_S: Final = 5.0
FORGOTTEN: Final = "the ledger has forgotten this key; run 'dds key protect --backup FILE', and then 'dds recover'"


async def succession_error(ledger: LedgerClient, account: bytes) -> ConfigError | None:
    """Why a key must no longer write: its heir would never see the changes."""
    key, ring = await ledger.find_many([(WORKING_KEYS, account), (KEY_RINGS, account)])
    if key is not None and key.revoked_epoch >= 0:
        # The hint keeps the root's backup away from this machine, which may have been broken into.
        hint = f"on a trusted machine, run 'dds key add {key.name} --backup FILE > new.key'; then here: dds key use new.key"
        return ConfigError(f"this home's key {key.name} is revoked", hint=hint)
    if ring is not None and ring.heir:
        hint = "to finish that in this home, run: dds key protect --backup FILE"
        return ConfigError("this identity has moved to a working key", hint=hint)
    return None


async def require_current(ledger: LedgerClient, account: bytes) -> None:
    """Call before a setting is changed. The ledger accepts one from a root that has moved, but it affects nothing."""
    upgrade = await ledger.find(UPGRADE)
    if upgrade is not None and upgrade.version >= Rules.V10 and (error := await succession_error(ledger, account)):
        raise error


async def revocation_note(home: Home, ledger: LedgerClient | None, *, has_failed: bool = False) -> str:
    """Empty unless the ledger says that the home's key has an heir. A home with a root asks only after a failure."""
    with suppress(DDSError, TimeoutError):
        if ledger is not None and home.identity_file.exists() and (has_failed or working_key_of(home) is not None):
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                error = await succession_error(ledger, home.identity().public)
            if error is not None:
                return f"{error.message}; {error.hint}"
    return ""


async def explain_empty_account(home: Home, ledger: LedgerClient | None, error: DDSError) -> None:
    """A key with an heir has no money, nor has one that a restored ledger has forgotten. Sending it tokens would not help."""
    if note := await revocation_note(home, ledger, has_failed=True):
        error.hint = note
        return
    with suppress(DDSError, TimeoutError):
        if ledger is not None and working_key_of(home) is not None:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                if await ledger.find(WORKING_KEYS, home.identity().public) is None:
                    error.hint = FORGOTTEN
