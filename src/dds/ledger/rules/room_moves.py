"""Holders widen a room without its owner. It is a leased move as in tiering.py, and nobody pays for it.

Each sponsor keeps its end. If its prepaid rent does not cover the wider room until then, its price falls instead.
Source: docs/spec/rooms.md, "Widening".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import Refused, require
from dds.ledger.params import RATE_DIVISOR
from dds.ledger.records import CONTRACTS, ENDOWMENTS, SEGMENTS, Holding, Segment, SponsorEntry, Tiering, room_of
from dds.ledger.rules import tiering
from dds.ledger.rules.funding import find_contract
from dds.ledger.rules.holding import release_holders, touch_living
from dds.ledger.rules.room_widening import Payers, blank_record, census_of, is_movable, is_widening, next_step, sibling_ids
from dds.ledger.state import State
from dds.ledger.tiering import open_lease, total_bytes
from dds.placement.explain import Drawing
from dds.primitives.hashing import sha256
from dds.wire.ledger import Encoding, FinishMove, Tx, WidenRoom, stripe_runs

UNSIGNED: Final = bytes(64)  # the ledger derives a room's record, so the mover may sign it
STAYS: Final = "room-stays"


def widen_room(state: State, tx: Tx, body: WidenRoom) -> None:
    widening_begun(state, tx, body)


def widening_begun(state: State, tx: Tx, body: WidenRoom, *, explained: bool = False) -> tuple[bytes, Drawing]:
    """Like `widen_room`, but returns the lease's id and the selection, for explanations."""
    segment, number = _movable(state, body.segment_id), state.node_number(tx.sender)
    is_holder = any(each.node == number and each.state == Holding.ACTIVE for each in segment.assignments)
    require(is_holder, "not-held", "only a holder of the room can widen it")
    require(open_lease(segment, state.epoch) is None, "move-leased", "another move of the segment is under way")
    last = segment.tiering and segment.tiering.lease
    require(not last or last.mover != tx.sender, "not-its-turn", "it is another holder's turn to move the segment")
    names = [each.contract for each in segment.sponsors]
    contracts = [find_contract(state, each) for each in names]
    siblings = [state.find(CONTRACTS, each) for each in sibling_ids(contracts[0])]
    census = census_of(((node, standing) for node, _, standing in state.members()), state.params, state.epoch)
    step = next_step(segment, census, Payers(contracts, [state.find(ENDOWMENTS, each) for each in names], siblings))
    if step is None or segment.room is None:
        raise Refused(STAYS, "the room's geometry fits the network, or its owner has chosen it")
    record = blank_record(body.segment_id, segment.room.room, step.class_name, step.geometry)
    present = Encoding(contracts[0].class_name, segment.segment_root, segment.encoding_hash, list(segment.stripes), UNSIGNED)
    other = Encoding(step.class_name, record.root(), sha256(record.encode()), stripe_runs(record.stripes), UNSIGNED)
    move = Tiering(names[0], 0, present, other)
    return tiering.grant_lease(state, tx, body.segment_id, segment, move, "to widen a room", explained=explained)


def finish_move(state: State, tx: Tx, body: FinishMove) -> None:
    found = state.find(SEGMENTS, body.segment_id)
    if found is None or found.tiering is None or not is_widening(found):
        tiering.finish_move(state, tx, body)
        return
    old, move = _movable(state, body.segment_id), found.tiering
    lease = tiering.completed_lease(state, tx, body, old)
    emptied = release_holders(state, body.segment_id, old, "the room was widened")
    sponsors = tuple(_repriced(emptied, each, total_bytes(move.other.stripes)) for each in emptied.sponsors)
    tiering.switch_encoding(state, body, replace(emptied, sponsors=sponsors), move, lease)
    new = state.get(SEGMENTS, body.segment_id, "no-such-segment", "segment")
    require(room_of(new) == room_of(old), "bad-receipt", "the receipts are not for this room")
    detail = f"a room, widened to survive {new.loss_tolerance} losses"
    state.emit("segment-moved", contract=move.contract, segment=body.segment_id, detail=detail)


def _movable(state: State, segment_id: bytes) -> Segment:
    segment = touch_living(state, segment_id)
    require(is_movable(segment, state.epoch), STAYS, "the segment is no room, has just moved, or is about to end")
    return segment


def _repriced(emptied: Segment, entry: SponsorEntry, stored_bytes: int) -> SponsorEntry:
    funds, epochs = entry.prepaid - bool(entry.part), entry.end_epoch - emptied.charged - 1
    return replace(entry, price=min(entry.price, funds * RATE_DIVISOR // (stored_bytes * epochs)))
