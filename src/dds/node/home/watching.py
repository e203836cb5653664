"""Periodic health checks: every few hours a home's daemon checks the holders and terms of its content.

Logs once when an object's health worsens and once when its term nears its end. client/objects/health.py performs the check and
words the warnings.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final, Protocol

from dds.client.objects.dependencies import stored_until
from dds.client.objects.health import Seen, has_worsened, look
from dds.client.objects.home_terms import MANIFESTS_PATIENCE_S, noted_terms
from dds.node.home.rounds import ScheduledJob
from dds.node.home.session import HomeSession
from dds.node.part import Part
from dds.primitives.cid import cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID
from dds.runtime.logs import event
from dds.runtime.workers import Worker
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import soon_ms

WATCH: Final = "watch"  # the name of this round
WATCH_EVERY_MS: Final = 6 * 3_600_000

_log: Final = logging.getLogger("dds.home")


class Repairer(Protocol):
    """Receives the result of each health check."""

    async def see(self, seen: Seen, now_ms: int) -> None: ...


class HealthCheckJob(Part):
    """`own`: the daemon's node."""

    def __init__(self, session: HomeSession, own: NodeID, mending: Repairer | None = None) -> None:
        self._session, self._own, self._repairer = session, own, mending
        self.rounds = ScheduledJob(WATCH, WATCH_EVERY_MS, session, self.look)

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-watch": self.rounds}

    async def look(self, now_ms: int) -> None:
        """
        Raises:
            UnavailableError: this machine is offline; the earlier results are kept.
        """
        catalog = await self._session.catalog()
        if not await asyncio.to_thread(catalog.contents, limit=1):
            return
        network = await self._session.network()
        before = await asyncio.to_thread(catalog.care.looks)
        seen = await look(network, catalog, self._session.ledger(network), now_ms, MANIFESTS_PATIENCE_S, own=self._own)
        if seen.is_offline:
            raise UnavailableError("no node answers: this machine seems to be offline")
        after = await asyncio.to_thread(catalog.care.looks)
        for cid, now in after.items():
            if now.looked_ms == now_ms and has_worsened(before.get(cid), now):
                event(_log, logging.WARNING, "content at risk", content=cid_text(cid), live=now.live, needed=now.k, of=now.n)
        if self._repairer is not None:
            await self._repairer.see(seen, now_ms)
        looked_ms = max((each.looked_ms for each in before.values()), default=0)
        await asyncio.to_thread(_log_expiring, catalog, looked_ms, now_ms)


def _log_expiring(catalog: Catalog, before_ms: int, now_ms: int) -> None:
    """Log the objects that have come close to expiry since the last check. Ledger renewals count until their money runs out."""
    found = noted_terms(catalog)
    until = stored_until(found.notes, found.terms, now_ms)
    for cid, end in catalog.terms.ends(until).items():
        ends_ms = until[cid]
        from_ms = ends_ms - soon_ms(end.ends_ms - end.since_ms)
        if before_ms < from_ms <= now_ms < ends_ms:
            event(_log, logging.WARNING, "content ends soon", content=cid_text(cid), ends_ms=ends_ms)
