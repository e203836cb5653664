"""The daemon revives objects that expired although they were to be renewed, for example after a long time offline."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from dds.client.objects.renewal import RenewalOffer
from dds.client.objects.revival import Reviver
from dds.ledger.months import recent
from dds.ledger.records import CHAIN, PARAMS, RENEWAL_BUDGETS
from dds.ledger_client.client import LedgerClient
from dds.node.home.session import HomeSession
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, LedgerRefused
from dds.protocol.terms import MONTH_MS
from dds.runtime.logs import event
from dds.storage.client_state.catalog import Catalog

_log = logging.getLogger("dds.home")


async def revive_kept(session: HomeSession, now_ms: int) -> None:
    """Revive objects under `renew --keep`, and others within the renewal budget. Makes no request unless a term has ended.

    Raises:
        UnavailableError, RemoteError: the network or the ledger does not answer.
    """
    catalog = await session.catalog()
    keeps = await asyncio.to_thread(catalog.care.kept)
    ends = await asyncio.to_thread(catalog.terms.ends)
    if not (past := [cid for cid, end in ends.items() if end.ends_ms <= now_ms]):
        return
    network = await session.network()
    if (ledger := session.ledger(network)) is None:
        return
    reviver, limit = Reviver(network, catalog, ledger), await _limit_left(ledger, network.key.public)
    past = [cid for cid in past if limit or cid in keeps]
    if not past or not (ended := await reviver.ended(past, is_unasked=True)):
        return
    async with session.client() as client:
        if await client.refresh_catalog():  # the catalog is unreadable, and another home may have removed them
            return
    by_term: dict[str, list[CID]] = {}
    listed = await asyncio.to_thread(lambda: [cid for cid in ended if catalog.content(cid)])
    for cid in listed:
        by_term.setdefault(keeps[cid].term if cid in keeps else "", []).append(cid)
    for term, contents in by_term.items():
        try:
            result = await reviver.revive(contents, term, (lambda offer: True) if term else _within(catalog, limit, now_ms))
        except (InputError, LedgerRefused) as error:
            event(_log, logging.WARNING, "expired content was not revived", contents=len(contents), error=error)
        else:
            done = sum(row.problem is None for row in result.contents)
            event(_log, logging.WARNING, "revived after its end", contents=done, failed=len(contents) - done)


async def _limit_left(ledger: LedgerClient, account: bytes) -> int:
    """Return what is left of the renewal budget for the current 30 days."""
    budget, params, chain = await ledger.find_many([(RENEWAL_BUDGETS, account), (PARAMS, b""), (CHAIN, b"")])
    return 0 if budget is None else max(0, budget.limit - sum(paid for _, paid in recent(params, budget, chain.epoch)))


def _within(catalog: Catalog, limit: int, now_ms: int) -> Callable[[RenewalOffer], bool]:
    """Return a confirmation that counts deposits against the monthly limit."""

    def confirm(offer: RenewalOffer) -> bool:
        granted = catalog.care.count_deposit(offer.total, limit, now_ms, MONTH_MS)
        if granted < offer.total:
            catalog.care.count_deposit(-granted, limit, now_ms, MONTH_MS)
        return granted == offer.total

    return confirm
