"""The daemon upgrades content of the default class when the network has grown, within the price limit that was accepted."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dds.client.maintenance.tiering.upgrade import Upgrader, upgradable_contents
from dds.client.maintenance.tiering.upgrade_plan import Step
from dds.ledger_client.unattended import unattended
from dds.node.home.rounds import ScheduledJob
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.primitives.cid import cid_text
from dds.primitives.errors import OverLimit
from dds.runtime.logs import event
from dds.runtime.workers import Worker
from dds.storage.client_state.upgrade_journal import UpgradeJournal

UPGRADE_EVERY_MS: Final = 6 * 3_600_000

_log: Final = logging.getLogger("dds.home")


class UpgradeJob(Part):
    def __init__(self, session: HomeSession) -> None:
        self._session = session
        self.rounds = ScheduledJob("upgrade", UPGRADE_EVERY_MS, session, self.upgrade)

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-upgrade": self.rounds}

    async def upgrade(self, now_ms: int) -> None:
        """Makes no request if the home has nothing to upgrade.

        Raises:
            UnavailableError, RemoteError: the network or the ledger does not answer.
        """
        home, catalog = self._session.home, await self._session.catalog()
        if not await asyncio.to_thread(lambda: UpgradeJournal(home.root).path.exists() or upgradable_contents(catalog)):
            return
        network = await self._session.network()
        if (ledger := self._session.ledger(network)) is None:
            return
        accepts_all = (await self._session.config()).accept_quotes
        upgrader = Upgrader(network, catalog, home, ledger)
        with unattended(catalog.path, "upgrading") as spending:
            confirm = await spending.optional()

            def is_approved(step: Step) -> bool:
                try:
                    return (step.is_within_limit or accepts_all) and confirm(step)
                except OverLimit as error:
                    event(_log, logging.WARNING, "not upgraded", why=f"{error.message}; run: dds tier upgrade")
                    return False

            result = await upgrader.run(lambda plan: [*filter(is_approved, plan.steps)])
        if result.upgraded:
            event(_log, logging.INFO, "upgraded", contents=len(result.upgraded))
        for content, error in result.failed.items():
            event(_log, logging.WARNING, "not upgraded", content=cid_text(content), error=error)
