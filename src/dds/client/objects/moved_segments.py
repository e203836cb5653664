"""Brings a home's record of a segment up to date after its holders have moved it.

Source: docs/spec/tiering.md, "Automatic tiering".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.segments import open_segment
from dds.ledger.records import Holding, Segment
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID, id_text
from dds.storage.client_state.catalog import Catalog
from dds.wire.api import SEGMENT_REPLY_BYTES_MAX, SegmentReply

ASKED_MAX: Final = 4  # holders, tried in sequence
TIMEOUT_S: Final = 5.0


async def follow_move(network: Network, catalog: Catalog, ledger: LedgerClient, segment_id: SegmentID, entry: Segment) -> bool:
    """Record the encoding and holders in `entry`, keeping the segment's block list; return whether the catalog changed. Does
    nothing if no holder answers or an index has no holder.
    """
    cached = await asyncio.to_thread(catalog.segment, segment_id)
    known = None if cached is None else open_segment(cached.encoding_raw, segment_id, network.name)
    if cached is None or known is None or sha256(known.record.encode()) == entry.encoding_hash:
        return False
    if any(each.state == Holding.FREED for each in entry.assignments):
        return False
    holders = await ledger.node_ids([each.node for each in entry.assignments])
    for node in holders[:ASKED_MAX]:
        with suppress(DDSError):
            path = f"/v1/segments/{id_text(segment_id)}"
            reply = await network.fetch(node, path, SegmentReply, max_bytes=SEGMENT_REPLY_BYTES_MAX, timeout_s=TIMEOUT_S)
            for raw in reply.encodings:
                found = open_segment(raw, segment_id, network.name)
                named = None if found is None else (found.record.root(), sha256(found.record.encode()))
                if named == (entry.segment_root, entry.encoding_hash):
                    await asyncio.to_thread(catalog.add_segment, segment_id, holders, raw, cached.index_raw, ())
                    return True
    return False
