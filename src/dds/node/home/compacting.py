"""The daemon compacts segments across kept versions, within the unattended limit; and finishes removals."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dds.client.maintenance.compaction.compaction import DAEMON_BYTES_MAX, Compaction
from dds.client.objects.unfinished_removals import is_log_due
from dds.ledger_client.unattended import unattended
from dds.node.home.rounds import ScheduledJob
from dds.node.home.session import HomeSession
from dds.node.home.syncing import releasing
from dds.node.part import Part
from dds.runtime.logs import event
from dds.runtime.workers import Worker

PURGE_EVERY_MS: Final = 30 * 60_000
COMPACT_EVERY_MS: Final = 24 * 3_600_000

_log: Final = logging.getLogger("dds.home")


class CompactionJob(Part):
    def __init__(self, session: HomeSession) -> None:
        self._session = session
        self.rounds = ScheduledJob("compact", COMPACT_EVERY_MS, session, self.compact)
        self.purges = ScheduledJob("purge", PURGE_EVERY_MS, session, self.purge)

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-compact": self.rounds, "home-purge": self.purges}

    async def purge(self, now_ms: int) -> None:
        catalog, only_erased = await self._session.catalog(), not (await self._session.config()).auto_compact
        removed = catalog.removed
        if not await asyncio.to_thread(
            lambda: (
                removed.to_withdraw()
                or removed.erased_segments()
                or removed.due(now_ms, only_erased=only_erased)
                or is_log_due(catalog, now_ms)
            )
        ):
            return
        from dds.client.erasing import purge_due, withdraw_queued

        async with self._session.client() as client:
            with unattended(client.catalog.path, "purging removed data"):
                withdrawn, purged = await withdraw_queued(client), await purge_due(client)
        for problem in dict.fromkeys([*withdrawn.problems.values(), *purged.problems, *purged.notes]):
            event(_log, logging.WARNING, "removed data is still on the network", why=problem)

    async def compact(self, now_ms: int) -> None:
        """
        Raises:
            UnavailableError, RemoteError: the home is busy, or the network or the ledger does not answer.
        """
        home, catalog = self._session.home, await self._session.catalog()
        if not (config := await self._session.config()).ledger or not config.auto_compact:
            return
        if not await asyncio.to_thread(lambda: catalog.contents(limit=1) or catalog.compaction.retiring()):
            return
        network = await self._session.network()
        compaction = Compaction(network, catalog, network.ledger(config.ledger_access), home.spool_dir, DAEMON_BYTES_MAX)
        async with releasing(self._session):
            with unattended(catalog.path, "repacking") as spending:
                compaction.pay = await spending.optional()
                result = await compaction.run()
        if result.segments_before:
            event(_log, logging.INFO, "compacted", before=result.segments_before, after=result.segments_after)
        for problem in result.problems:
            event(_log, logging.WARNING, "not compacted", why=problem)
