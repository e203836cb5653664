"""Tells the other homes of this identity that a put relies on a segment which one of them stored.

Only for segments from before ledger rules 9, which have no pins. Source: docs/spec/compaction.md, "Claims".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from dds.client.discovery.annotations import annotate
from dds.client.write.stored_segments import StoredSegments
from dds.ledger.pins import UNRECORDED, pins_of
from dds.ledger.records import SEGMENTS, Course
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home
from dds.wire.annotations import Annotation, Purpose


async def claim_if_borrowed(
    segments: StoredSegments, catalog: Catalog, segment_id: SegmentID, holders: Sequence[NodeID]
) -> bool:
    """Claim a segment if another home stored it. Returns True if no claim is needed, or all these live holders accepted it."""
    if (payment := segments.desk) is None:
        return True
    if await asyncio.to_thread(_is_known, catalog, segment_id):
        return True
    entry = await payment.ledger.find(SEGMENTS, segment_id)
    if entry is None or UNRECORDED not in pins_of(entry, payment.key.public):  # the put's pin will do
        return True
    if not any(each.contract == payment.terms.contract and each.course != Course.LEAVING for each in entry.sponsors):
        return True
    return await annotate(segments.network, Annotation(Purpose.CLAIM, segment_id), holders) == len(holders)


def is_shared(catalog: Catalog) -> bool:
    """Whether its home synchronizes it with the key's other homes."""
    return catalog_mode(Home(catalog.path.parent)).is_on


def _is_known(catalog: Catalog, segment_id: SegmentID) -> bool:
    """Homes that share a catalog learn from it what the others need. A claim would keep them all from repacking, for good."""
    if catalog.holders([segment_id]) or segment_id in catalog.compaction.retiring():
        return True
    return is_shared(catalog) and bool(catalog.terms.needed([segment_id]))
