"""Keeps the replaceable parts of a catalog or of a bucket index paid for as long as their anchor.

Source: docs/spec/lifetime.md, "Dependencies".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.home_terms import look_at_terms
from dds.client.objects.renewal import Renewal, RenewalResult
from dds.client.payment.books import read_books
from dds.ledger.params import EPOCHS_PER_YEAR
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.renewal_forecast import after_renewals
from dds.protocol.terms import MONTH_MS, own_end, paid_until_ms
from dds.storage.client_state.catalog import Catalog

ENDOWED_EPOCHS_MAX: Final = 1_000 * EPOCHS_PER_YEAR  # at most this much of an endowment's life is matched in advance
FIRST_STRIPE: Final = 1  # a bit mask; all stripes of an anchor are paid alike


async def anchor_ends_ms(network: Network, ledger: LedgerClient, anchor: SegmentID) -> tuple[int, int]:
    """Return when this identity's prepayment of an anchor ends and when its endowment runs out, each 0 if there is none.

    Raises:
        RemoteError, UnavailableError: the ledger is unreachable.
    """
    books, needs = await read_books(ledger, network.key.public, [anchor], network.now_ms), {anchor: FIRST_STRIPE}
    prepaid, endowed = own_end(books, needs), own_end(after_renewals(replace(books, contracts={}, budget=None)), needs)
    return (
        paid_until_ms(books.params, prepaid) if prepaid else 0,
        paid_until_ms(books.params, min(endowed, books.epoch + ENDOWED_EPOCHS_MAX)) if endowed else 0,
    )


async def prepay(
    network: Network, catalog: Catalog, ledger: LedgerClient, contents: Collection[CID], until_ms: int
) -> RenewalResult:
    """Extend objects of this home to `until_ms`, without a quote. Raises as `Renewal.run`."""
    notes = await asyncio.to_thread(lambda: [note for cid in contents if (note := catalog.content(cid))])
    found = await look_at_terms(network, catalog, ledger, notes, wanted=contents)
    assert found.books is not None
    renewal = Renewal(ledger, network.key, catalog, found, clock_ms=network.now_ms)
    renewal.until = dict.fromkeys(contents, found.books.params.epoch_of(until_ms))
    return await renewal.run()


async def match_endowment(
    network: Network, catalog: Catalog, ledger: LedgerClient, anchor: SegmentID, layers: Collection[CID]
) -> None:
    """Prepay the layers of an index for as long as its log's anchor is endowed.

    Raises:
        As `prepay`. UnavailableError: a layer cannot be renewed.
    """
    _, until_ms = await anchor_ends_ms(network, ledger, anchor)
    ends = await asyncio.to_thread(catalog.terms.ends, layers)
    if until_ms and (due := [cid for cid in layers if cid not in ends or ends[cid].ends_ms < until_ms]):
        for row in (await prepay(network, catalog, ledger, due, until_ms + MONTH_MS)).contents:
            if row.problem is not None:
                raise UnavailableError(f"the index is not paid for as long as the log: {row.problem}", hint=row.hint)
