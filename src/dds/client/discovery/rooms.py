"""Finds out whether a segment is a room, without the ledger: a holder names the key, and the key must lead to the segment.

Source: docs/spec/rooms.md, "Reading an anchor".
"""

from __future__ import annotations

import asyncio
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.segments import Segment
from dds.content.anchors import is_anchor_of
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.log_anchor import may_be_room
from dds.runtime.tasks import cancel_all
from dds.wire.rooms import ROOM_REPLY_BYTES_MAX, ROOMS_PATH, Room
from dds.wire.segment import EncodingRecord

ASK_TIMEOUT_S: Final = 5.0


async def room_at(network: Network, node: NodeID, record: EncodingRecord) -> Room | None:
    """Ask one node for the room. Returns None if it holds fragments of the segment, holds nothing, or is unreachable."""
    if not may_be_room(record):
        return None
    path = f"{ROOMS_PATH}/{id_text(record.segment_id)}"
    try:
        room = await network.fetch(node, path, Room, max_bytes=ROOM_REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
    except DDSError:
        return None
    return room if await asyncio.to_thread(is_anchor_of, room, record.segment_id) else None


async def find_room(network: Network, segment: Segment) -> Room | None:
    """Return the room from the first known holder that names it."""
    if segment.room is None and may_be_room(segment.record):
        asking = [asyncio.create_task(room_at(network, node, segment.record)) for node in segment.nodes()]
        try:
            for answer in asyncio.as_completed(asking):
                if (room := await answer) is not None:
                    segment.room = room
                    break
        finally:
            await cancel_all(asking)
    return segment.room
