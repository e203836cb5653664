"""Asks the ledger whether objects that the home lists are really kept. A record of the home proves nothing: the term may have
ended, or another home may have stopped the rent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from dataclasses import replace

from msgspec.structs import replace as replace_fields

from dds.client.discovery.network import Network
from dds.client.discovery.own_manifests import with_manifest
from dds.client.objects.home_terms import load_terms
from dds.client.objects.planner import holders_of
from dds.ledger.records import Course, Holding, Segment
from dds.primitives.cid import CID
from dds.protocol.terms import LedgerSnapshot, content_end, paid_until_ms
from dds.storage.client_state.catalog import Catalog


async def paid_ends(
    network: Network, catalog: Catalog, contents: Collection[CID], *, by_anyone: bool = False
) -> dict[CID, int]:
    """Return the end, in Unix milliseconds, of each object that this identity or an endowment pays for in full, and that has
    enough holders. `by_anyone`: other sponsors and repair reserves count too. Otherwise a holder must serve its manifest,
    which another home may have withdrawn. Without a ledger there are none.

    Raises:
        RemoteError, UnavailableError: the ledger is unreachable.
    """
    if not (notes := await asyncio.to_thread(lambda: [note for cid in contents if (note := catalog.content(cid))])):
        return {}
    found = await load_terms(network, catalog, network.configured_ledger(), notes, wanted=contents)
    if (books := found.books) is None:
        return {}
    books = replace(books, segments={at: _as_kept(books, each, by_anyone) for at, each in books.segments.items()})
    ends = {cid: content_end(books, {at: need.stripes for at, need in needs.items()}) for cid, needs in found.needs.items()}
    paid = {cid: paid_until_ms(books.params, end) for cid, end in ends.items() if end is not None and end > books.epoch}
    if by_anyone or not paid or (ledger := network.configured_ledger()) is None:
        return paid
    holders = await holders_of(network, ledger, books, {at for cid in paid for at in found.needs[cid]})
    served = await with_manifest(network, list(paid), {node for nodes in holders.values() for node in nodes})
    return {cid: end_ms for cid, end_ms in paid.items() if cid in served}


def _as_kept(books: LedgerSnapshot, segment: Segment | None, by_anyone: bool) -> Segment | None:
    """Return the segment with only the sponsors that count; None if it is lost."""
    if segment is None:
        return None
    if sum(each.state == Holding.ACTIVE for each in segment.assignments) < max(run.k for run in segment.stripes):
        return None
    cancelled = {name for name, each in books.contracts.items() if each.cancelled_epoch >= 0} - books.endowments.keys()
    staying = [each for each in segment.sponsors if each.course != Course.LEAVING and each.contract not in cancelled]
    if not by_anyone:
        own = {*books.contracts, *books.endowed}
        staying = [each for each in staying if each.contract in own and each.course != Course.GRACE]
    return replace_fields(segment, sponsors=tuple(staying))
