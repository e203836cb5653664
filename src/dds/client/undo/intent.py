"""Tells the daily check of every home that a user has removed an object to which a head or an index still leads.

Source: docs/spec/daily-check.md, "Deliberate removals".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress

from dds.client.discovery.annotations import annotate, own_annotations
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.objects.planner import holders_of
from dds.client.payment.books import read_books
from dds.client.session import ClientSession
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.references import Reference, Role
from dds.wire.annotations import Annotation, Purpose


@asynccontextmanager
async def on_purpose(client: ClientSession, going: Mapping[CID, Sequence[Reference]]) -> AsyncIterator[None]:
    """Wrap a user's removal of these references."""
    catalog = client.catalog
    owned = [cid for cid, references in going.items() if any(each.role != Role.PUT for each in references)]
    needs = await asyncio.to_thread(catalog.terms.needs, owned) if owned else {}
    rescued = await asyncio.to_thread(catalog.checks.rescued, going)

    def end_rescues() -> None:
        catalog.checks.end_rescue(rescued)
        for cid, segments in rescued.items():
            if len(going[cid]) == len(catalog.references(cid)):
                catalog.keeping.vacate(segments, cid)  # its recorded needs may lack them
            else:
                catalog.checks.rescue(cid, segments)

    if rescued:
        await asyncio.to_thread(catalog.database.batch, "recording a removal", end_rescues)
    try:
        yield
    except DDSError:  # declined, or failed
        for cid, segments in rescued.items():
            await asyncio.to_thread(catalog.checks.rescue, cid, segments)
        raise
    if needs and client.network.configured_ledger() is not None:
        with suppress(DDSError):  # the check then keeps the data, and says so
            holders = await _holders(client, {at for each in needs.values() for at in each})

            async def mark(segment: SegmentID) -> None:
                await annotate(client.network, Annotation(Purpose.REMOVED, segment), holders[segment])

            await for_each(holders, mark)


async def was_on_purpose(client: ClientSession, segments: Collection[SegmentID]) -> bool:
    """Whether the object in these segments was removed by a user. Raises DDSError if that is unknown."""
    holders = {at: nodes for at, nodes in (await _holders(client, segments)).items() if nodes}
    marks = await own_annotations(client.network, Purpose.REMOVED, holders)
    if all(marks.values()) and len(marks) < len(holders):
        raise UnavailableError("its holders do not say whether it was removed on purpose")
    return bool(marks) and all(marks.values())


async def _holders(client: ClientSession, segments: Collection[SegmentID]) -> dict[SegmentID, list[NodeID]]:
    network = client.network
    books = await read_books(client.ledger(), network.key.public, sorted(segments), network.now_ms)
    return await holders_of(network, client.ledger(), books, books.segments)
