"""Records that a put relies on a segment which another home of this identity stored."""

from __future__ import annotations

import asyncio

from dds.client.objects.removal import note_borrowed
from dds.client.objects.settling import shares_catalog
from dds.client.write.stored_segments import StoredSegments
from dds.primitives.ids import SegmentID
from dds.storage.client_state.catalog import Catalog


async def note_if_borrowed(segments: StoredSegments, catalog: Catalog, segment_id: SegmentID) -> None:
    if (payment := segments.desk) is not None and not await asyncio.to_thread(_is_known, catalog, segment_id):
        await note_borrowed(segments.network, catalog, payment.ledger, segment_id)


def _is_known(catalog: Catalog, segment_id: SegmentID) -> bool:
    """Homes that share a catalog learn from it what the others need."""
    if catalog.holders([segment_id]) or segment_id in catalog.compaction.retiring():
        return True
    return shares_catalog(catalog) and bool(catalog.terms.needed([segment_id]))
