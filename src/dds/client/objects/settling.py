"""Carries out a home's plan: pays for the promises that are not kept, and then releases the vacated segments.

A home that shares its catalog does this after it has uploaded the change, so that the catalog on the network never lists an
object whose segments are released. Source: docs/spec/catalog.md, "The plan".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import batched, chain
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.abandoned import abandoned_drafts
from dds.client.objects.erased_segments import limit_erased
from dds.client.objects.home_terms import CONTENTS_PER_PAGE
from dds.client.objects.planner import Planner
from dds.client.objects.renewal import RenewalResult, keep_until
from dds.client.payment.executor import Executor
from dds.client.payment.holds import Hold, holding
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InsufficientBalance, OverLimit
from dds.primitives.ids import SegmentID
from dds.primitives.money import format_tokens
from dds.protocol.keeping import covered_end, is_leaving, running
from dds.protocol.keeping_plan import Listed, soonest_end_ms
from dds.protocol.terms import LedgerSnapshot, is_unpaid, paid_until_ms
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

GIVE_UP_S: Final = 15.0  # how long a failed put waits for the release of its drafts

told = logging.getLogger(TOLD)


async def settle(network: Network, catalog: Catalog, ledger: LedgerClient, *, is_shared: bool) -> list[str]:
    """Return notes for the user. What fails is left for the next time."""
    notes = list[str]()
    keeping = catalog.keeping

    def touched() -> set[CID]:
        left = keeping.vacated(keeping.due(network.now_ms()))
        return {*keeping.doubted(), *(each.cid for each in catalog.contents_of(chain(*left.values())))}

    with _noting_failure(notes):
        if contents := await asyncio.to_thread(touched):
            kept = await keep_promises(network, catalog, ledger, contents)
            notes += [
                f"{row.name} was paid for less time than was promised, perhaps after a change in another home, and "
                + ("was renewed" if row.problem is None else f"could not be renewed: {row.problem}; put it again")
                for row in kept.contents
            ]
            if kept.rent:
                included = ", which the catalog's cost includes; a copy that was replaced is refunded" if is_shared else ""
                notes.append(f"keeping the promised dates cost {format_tokens(kept.rent + kept.fee + kept.reserve)}{included}")
    with _noting_failure(notes):
        if due := await asyncio.to_thread(keeping.due, network.now_ms()):
            await Planner(ledger, network.key, catalog, network, is_shared).release(due)
            await limit_erased(network, catalog, ledger)
    with _noting_failure(notes):
        await release_abandoned(network, catalog, ledger)
    return notes


async def release_abandoned(network: Network, catalog: Catalog, ledger: LedgerClient) -> set[SegmentID]:
    """Release the drafts of failed puts, and return those whose rent has ended. Raises as `Planner.release`.

    It is safe with a stale catalog too: whatever finishes a draft sets a pin, which a catalog learns only with the object.
    """
    if not (drafts := await asyncio.to_thread(abandoned_drafts, catalog, network.now_ms())):
        return set()
    released = await Planner(ledger, network.key, catalog, network).release(drafts, may_be_reused=True)
    await asyncio.to_thread(lambda: catalog.drafts.forget(drafts & abandoned_drafts(catalog, network.now_ms())))
    return released


@contextmanager
def _noting_failure(notes: list[str]) -> Iterator[None]:
    try:
        yield
    except DDSError as error:
        notes.append(f"the ledger may not match this home's objects yet: {error.message}; see: dds catalog check")


def shares_catalog(catalog: Catalog) -> bool:
    return catalog_mode(Home(catalog.path.parent)).is_on


async def settle_unshared(network: Network, catalog: Catalog, ledger: LedgerClient | None) -> None:
    """As `settle`, unless the home's next synchronization does it. Sends nothing if there is nothing to do."""

    def is_due() -> bool:
        now_ms = network.now_ms()
        return not shares_catalog(catalog) and (catalog.keeping.has_work(now_ms) or bool(abandoned_drafts(catalog, now_ms)))

    if ledger is not None and await asyncio.to_thread(is_due):
        for note in await settle(network, catalog, ledger, is_shared=False):
            told.warning("%s", note)


