"""Tells the user of a revoked working key why it no longer works, and how to get its successor."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from dds.ledger.records import WORKING_KEYS
from dds.primitives.errors import ConfigError, DDSError
from dds.storage.homes.working_key import working_key_of

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient
    from dds.storage.homes.home import Home

LEDGER_TIMEOUT_S: Final = 5.0


def revoked_error(name: str) -> ConfigError:
    """The hint keeps the root's backup away from this machine, which may have been broken into."""
    hint = f"on a trusted machine, run 'dds key add {name} --backup FILE > new.key'; then here: dds key use new.key"
    return ConfigError(f"this home's key {name} is revoked", hint=hint)


async def revocation_note(home: Home, ledger: LedgerClient | None) -> str:
    """Empty unless the ledger says that the home's key is revoked. A home with a root asks nothing."""
    with suppress(DDSError, TimeoutError):
        if ledger is not None and (info := working_key_of(home)) is not None:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                key = await ledger.find(WORKING_KEYS, info.account)
            if key is not None and key.revoked_epoch >= 0:
                error = revoked_error(key.name)
                return f"{error.message}; {error.hint}"
    return ""
