"""Tells the user of a key that has an heir why it no longer works, and how to get that heir."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from dds.ledger.records import KEY_RINGS, WORKING_KEYS
from dds.primitives.errors import ConfigError, DDSError
from dds.storage.homes.working_key import working_key_of

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient
    from dds.storage.homes.home import Home

LEDGER_TIMEOUT_S: Final = 5.0
_FORGOTTEN_MESSAGE: Final = "the ledger has forgotten this key"
_FORGOTTEN_HINT: Final = "run 'dds key protect --backup FILE', and then 'dds recover'"
FORGOTTEN: Final = f"{_FORGOTTEN_MESSAGE}; {_FORGOTTEN_HINT}"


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
    if error := await succession_error(ledger, account):
        raise error


async def revocation_note(home: Home, ledger: LedgerClient | None, *, has_failed: bool = False) -> str:
    """Empty unless the ledger says that the home's key has an heir. A home with a root asks only after a failure."""
    error = await _known_succession(home, ledger, has_failed=has_failed)
    return "" if error is None else f"{error.message}; {error.hint}"


async def _known_succession(home: Home, ledger: LedgerClient | None, *, has_failed: bool) -> ConfigError | None:
    with suppress(DDSError, TimeoutError):
        if ledger is not None and home.identity_file.exists() and (has_failed or working_key_of(home) is not None):
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                return await succession_error(ledger, home.identity().public)
    return None


async def explain_empty_account(home: Home, ledger: LedgerClient | None, error: DDSError) -> None:
    """A key with an heir has no money, nor has one that a restored ledger has forgotten. Sending it tokens would not help,
    so the error is reworded to name the cause.
    """
    if cause := await _known_succession(home, ledger, has_failed=True):
        _reword(error, cause.message, cause.hint)
        return
    with suppress(DDSError, TimeoutError):
        if ledger is not None and working_key_of(home) is not None:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                if await ledger.find(WORKING_KEYS, home.identity().public) is None:
                    _reword(error, _FORGOTTEN_MESSAGE, _FORGOTTEN_HINT)


def _reword(error: DDSError, cause: str, hint: str | None) -> None:
    error.message = f"{cause}, so nothing can be paid for"
    error.args = (error.message,)
    error.hint = hint
