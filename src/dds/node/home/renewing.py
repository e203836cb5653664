"""The daemon's renewal round: removes ended shares, revives other ended objects, and sees to the renewal budget.

It also pays for marked objects that the ledger will not renew.
A health check older than a day is repeated before anything is paid. client/objects/renewal_loop.py does the rest.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from dds.client.objects.renewal_loop import Keeper, is_due
from dds.client.objects.shares import due_shares
from dds.client.payment.renewal_budget import ensure_budget, fund_renewals
from dds.ledger.records import PARAMS
from dds.node.home.reviving import revive_kept
from dds.node.home.rounds import ScheduledJob
from dds.node.home.session import HomeSession
from dds.node.home.watching import HealthCheckJob
from dds.node.part import Part
from dds.primitives.amounts import parse_epochs
from dds.primitives.errors import DDSError
from dds.runtime.logs import event
from dds.runtime.workers import Worker
from dds.storage.client_state.catalog import Catalog

RENEW_EVERY_MS: Final = 3_600_000
LOOKS_PER_TERM: Final = 9  # checks per short term: three in its last third, when it is renewed
PACE_MS_MIN: Final = 60_000  # a term of a few minutes may end between two checks
FRESH_MS: Final = 24 * 3_600_000  # the maximum age of a health check

_log: Final = logging.getLogger("dds.home")


class RenewalJob(Part):
    def __init__(self, session: HomeSession, watching: HealthCheckJob) -> None:
        self.session, self._watching = session, watching
        self.rounds = ScheduledJob("renew", RENEW_EVERY_MS, session, self.renew, self.pace_ms)
        self._epoch_ms = 0  # the ledger's; 0: not known yet
        self._is_short = False  # too little money for automatic renewal; logged once

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-renew": self.rounds}

    async def renew(self, now_ms: int) -> None:
        """Makes no request if nothing is due and this home has not chosen a limit.

        Raises:
            UnavailableError, RemoteError: the network or the ledger does not answer.
        """
        catalog = await self.session.catalog()
        await self._end_shares(catalog, now_ms)
        await revive_kept(self.session, now_ms)
        await self._fund(catalog)
        keeps = await asyncio.to_thread(catalog.care.kept)
        ends = await asyncio.to_thread(catalog.terms.ends, keeps)
        kept = await asyncio.to_thread(catalog.terms.kept, keeps)
        due = [cid for cid in keeps if is_due(ends.get(cid), now_ms, kept.get(cid))]
        lost = await asyncio.to_thread(catalog.terms.unregistered) & keeps.keys()
        if not due and not lost:
            return
        looks = await asyncio.to_thread(catalog.care.looks, due)
        if any(cid not in looks or not 0 <= now_ms - looks[cid].looked_ms < FRESH_MS for cid in due):
            await self._watching.look(now_ms)
        network = await self.session.network()
        ledger = self.session.ledger(network)
        if ledger is not None:
            await ensure_budget(ledger, network.key, network.first_budget)
            keeper = Keeper(network, catalog, ledger)
            await keeper.recover(sorted(lost))
            await keeper.renew([cid for cid in due if cid not in lost], now_ms)

    async def _end_shares(self, catalog: Catalog, now_ms: int) -> None:
        """A failure must not keep anything from being renewed."""
        if not await asyncio.to_thread(due_shares, catalog, now_ms):
            return
        from dds.client.ended_shares import remove_ended_shares

        try:
            async with self.session.client() as client:
                if ended := await remove_ended_shares(client):
                    event(_log, logging.INFO, "removed shares whose term is over", shares=len(ended))
        except DDSError as error:
            event(_log, logging.WARNING, "shares whose term is over were not removed", error=error)

    async def _fund(self, catalog: Catalog) -> None:
        if not (await self.session.config()).renew_limit:
            return
        network = await self.session.network()
        if (ledger := self.session.ledger(network)) is None:
            return
        funded = await fund_renewals(ledger, network.key, catalog, network.first_budget)
        if funded.problem and not self._is_short:
            event(_log, logging.WARNING, "not everything will be renewed", why=funded.problem)
        self._is_short = bool(funded.problem)

    async def pace_ms(self, catalog: Catalog) -> int:
        """Return the check interval that the shortest kept term needs. Uses the default until the ledger has reported its epoch
        length.
        """
        keeps = await asyncio.to_thread(catalog.care.kept)
        if keeps and not self._epoch_ms:
            with suppress(DDSError):
                ledger = self.session.ledger(await self.session.network())
                params = None if ledger is None else await ledger.find(PARAMS)
                self._epoch_ms = 0 if params is None else params.epoch_ms
        if not keeps or not self._epoch_ms:
            return RENEW_EVERY_MS
        term_ms = min(parse_epochs(keep.term, self._epoch_ms) for keep in keeps.values()) * self._epoch_ms
        return max(PACE_MS_MIN, term_ms // LOOKS_PER_TERM)
