"""The daemon synchronizes the home's catalog, if that is on: its own puts, renewals and repacks, and those of other homes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

from dds.node.home.rounds import ScheduledJob
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.runtime.logs import event
from dds.runtime.workers import Worker
from dds.storage.homes.catalog_mode import catalog_mode

SYNC_EVERY_MS: Final = 5 * 60_000  # if this home has changes
IDLE_SYNC_EVERY_MS: Final = 3_600_000

_log: Final = logging.getLogger("dds.home")


class CatalogSyncJob(Part):
    def __init__(self, session: HomeSession) -> None:
        self._session, self._synced_ms = session, 0
        self.rounds = ScheduledJob("catalog", SYNC_EVERY_MS, session, self.sync)

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-catalog": self.rounds}

    async def sync(self, now_ms: int) -> None:
        home = self._session.home
        if not await asyncio.to_thread(lambda: home.config_file.exists() and catalog_mode(home).is_on):
            return
        from dds.storage.client_state.sync_state import SyncState

        notes = SyncState((await self._session.catalog()).database)
        is_due = abs(now_ms - self._synced_ms) >= IDLE_SYNC_EVERY_MS
        if not await asyncio.to_thread(
            lambda: (is_due and notes.root()) or notes.has_unchecked() or notes.pending(with_pins=True)
        ):
            return
        async with self._session.client() as client:
            result = await client.catalog_sync.sync()
        self._synced_ms = now_ms
        if result.received or result.sent or result.spent:
            event(_log, logging.INFO, "catalog synchronized", received=result.received, sent=result.sent, spent=result.spent)
        for note in result.notes:
            event(_log, logging.WARNING, "catalog needs attention", why=note)


@asynccontextmanager
async def releasing(session: HomeSession) -> AsyncIterator[None]:
    """See `CatalogSync.releasing`."""
    from dds.client.objects.settling import settle_unshared

    if not (await asyncio.to_thread(catalog_mode, session.home)).is_on:
        yield
        network = await session.network()
        await settle_unshared(network, await session.catalog(), session.ledger(network))
        return
    async with session.client() as client, client.catalog_sync.releasing():
        yield
