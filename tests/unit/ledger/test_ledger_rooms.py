"""A segment becomes a room only if it has no data, and is then audited for no leaves."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from dds.content.anchors import ROOM_BYTES_MAX, find_anchor
from dds.ledger.facts import asked_of, target_at
from dds.ledger.records import SEGMENTS, Holding, Segment, receipt_contract, room_of
from dds.primitives.hashing import sha256
from dds.wire.ledger import (
    AddReceipts,
    ConvertAnchor,
    Loss,
    LossFound,
    Redraw,
    RegisterSegments,
    ReportLoss,
    SegmentEntry,
    TakeUp,
    stripes_hash,
)
from dds.wire.rooms import Room, room_terms
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_moves_storing import blank_root
from tests.support.ledger.ledger_storage import RECORD, ROOT, STRIPES, Storage

ROOM = Room(sha256(b"key"))
ANCHOR = find_anchor(ROOM).segment
BLANK = blank_root(ROOM.key, STRIPES)


def receipt(ledger: Storage, index: int, number: int, contract: bytes, root: bytes, room: Room | None) -> bytes:
    terms = contract + stripes_hash(STRIPES) + room_terms(room)
    return ledger.receipt(index, number, b"", contract=terms, segment_id=ANCHOR, segment_root=root)


def register(ledger: Storage, root: bytes, rooms: Sequence[Room | None]) -> str:
    (reservation,) = ledger.reserve()
    chosen = ledger.reservation(reservation).chosen
    receipts = [receipt(ledger, index, chosen[index], reservation, root, room) for index, room in enumerate(rooms)]
    entry = SegmentEntry(reservation, ANCHOR, root, RECORD, list(STRIPES), receipts)
    return ledger.send(ledger.anna, RegisterSegments([entry])).code


def opened(**params: int) -> Storage:
    ledger = Storage(params=small_params(**params))
    ledger.open()
    return ledger


def entry(ledger: Storage) -> Segment:
    found = ledger.state.find(SEGMENTS, ANCHOR)
    assert found is not None
    return found


def holder(ledger: Storage, index: int = 0) -> int:
    return entry(ledger).assignments[index].node


def asks(ledger: Storage) -> tuple[bool, bool]:
    """Whether the first holder is asked for leaves, and for its room."""
    asked = asked_of(ledger.state, holder(ledger), ledger.epoch)
    assert asked is not None and asked.proofs > 0
    return bool(asked.targets), bool(asked.rooms)


def test_a_room_costs_and_pays_what_its_filler_would() -> None:
    room, filler = opened(), opened()
    assert register(room, BLANK, [ROOM] * 3) == register(filler, ROOT, [None] * 3) == ""
    for ledger in (room, filler):
        ledger.pass_until(5)
        ledger.assert_sound()
    assert room_of(entry(room)) == ROOM and entry(room).sponsors == entry(filler).sponsors
    assert entry(room).assignments == entry(filler).assignments and room.node(holder(room)).promised_bytes > 0
    assert asks(room) == (False, True) and target_at(room.state, holder(room), 7) is None


@pytest.mark.parametrize(
    ("root", "rooms", "code"),
    [
        (ROOT, [ROOM] * 3, "not-a-room"),
        (BLANK, [Room(sha256(b"other"))] * 3, "not-a-room"),
        (BLANK, [ROOM, None, ROOM], "bad-receipt"),
        (BLANK, [None, ROOM, ROOM], "bad-receipt"),
    ],
)
def test_receipts_for_a_room_register_nothing_else(root: bytes, rooms: list[Room | None], code: str) -> None:
    assert register(opened(), root, rooms) == code


def test_a_conversion_changes_the_audits_of_later_epochs_and_nothing_else() -> None:
    ledger = opened()
    register(ledger, ROOT, [None] * 3)
    ledger.pass_until(2)
    before, claim = entry(ledger), ConvertAnchor(ANCHOR, ROOM)
    assert ledger.send(ledger.anna, claim).code == "not-held"
    ledger.ok(ledger.nodes[holder(ledger)], claim)
    assert (entry(ledger).assignments, entry(ledger).segment_root) == (before.assignments, ROOT)
    assert asks(ledger) == (True, False)
    assert ledger.send(ledger.nodes[holder(ledger, 1)], claim).code == "known-already"
    ledger.pass_until(3)
    assert asks(ledger) == (False, True)
    ledger.assert_sound()


def test_false_claims_cost_the_index_and_an_epoch_bounds_their_work() -> None:
    ledger = opened(epoch_ms=1000)
    register(ledger, ROOT, [None] * 3)
    first, second = holder(ledger), holder(ledger, 1)
    ledger.ok(ledger.nodes[first], ConvertAnchor(ANCHOR, Room(ROOM.key, ROOM_BYTES_MAX + 1)))
    assert entry(ledger).room is None and entry(ledger).assignments[0].state == Holding.FREED
    assert [each.node for each in ledger.named("slash")] == [first]
    assert ledger.send(ledger.nodes[second], ConvertAnchor(ANCHOR, ROOM)).code == "too-many-conversions"
    ledger.pass_until(1)
    ledger.ok(ledger.nodes[second], ConvertAnchor(ANCHOR, ROOM))
    ledger.assert_sound()


def test_a_replacement_signs_for_the_room() -> None:
    ledger = opened()
    register(ledger, BLANK, [ROOM] * 3)
    ledger.ok(ledger.nodes[holder(ledger)], ReportLoss([Loss(ANCHOR, 0)]))
    ledger.ok(ledger.anna, Redraw(ANCHOR, [0]))
    contract = receipt_contract(entry(ledger).reservation, entry(ledger).assignments[0].draw)
    for room, code in ((None, "bad-receipt"), (ROOM, "")):
        signed = receipt(ledger, 0, holder(ledger), contract, BLANK, room)
        assert ledger.send(ledger.anna, AddReceipts(ANCHOR, [signed])).code == code


def test_a_holder_that_witnesses_caught_cannot_take_the_empty_room_up_again() -> None:
    ledger = opened()
    register(ledger, BLANK, [ROOM] * 3)
    ledger.pass_until(2)
    caught = holder(ledger)
    for witness in ledger.seated(2):
        ledger.report(witness, 2, [], losses=[LossFound(caught, ANCHOR, 0)])
    assert entry(ledger).assignments[0].state == Holding.FREED
    assert ledger.send(ledger.nodes[caught], TakeUp([Loss(ANCHOR, 0)])).code == "not-its-loss"
    ledger.assert_sound()
