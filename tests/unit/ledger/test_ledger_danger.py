"""Silent holders of a segment that is close to its limit get successors at once, and nobody pays or earns for that."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.awaited import awaited
from dds.ledger.danger import is_endangered, replaceable_at_once
from dds.ledger.records import RoomEntry, receipt_contract
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.protocol.neighbours import row_of
from dds.protocol.repair.policy import levels
from dds.wire.ledger import AddReceipts, HandOver, Redraw, RegisterSegments, StripeRun, stripes_hash
from dds.wire.rooms import Room
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import SLOT, Storage

ONE = sha256(b"one")
STRIPES = [StripeRun(1, 2, 4, SLOT)]  # endangered with 2 or 3 of 6 left


class Outage(Storage):
    """The holders of the first `silent` indices have missed one audit."""

    def __init__(self, silent: int) -> None:
        super().__init__(12, params=small_params(down_epochs=24, gone_epochs=720, reservation_epochs=24))
        self.to_epoch(1)
        self.open(term=200)
        (name,) = self.reserve(size=SLOT, width=6)
        self.first = self.reservation(name).chosen
        receipts = [self.signed(index, number, name) for index, number in enumerate(self.first)]
        self.ok(self.anna, RegisterSegments([self.entry(name, receipts, stripes=STRIPES)]))
        self.pass_until(6)
        self.pass_until(8, missing=dict.fromkeys((6, 7), self.first[:silent]))

    def signed(self, index: int, number: int, contract: bytes) -> bytes:
        sizes = {"fragment_bytes": SLOT, "leaf_count": rent.leaf_count(STRIPES, index)}
        return self.receipt(index, number, contract, contract=contract + stripes_hash(STRIPES), **sizes)

    def receipts(self) -> AddReceipts:
        segment = self.segment()
        coming = sorted(awaited(segment).items())
        return AddReceipts(
            ONE, [self.signed(at, each.node, receipt_contract(segment.reservation, each.draw)) for at, each in coming]
        )

    def holders(self) -> tuple[int, ...]:
        return tuple(each.node for each in self.segment().assignments)


@pytest.mark.parametrize(("k", "m"), [(10, 6), (10, 10), (30, 20), (4, 4)])
def test_endangered_is_what_nodes_call_urgent(k: int, m: int) -> None:
    assert [left for left in range(k + m + 1) if is_endangered(k, k + m, left)] == list(range(k, levels(k, m).urgent + 1))


def test_one_absence_endangers_no_geometry() -> None:
    assert not any(is_endangered(k, k + m, k + m - 1) for k in range(1, 31) for m in range(1, 21))


def test_silent_holders_are_replaced_at_once_and_no_money_changes_hands() -> None:
    ledger = Outage(3)
    repairer = ledger.nodes[ledger.first[5]]
    assert ledger.send(repairer, Redraw(ONE, [0])).code == "index-held"
    ledger.ok(repairer, HandOver(ONE, [0, 1, 2]))
    assert ledger.holders() == ledger.first, "they hold it until the successors do"
    ledger.ok(repairer, ledger.receipts())
    assert set(ledger.holders()) & set(ledger.first) == set(ledger.first[3:])
    assert not ledger.named("slash") and not ledger.named("repair-pay")
    assert not any(ledger.node(number).pool_locked for number in ledger.first[:3])
    ledger.assert_sound()


@pytest.mark.parametrize("silent", [2, 5])
def test_they_are_waited_for_if_the_segment_is_safe_or_cannot_be_rebuilt(silent: int) -> None:
    ledger = Outage(silent)
    assert ledger.send(ledger.nodes[ledger.first[5]], HandOver(ONE, [0])).code == "not-the-holder"


def test_silencing_some_holders_does_not_expose_one_that_passes() -> None:
    ledger = Outage(3)
    assert ledger.send(ledger.nodes[ledger.first[0]], HandOver(ONE, [1, 3])).code == "not-the-holder"


def test_a_holder_that_passes_again_before_its_successor_has_the_share_stays() -> None:
    ledger = Outage(3)
    ledger.ok(ledger.bert, HandOver(ONE, [0, 1, 2]))
    late = ledger.receipts()
    ledger.pass_until(11)
    assert ledger.send(ledger.bert, late).code == "not-pending"
    assert ledger.holders() == ledger.first


def test_a_room_waits() -> None:
    segment, missed = Outage(0).segment(), {0: 1, 1: 1, 2: 1, 3: 0, 4: 0, 5: 0}
    assert replaceable_at_once(segment, missed) == {0, 1, 2}
    assert not replaceable_at_once(replace(segment, room=RoomEntry(Room(bytes(32)), 0)), missed)


def test_a_segment_of_which_only_copies_are_left_is_judged_as_copies() -> None:
    segment = replace(Outage(0).segment(), stripes=(*STRIPES, StripeRun(1, 1, 4, 100)), released=1)
    row = row_of(SegmentID(ONE), segment)
    assert row is not None and (row.k, len(row.holders)) == (1, 5)
