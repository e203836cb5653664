"""Keeps an erasure's date where the ledger would keep its segments longer: after an expiry, or with a long notice period.

Source: docs/spec/erasure.md.
"""

from __future__ import annotations

import asyncio

from dds.client.discovery.network import Network
from dds.client.payment._executor import Executor
from dds.client.payment.books import find_all, read_books
from dds.ledger.records import ENDED
from dds.ledger_client.client import LedgerClient
from dds.protocol._keeping import outlasts_erasure, running
from dds.storage.client_state.catalog import Catalog


async def limit_erased(network: Network, catalog: Catalog, ledger: LedgerClient) -> None:
    """A segment that is not released yet stays queued. Raises RemoteError if the ledger is unreachable."""
    if not (queued := await asyncio.to_thread(catalog.removed.erased_segments)):
        return
    publisher = network.key.public
    books = await read_books(ledger, publisher, queued, network.now_ms)
    released = [at for at in queued if not running(books, at)]
    lasting = []
    for at, ended in zip(released, await find_all(ledger, ENDED, released), strict=True):
        if outlasts_erasure(books, books.segments[at] or (ended and ended.segment), publisher, is_own=True):
            lasting.append(at)
    await Executor(ledger, network.key).erase(lasting)
    interrupted = await asyncio.to_thread(catalog.removed.interrupted)
    for end in sorted(set(interrupted.values())):
        await Executor(ledger, network.key).erase(
            [at for at in released if interrupted.get(at) == end], max(0, end - books.epoch)
        )
    await asyncio.to_thread(catalog.removed.note_limited, released)
