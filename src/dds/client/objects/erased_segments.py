"""Keeps an erasure's date on the ledger, also where one of its segments is paid for again.

Source: docs/spec/erasure.md.
"""

from __future__ import annotations

import asyncio

from dds.client.discovery.network import Network
from dds.client.payment.books import find_all, read_books
from dds.client.payment.executor import Executor
from dds.ledger.notice import default_notice_epochs
from dds.ledger.params import Params
from dds.ledger.records import ENDED, Segment
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import SegmentID
from dds.protocol.keeping import erased_until, needs_date, running
from dds.protocol.terms import LedgerSnapshot
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import unpack_needs


async def limit_erased(network: Network, catalog: Catalog, ledger: LedgerClient) -> None:
    """A segment that is not released yet stays queued. Raises RemoteError if the ledger is unreachable."""
    if not (queued := await asyncio.to_thread(catalog.removed.erased_segments)):
        return
    publisher = network.key.public
    books = await read_books(ledger, publisher, queued, network.now_ms)
    released = [at for at in queued if not running(books, at)]
    interrupted = await asyncio.to_thread(_first_dates, catalog, books.params)
    found = await _with_ended(ledger, books)
    await Executor(ledger, network.key).erase(
        [at for at in released if at not in interrupted and needs_date(books, found[at], publisher)]
    )
    for end in sorted(set(interrupted.values())):
        await Executor(ledger, network.key).erase(
            [at for at in released if interrupted.get(at) == end], max(0, end - books.epoch)
        )
    await asyncio.to_thread(catalog.removed.note_limited, released)


def _first_dates(catalog: Catalog, params: Params) -> dict[SegmentID, int]:
    """When the segments that were taken back would have ended. One that was not repacked in time may be the only copy of a
    later removal, which needs its own notice.
    """
    ends = catalog.removed.interrupted()
    for each in catalog.deleted.since() if ends else ():
        notice_end = params.epoch_of(each.removed_ms) + default_notice_epochs(params)
        for at in unpack_needs(each.entry.needs or b"").keys() & ends.keys():
            if ends[at] < notice_end:
                del ends[at]
    return ends


async def find_erased(ledger: LedgerClient, publisher: bytes, books: LedgerSnapshot | None) -> dict[SegmentID, int]:
    """Return those of the segments that hold erased data, each with its last epoch. Paying for one removes that mark."""
    if books is None:
        return {}
    found = await _with_ended(ledger, books)
    return {at: end for at, segment in found.items() if (end := erased_until(books, segment, publisher))}


async def note_taking_back(network: Network, catalog: Catalog, ledger: LedgerClient, books: LedgerSnapshot | None) -> None:
    """Queue the repack of those that hold erased data. Call it before paying for them."""
    if erased := await find_erased(ledger, network.key.public, books):
        await asyncio.to_thread(catalog.removed.note_interrupted, erased, network.now_ms())


async def _with_ended(ledger: LedgerClient, books: LedgerSnapshot) -> dict[SegmentID, Segment | None]:
    missing = [at for at, each in books.segments.items() if each is None]
    ended = zip(missing, await find_all(ledger, ENDED, missing), strict=True)
    return {**books.segments, **{at: each.segment for at, each in ended if each}}
