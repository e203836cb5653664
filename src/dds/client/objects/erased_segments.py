"""Keeps an erasure's date on the ledger, also where one of its segments is paid for again.

Source: docs/spec/erasure.md.
"""

from __future__ import annotations

import asyncio

from dds.client.discovery.network import Network
from dds.client.payment._executor import Executor
from dds.client.payment.books import find_all, read_books
from dds.ledger.records import ENDED, Segment
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import SegmentID
from dds.protocol._keeping import erased_until, needs_date, running
from dds.protocol.terms import LedgerSnapshot
from dds.storage.client_state.catalog import Catalog


async def limit_erased(network: Network, catalog: Catalog, ledger: LedgerClient) -> None:
    """A segment that is not released yet stays queued. Raises RemoteError if the ledger is unreachable."""
    if not (queued := await asyncio.to_thread(catalog.removed.erased_segments)):
        return
    publisher = network.key.public
    books = await read_books(ledger, publisher, queued, network.now_ms)
    released = [at for at in queued if not running(books, at)]
    interrupted = await asyncio.to_thread(catalog.removed.interrupted)
    found = await _with_ended(ledger, books)
    await Executor(ledger, network.key).erase(
        [at for at in released if at not in interrupted and needs_date(books, found[at], publisher)]
    )
    for end in sorted(set(interrupted.values())):
        await Executor(ledger, network.key).erase(
            [at for at in released if interrupted.get(at) == end], max(0, end - books.epoch)
        )
    await asyncio.to_thread(catalog.removed.note_limited, released)


async def find_erased(ledger: LedgerClient, publisher: bytes, books: LedgerSnapshot | None) -> dict[SegmentID, int]:
    """Return those of the segments that hold erased data, each with its last epoch. Paying for one removes that mark."""
    if books is None or books.rules < Rules.V10:
        return {}
    found = await _with_ended(ledger, books)
    return {at: end for at, segment in found.items() if (end := erased_until(books, segment, publisher))}


async def _with_ended(ledger: LedgerClient, books: LedgerSnapshot) -> dict[SegmentID, Segment | None]:
    missing = [at for at, each in books.segments.items() if each is None]
    ended = zip(missing, await find_all(ledger, ENDED, missing), strict=True)
    return {**books.segments, **{at: each.segment for at, each in ended if each}}
