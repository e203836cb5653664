"""Tells the other homes of this identity that a put relies on a segment which one of them stored.

Only for segments from before ledger rules 9, which have no pins. Source: docs/spec/compaction.md, "Claims".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from dds.client.objects.removal import claim
from dds.client.objects.settling import shares_catalog
from dds.client.write.stored_segments import StoredSegments
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.client_state.catalog import Catalog


async def claim_if_borrowed(
    segments: StoredSegments, catalog: Catalog, segment_id: SegmentID, holders: Sequence[NodeID]
) -> bool:
    """Claim a segment if another home stored it. Returns True if no claim is needed, or all these live holders accepted it."""
    if (payment := segments.desk) is None:
        return True
    if await asyncio.to_thread(_is_known, catalog, segment_id):
        return True
    return await claim(segments.network, catalog, payment.ledger, segment_id, holders)


def _is_known(catalog: Catalog, segment_id: SegmentID) -> bool:
    """Homes that share a catalog learn from it what the others need. A claim would keep them all from repacking, for good."""
    if catalog.holders([segment_id]) or segment_id in catalog.compaction.retiring():
        return True
    return shares_catalog(catalog) and bool(catalog.terms.needed([segment_id]))
