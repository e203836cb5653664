"""Pays again for segments that one home released while another was storing an object in them.

A home releases and then synchronizes; a home stores and then synchronizes. The one that synchronizes last knows of both, and
runs this. Source: docs/spec/catalog.md, "Releasing".
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.home_terms import load_terms
from dds.client.objects.renewal import Renewal, RenewalResult
from dds.client.payment.books import read_books
from dds.ledger.records import Course
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.protocol.terms import LedgerSnapshot
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import unpack_needs
from dds.wire.catalog import Entry

RELEASED_EPOCHS_MAX: Final = 2  # the most that remains of a released segment's term


async def reinstate(network: Network, catalog: Catalog, ledger: LedgerClient, entries: Mapping[CID, Entry]) -> RenewalResult:
    """Renew each affected object until its recorded end, or for the default term if that record was overwritten."""
    needs = {cid: unpack_needs(entry.needs or b"") for cid, entry in entries.items()}
    books = await read_books(ledger, network.key.public, (each for need in needs.values() for each in need), network.now_ms)
    ends = {cid: books.params.epoch_of(entry.ends_ms or network.now_ms()) for cid, entry in entries.items()}
    far = {cid: end for cid, end in ends.items() if end > books.epoch + RELEASED_EPOCHS_MAX + 1}
    cut = [cid for cid in entries if any(_is_released(books, each, is_far=cid in far) for each in needs[cid])]
    if not cut:
        return RenewalResult([], 0, 0, 0)
    notes = await asyncio.to_thread(lambda: [note for cid in cut if (note := catalog.content(cid))])
    found = await load_terms(network, catalog, ledger, notes, wanted=cut)
    return await Renewal(ledger, network.key, catalog, found, clock_ms=network.now_ms, until=far).run()


def _is_released(books: LedgerSnapshot, segment_id: SegmentID, *, is_far: bool) -> bool:
    """`is_far`: the object should outlast a released segment. Under older ledger rules only that reveals a release."""
    segment = books.segments[segment_id]
    own = [each for each in (segment.sponsors if segment else ()) if each.contract in books.contracts]
    if any(books.contracts[each.contract].cancelled_epoch >= 0 for each in own):
        return False
    if own and all(each.course == Course.LEAVING for each in own):
        return True
    return is_far and all(each.end_epoch <= books.epoch + RELEASED_EPOCHS_MAX for each in own)
