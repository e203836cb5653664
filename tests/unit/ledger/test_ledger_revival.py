"""Ended stripes are paid for again with their last holders, if those agree, and with no other nodes."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from dds.ledger import inventory, rent
from dds.ledger.records import ENDED, SEGMENTS, Holding, recovery_id
from dds.primitives.hashing import sha256
from dds.wire.ledger import Loss as Lost
from dds.wire.ledger import ReportLoss, ReviveSegment, SetRenewing, Unsponsor
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import ALL, RECORD, SLOT, Storage

ONE = sha256(b"one")
TERM, LONG = 2, 40


def stored() -> tuple[Storage, dict[int, int]]:
    """With its holders by index. Nothing renews it."""
    ledger = Storage(params=small_params(reservation_epochs=2, grace_ms=2 * small_params().epoch_ms))
    ledger.open(term=TERM)
    ledger.ok(ledger.anna, SetRenewing(ledger.contract_id(), False))
    return ledger, dict(enumerate(ledger.store()[1]))


def run_out(ledger: Storage) -> None:
    for _ in range(LONG):
        if (found := ledger.state.find(SEGMENTS, ONE)) is None or found.released:
            return
        ledger.pass_until(ledger.epoch + 1)


def revival(ledger: Storage, holders: Mapping[int, int], stripes: int = ALL, root: bytes = sha256(b"root")) -> ReviveSegment:
    identifier = recovery_id(ledger.state.chain.network, ledger.contract_id(), ledger.epoch, ONE, RECORD)
    receipts = [ledger.receipt(index, number, identifier, segment_root=root) for index, number in holders.items()]
    entry = ledger.entry(identifier, receipts, segment_root=root)
    return ReviveSegment(ledger.contract_id(), ledger.epoch, LONG, entry, stripes.to_bytes(8, "little"))


def active(ledger: Storage) -> dict[int, int]:
    return {index: each.node for index, each in enumerate(ledger.segment().assignments) if each.state == Holding.ACTIVE}


@pytest.mark.parametrize("stripes", [ALL, 0b10])
def test_an_ended_segment_gets_its_holders_back_and_only_the_named_stripes_are_paid(stripes: int) -> None:
    ledger, holders = stored()
    run_out(ledger)
    escrow, price = ledger.contract().escrow, ledger.state.chain.lane("ssn").price
    ledger.ok(ledger.anna, revival(ledger, holders, stripes))
    assert active(ledger) == holders and ledger.segment().released == ALL & ~stripes
    assert escrow - ledger.contract().escrow == rent.quote(ledger.params, [3 * SLOT * stripes.bit_count()], price, LONG).total
    assert ledger.send(ledger.anna, revival(ledger, holders, stripes)).code == "segment-exists"
    ledger.pass_until(ledger.epoch + 3)
    assert ledger.node(holders[0]).promised_bytes == SLOT * stripes.bit_count() and ledger.state.find(ENDED, ONE) is None
    ledger.assert_sound()


def test_only_a_last_holder_that_signs_holds_it_again() -> None:
    ledger, holders = stored()
    ledger.ok(ledger.nodes[holders[2]], ReportLoss([Lost(ONE, 2)]))
    run_out(ledger)
    outsider = min(set(ledger.storing) - set(holders.values()))
    for signers in ({0: holders[0]}, {0: holders[0], 1: outsider}, {0: holders[1], 1: holders[0]}):
        assert ledger.send(ledger.anna, revival(ledger, signers)).code == "too-few-holders"
    assert ledger.send(ledger.anna, revival(ledger, holders, root=sha256(b"other"))).code == "bad-receipt"
    ledger.ok(ledger.anna, revival(ledger, holders))
    assert active(ledger) == {0: holders[0], 1: holders[1]}
    ledger.assert_sound()


def test_released_stripes_of_a_living_segment_need_every_holder() -> None:
    ledger, holders = stored()
    ledger.open(ledger.bert, term=LONG)
    ledger.sponsor(ledger.bert, 0b01)
    run_out(ledger)
    assert ledger.segment().released == 0b10
    assert ledger.send(ledger.anna, revival(ledger, {0: holders[0], 1: holders[1]}, 0b10)).code == "holders-missing"
    ledger.ok(ledger.anna, revival(ledger, holders, 0b10))
    ledger.pass_until(ledger.epoch + 2)
    assert not ledger.segment().released and [each.stripes for each in ledger.segment().sponsors] == [0b01, 0b10]
    assert inventory.total_leaves(ledger.state, holders[0]) == rent.leaf_count(ledger.segment().stripes, 0)
    ledger.assert_sound()


@pytest.mark.parametrize("is_removed", [False, True])
def test_the_ledger_remembers_for_a_while_whether_it_was_ended_on_purpose(is_removed: bool) -> None:
    ledger, holders = stored()
    if is_removed:
        ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE]))
    run_out(ledger)
    ledger.pass_until(ledger.epoch + 2 * 12)  # twelve times grace_ms
    assert (found := ledger.state.find(ENDED, ONE)) is not None and found.is_removed == is_removed
    ledger.pass_until(ledger.epoch + 1)
    assert ledger.send(ledger.anna, revival(ledger, holders)).code == "no-such-segment"


def test_a_revival_keeps_the_record_of_how_long_nodes_keep_the_segment() -> None:
    ledger, holders = stored()
    run_out(ledger)
    lapses = ledger.state.find(ENDED, ONE).segment.lapses
    ledger.ok(ledger.anna, revival(ledger, holders))
    assert ledger.segment().lapses == lapses != ()
