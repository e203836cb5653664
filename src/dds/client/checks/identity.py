"""Checks for a key that is revoked, or that cannot be and is exposed, and tells whether a home's keys hold tokens."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.client.revoked import succession_error
from dds.ledger.records import ACCOUNTS, WORKING_KEYS
from dds.ledger_client.client import open_ledger
from dds.primitives.errors import DDSError
from dds.protocol.verdict import Check
from dds.runtime.services import gateway_node, servers_of
from dds.storage.homes.home import Home
from dds.storage.homes.key_backup import key_files
from dds.storage.homes.keyfile import load_key
from dds.storage.homes.server_lock import KEYS_DIRECTORY

LEDGER_TIMEOUT_S: Final = 5.0
ROOT_ON_SERVER: Final = "this server has a root key, which cannot be revoked after a break-in"
PROTECT: Final = "run 'dds key backup FILE' and 'dds key protect --backup FILE', and move FILE to another machine"


def public_key_in(file: Path) -> bytes | None:
    """None if it is missing or unreadable, which another check reports."""
    with suppress(DDSError):
        return load_key(file).public if file.exists() else None
    return None


async def has_tokens(home: Home) -> bool:
    """Whether the ledger confirms that one of the home's keys has a balance."""
    with suppress(DDSError, TimeoutError):  # other checks report the config and the ledger
        config = home.client_config()
        wanted = [(ACCOUNTS, key) for key in map(public_key_in, key_files(home.root)) if key]
        if config.ledger and wanted:
            async with asyncio.timeout(LEDGER_TIMEOUT_S), open_ledger(config.ledger_access, network=config.network) as ledger:
                return any(each is not None and each.balance for each in await ledger.find_many(wanted))
    return False


async def examine_identity(home: Home) -> list[Check]:
    with suppress(DDSError, TimeoutError):  # other checks report the config and the ledger
        config = home.client_config()
        if not (config.ledger and home.identity_file.exists()):
            return []
        account = home.identity().public
        async with asyncio.timeout(LEDGER_TIMEOUT_S), open_ledger(config.ledger_access, network=config.network) as ledger:
            if (error := await succession_error(ledger, account)) is not None:
                return [Check("identity", "fail", error.message, error.hint or "")]
            is_server = servers_of(home) or gateway_node(home) or any(home.root.glob(f"{KEYS_DIRECTORY}/*"))
            if is_server and await ledger.find(WORKING_KEYS, account) is None:
                return [Check("identity", "warn", ROOT_ON_SERVER, PROTECT)]
    return []
