"""Finds the catalog that another home of this key keeps on the network.

A home whose key was copied as a file has never been told of it, and its own list then proves no absence.
Source: docs/spec/catalog.md, "When it is synchronized".
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from dds.client.replicated.heads.holders import ledger_group
from dds.client.replicated.heads.keys import HeadKey
from dds.primitives.errors import DDSError
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
from dds.storage.homes.home import Home

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

LOOKUP_S: Final = 5.0  # most homes have no other, and must stay usable without the ledger


async def is_catalog_on(home: Home, head: HeadKey, ledger: LedgerClient | None) -> bool:
    """Whether the catalog is on the network. An undecided home asks the ledger, and turns it on if its identity has one.

    Raises:
        DDSError: the ledger does not answer, or the home cannot be written to.
    """
    mode = catalog_mode(home)
    if mode == CatalogMode.UNSET and ledger is not None and await ledger_group(ledger, head.anchor.segment):
        mode = CatalogMode.RESTORING
        await asyncio.to_thread(set_catalog_mode, home, mode)
    return mode.is_on


async def look_for_catalog(home: Home, head: HeadKey, ledger: LedgerClient | None) -> str:
    """As `is_catalog_on`, for commands that also work without the ledger. Returns why it cannot tell, or else nothing."""
    try:
        async with asyncio.timeout(LOOKUP_S):
            await is_catalog_on(home, head, ledger)
    except (DDSError, TimeoutError) as error:
        return error.message if isinstance(error, DDSError) else "the ledger does not answer"
    return ""
