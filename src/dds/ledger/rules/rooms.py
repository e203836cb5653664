"""Which segments are rooms, whose holders keep a head or a log instead of fragments.

A room's fragments are never audited, so no segment with data may become one. The ledger verifies that itself: a new room has a
blank root, and for any other segment it derives the filler. Rent, renewal, repair and handover treat rooms like other segments.
Source: docs/spec/rooms.md.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.content.anchors import ROOM_BYTES_MAX, anchor_bytes, is_anchor_of
from dds.ledger.faults import Refused, require
from dds.ledger.records import CONVERTED, Holding, RoomEntry, Segment, Traffic
from dds.ledger.rules.holding import release, touch_living
from dds.ledger.rules.rates import keep
from dds.ledger.state import State
from dds.wire.ledger import ConvertAnchor, Tx
from dds.wire.receipts import Receipt
from dds.wire.rooms import Room, is_blank, room_named
from dds.wire.segment import StripeShape

CONVERTED_BYTES_PER_MS: Final = 2500  # of an epoch: deriving that much filler takes 1% of its time


def with_room(state: State, segment_id: bytes, segment: Segment, receipt: Receipt, *, is_held: bool = False) -> Segment:
    """Mark a new segment as a room if its first receipt says so. `is_held`: after a rollback it may be a converted anchor."""
    room = room_named(receipt.contract)
    if room is None:
        return segment
    shapes = [StripeShape(run.k, run.m, run.slot_bytes, 0) for run in segment.stripes for _ in range(run.count)]
    is_empty = is_blank(room.key, shapes, segment.segment_root) or (is_held and is_anchor_of(room, segment_id))
    require(is_empty, "not-a-room", "the receipts are for a room, but the segment's root is not blank")
    return replace(segment, room=RoomEntry(room, state.epoch))


def convert_anchor(state: State, tx: Tx, body: ConvertAnchor) -> None:
    """Sent by a holder. A false claim costs the holder its index; merely refusing it would cost nothing."""
    segment, number = touch_living(state, body.segment_id), state.node_number(tx.sender)
    require(segment.room is None, "known-already", "the segment is a room already")
    held = (at for at, each in enumerate(segment.assignments) if each.node == number and each.state == Holding.ACTIVE)
    if (index := next(held, None)) is None:
        raise Refused("not-held", "only a holder of the segment can convert it")
    _count(state, body.room)
    if is_anchor_of(body.room, body.segment_id):
        keep(state, body.segment_id, replace(segment, room=RoomEntry(body.room, state.epoch), tiering=None))
        state.emit("anchor-converted", node=number, segment=body.segment_id, detail=f"it is the room of a {body.room.kind}")
    else:
        reason = "the node falsely called the segment an anchor"
        release(state, body.segment_id, index, reason=reason, slash_ppm=state.params.loss_slash_ppm)


def _count(state: State, room: Room) -> None:
    before = state.find(CONVERTED)
    used = before.bytes if before is not None and before.epoch == state.epoch else 0
    has_time = used < state.params.epoch_ms * CONVERTED_BYTES_PER_MS
    require(has_time, "too-many-conversions", "this epoch has had its share of conversions; try again in the next")
    state.put(CONVERTED, b"", Traffic(state.epoch, used + anchor_bytes(min(room.log_bytes, ROOM_BYTES_MAX))))
