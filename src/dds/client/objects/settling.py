"""Finishes what a change of references has left to do: keeps the promises that are in doubt, then releases unused segments.

A home that shares its catalog does this after it has uploaded the change, so that the catalog on the network never lists an
object whose segments are released. Source: docs/spec/catalog.md, "Promises", "Releasing".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.abandoned import abandoned_drafts
from dds.client.objects.erased_segments import limit_erased
from dds.client.objects.home_terms import needs_of_home, present_need
from dds.client.objects.removal import Release
from dds.client.objects.renewal import RenewalResult, keep_until
from dds.client.payment.books import read_books
from dds.client.payment.holds import Hold, holding
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InsufficientBalance, OverLimit
from dds.primitives.ids import SegmentID
from dds.primitives.money import format_tokens
from dds.protocol.keeping import SLACK_EPOCHS, covered_end, is_broken, is_leaving
from dds.protocol.terms import is_unpaid, paid_until_ms
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

GIVE_UP_S: Final = 15.0  # how long a failed put waits for the release of its drafts

told = logging.getLogger(TOLD)


async def settle(network: Network, catalog: Catalog, ledger: LedgerClient, *, is_shared: bool) -> list[str]:
    """Return notes for the user. What fails is left for the next time."""
    notes = list[str]()
    with _noting_failure(notes):
        if doubted := await asyncio.to_thread(catalog.keeping.doubted):
            kept = await keep_promises(network, catalog, ledger, doubted)
            notes += [
                f"{row.name} shares data with an object that another home removed or stored again, and "
                + ("was renewed" if row.problem is None else f"could not be renewed: {row.problem}; put it again")
                for row in kept.contents
            ]
            if kept.rent:
                included = ", which the catalog's cost includes; a copy that was replaced is refunded" if is_shared else ""
                notes.append(f"keeping the promised dates cost {format_tokens(kept.rent + kept.fee + kept.reserve)}{included}")
    with _noting_failure(notes):
        if due := await asyncio.to_thread(catalog.keeping.queued, network.now_ms()):
            await Release(ledger, network.key, catalog, network, is_shared).run(due)
            await limit_erased(network, catalog, ledger)
    with _noting_failure(notes):
        await release_abandoned(network, catalog, ledger)
    return notes


async def release_abandoned(network: Network, catalog: Catalog, ledger: LedgerClient) -> set[SegmentID]:
    """Release the drafts of failed puts, and return those whose rent has ended. Raises as `Release`.

    It is safe with a stale catalog too: whatever finishes a draft sets a pin, which a catalog learns only with the object.
    """
    if not (drafts := await asyncio.to_thread(abandoned_drafts, catalog, network.now_ms())):
        return set()
    released = await Release(ledger, network.key, catalog, network, may_be_reused=True).run(drafts)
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
    """Extend those objects that the ledger keeps for less than was promised. Raises as `Renewal.run`."""
    keeping, now_ms = catalog.keeping, network.now_ms()
    notes = await asyncio.to_thread(lambda: [*filter(None, map(catalog.content, contents))])
    needs = await needs_of_home(network, catalog, notes)
    books = await read_books(ledger, network.key.public, [at for each in needs.values() for at in each], network.now_ms)
    promised = await asyncio.to_thread(catalog.wanted.promised, contents)
    least_ms, short = paid_until_ms(books.params, books.epoch + SLACK_EPOCHS + 1), dict[CID, int]()  # takes a release back
    released = dict[CID, int]()
    for cid, each in needs.items():
        stripes = {at: present_need(need, books.segments[at]).stripes for at, need in each.items()}
        if is_broken(books, stripes, promised.get(cid, 0)):
            short[cid] = max(promised.get(cid, 0), least_ms)
            if is_leaving(books, stripes):
                end = covered_end(books, stripes, books.params.epoch_of(short[cid]))
                released[cid] = max(least_ms, paid_until_ms(books.params, end))
    result, waiting = await _extend(network, catalog, ledger, short, released)
    broken = {*(row.content for row in result.contents if row.problem), *(each.cid for each in notes if each.cid not in needs)}
    again = {
        cid for cid in broken if promised.get(cid, 0) > now_ms and not any(is_unpaid(books, at) for at in needs.get(cid, ()))
    }
    again |= waiting  # the former segments of an object in doubt are not released
    await asyncio.to_thread(keeping.note_checked, set(contents) - again, broken - again)
    return result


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
