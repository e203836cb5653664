"""Checks that a new machine would find this home's objects: the catalog on the network can be read, and lists them all."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.primitives.errors import DDSError
from dds.primitives.text import counted
from dds.protocol.verdict import Check
from dds.runtime.tasks import within
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

CATALOG_OFF: Final = "catalog-off"
CATALOG_UNSENT: Final = "catalog-unsent"
CATALOG_UNREAD: Final = "catalog-unread"
READ_S: Final = 10.0


async def check_catalog(home: Home, catalog: Catalog, network: Network | None, *, has_ledger: bool) -> list[Check]:
    """Merges the changes of other homes, as a listing does. `network`: None if this machine is offline. Raises DDSError."""
    if not catalog_mode(home).is_on:
        found = "this home keeps no catalog on the network, so a key backup does not bring back your list of objects"
        return [_warn(CATALOG_OFF, found, "turn it on: dds catalog sync")]
    checks = [] if network is None else await _read(home, catalog, network, has_ledger=has_ledger)
    if pending := await asyncio.to_thread(SyncState(catalog.database).count_missing):
        found = f"the catalog on the network lacks {counted(pending, 'change')} of this home"
        checks.append(_warn(CATALOG_UNSENT, found, "send it now: dds catalog sync"))
    return checks


async def _read(home: Home, catalog: Catalog, network: Network, *, has_ledger: bool) -> list[Check]:
    from dds.client.session import ClientSession

    client = ClientSession(network, catalog, home)
    try:
        if has_ledger and not catalog.refusal:  # first, so that what has left the log is in the pulled catalog
            with suppress(DDSError, TimeoutError):  # the log's health is checked with its anchor
                await within(client.posts.refresh(is_synced=True), READ_S)
        await within(client.catalog_sync.pull(), READ_S)
    except (DDSError, TimeoutError) as error:
        why = error.message if isinstance(error, DDSError) else f"no answer within {READ_S:g} s"
        return [_warn(CATALOG_UNREAD, f"the catalog could not be checked: {why}", "try again with: dds catalog sync")]
    finally:
        await client.close()
    return []


def _warn(code: str, found: str, todo: str) -> Check:
    return Check("catalog", "warn", found, todo, {"code": code})