@asynccontextmanager
async def relying(network: Network, catalog: Catalog, ledger: LedgerClient | None) -> AsyncIterator[Hold]:
    """Wrap an operation that adds references. Afterwards, what it has replaced or kept from being released is released.
    If it fails, so are its drafts, unless a job may resume them.
    """
    hold = None
    try:
        async with holding(catalog, is_complete=True) as hold:
            yield hold
    except Exception, asyncio.CancelledError:
        if hold is not None and hold.has_drafts and not hold.users and ledger is not None:
            with suppress(DDSError, TimeoutError):  # they stay recorded for the next time
                async with asyncio.timeout(GIVE_UP_S):
                    await release_abandoned(network, catalog, ledger)
        raise
    if not hold.users:
        await settle_unshared(network, catalog, ledger)


async def keep_promises(network: Network, catalog: Catalog, ledger: LedgerClient, contents: Collection[CID]) -> RenewalResult:
    """Carry out the payments and pins of these objects' plan. Raises as `Renewal.run`."""
    planned = await Planner(ledger, network.key, catalog, network).for_objects(contents)
    books, objects, short = planned.books, planned.records.objects, planned.plan.payments
    released = dict[CID, int]()
    for cid, until_ms in short.items():
        if is_leaving(books, needs := objects[cid].needs or {}):
            end = covered_end(books, needs, books.params.epoch_of(until_ms))
            released[cid] = max(soonest_end_ms(books), paid_until_ms(books.params, end))
    result, waiting = await _extend(network, catalog, ledger, short, released)
    if planned.plan.pins:
        async with holding(catalog, is_complete=True) as hold:
            await Executor(ledger, network.key).pin(hold, planned.plan.pins, only_unpinned=True)
    failed = {row.content for row in result.contents if row.problem} | {cid for cid in objects if objects[cid].needs is None}
    again = waiting | {cid for cid in failed if objects[cid].until_ms > network.now_ms() and _is_paid(books, objects[cid])}
    beyond_help = (failed | (planned.plan.unsafe - short.keys())) - again

    def record() -> None:
        catalog.keeping.note_checked(contents)
        catalog.keeping.doubt(*again)
        catalog.keeping.postpone(beyond_help, network.now_ms() + DAY_MS)  # or every command would try again

    await asyncio.to_thread(catalog.database.batch, "recording a plan", record)
    return result


async def doubt_unkept(network: Network, catalog: Catalog, ledger: LedgerClient) -> None:
    """Plan for all objects, and leave those that need a payment or a pin to the next `settle`.

    It never resumes a payment that has stopped: the user may have removed the object elsewhere, or cancelled its contract.
    """
    planner = Planner(ledger, network.key, catalog, network)
    for page in batched(await asyncio.to_thread(catalog.wanted.strongest), CONTENTS_PER_PAGE, strict=False):
        planned = await planner.for_objects(page, only_stated=True)
        unkept = [
            cid
            for cid, each in planned.records.objects.items()
            if each.needs and (cid in planned.plan.payments or not planned.plan.pins.isdisjoint(each.needs))
            if _is_paid(planned.books, each) and all(running(planned.books, at) for at in each.needs)
        ]
        await asyncio.to_thread(catalog.keeping.doubt, *unkept)


def _is_paid(books: LedgerSnapshot, listed: Listed) -> bool:
    return not any(is_unpaid(books, at) for at in listed.needs or ())


async def _extend(
    network: Network, catalog: Catalog, ledger: LedgerClient, ends_ms: Mapping[CID, int], released: Mapping[CID, int]
) -> tuple[RenewalResult, set[CID]]:
    """Also returns the objects that money has left short. `released`: until when their unrefunded rent would keep them."""
    with unattended(catalog.path, "keeping the promised dates"):
        try:
            return await keep_until(network, catalog, ledger, ends_ms), set()
        except (OverLimit, InsufficientBalance) as error:
            told.warning("%s. Earlier copies stay paid; for a quote, run: dds catalog check --repair", error.message)
        # These cannot wait, and may have no other copy. One by one, so that one that does cost money blocks no other.
        done = list[RenewalResult]()
        for cid, end_ms in released.items():
            try:
                done.append(await keep_until(network, catalog, ledger, {cid: end_ms}))
            except OverLimit, InsufficientBalance:
                told.warning(
                    "%s has no prepaid rent left, and another home has stopped paying for it; run: dds renew %s", cid, cid
                )
    rent = sum(each.rent for each in done)
    fee = sum(each.fee for each in done)
    reserve = sum(each.reserve for each in done)
    return RenewalResult([row for each in done for row in each.contents], rent, fee, reserve), set(ends_ms)
