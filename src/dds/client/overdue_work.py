"""The daemon's work that commands and Python clients take on in a home without one.

Every command asks, so this imports little until something is due. Source: docs/spec/daily-check.md, "Without a daemon".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import TYPE_CHECKING

from dds.client.objects.shares import due_shares
from dds.client.objects.unfinished_removals import has_due_removals
from dds.client.payment.due_consents import has_due_consents
from dds.client.undo.schedule import is_overdue
from dds.primitives.errors import DDSError
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home

if TYPE_CHECKING:
    from dds.client.session import ClientSession


def has_overdue_work(home: Home, catalog: Catalog, now_ms: int, *, is_put: bool = False) -> bool:
    """Blocks."""
    return bool(home.client_config().ledger) and (
        is_overdue(catalog, now_ms, is_put=is_put)
        or bool(due_shares(catalog, now_ms))
        or has_due_removals(home, catalog, now_ms)
        or has_due_consents(catalog, now_ms)
    )


async def do_overdue_work(
    home: Home,
    catalog: Catalog,
    connect: Callable[[], AbstractAsyncContextManager[ClientSession]],
    clock_ms: Callable[[], int],
    warn: Callable[[str], None],
) -> None:
    """Do a part of the daily check, remove ended shares, finish removals and repeat consents. Raises DDSError."""
    from dds.client.ended_shares import remove_ended_shares
    from dds.client.erasing import finish_removals
    from dds.client.payment.late_consents import repeat_consents
    from dds.client.undo.watch import Watch

    if await asyncio.to_thread(is_overdue, catalog, clock_ms()):
        for each in await Watch(home, connect).catch_up(catalog, clock_ms()):
            warn(f"{each.found}; {each.todo}")
    if await asyncio.to_thread(due_shares, catalog, clock_ms()):
        with suppress(DDSError):  # the removals below matter as much, and the next attempt repeats this
            async with connect() as client:
                await remove_ended_shares(client)
    if await asyncio.to_thread(has_due_removals, home, catalog, clock_ms()):
        async with connect() as client:
            await finish_removals(client, warn)
    if await asyncio.to_thread(has_due_consents, catalog, clock_ms()):
        async with connect() as client:
            await repeat_consents(client.network, client.catalog)
