"""Leaving, losing, repairing and coming back, told as stories of one segment's nodes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dds.ledger.awaited import awaited
from dds.ledger.inventory import new_assignments
from dds.ledger.machine import TxResult
from dds.ledger.records import OPERATORS, SEGMENTS, Holding, NodeStatus, Segment, receipt_contract
from dds.ledger.rules.holding import release
from dds.ledger.turns import repairer
from dds.primitives.hashing import sha256
from dds.wire.ledger import (
    AddReceipts,
    CollectPay,
    DrainPool,
    EraseSegments,
    HandOver,
    Loss,
    LossFound,
    Redraw,
    ReportLoss,
    RetireNode,
    SetAsk,
    Settle,
    TakeUp,
    Unbond,
    Unsponsor,
)
from tests.support.ledger.ledger_committee import BOND, EPOCH_MS, POOL, small_params
from tests.support.ledger.ledger_storage import Storage

ONE = sha256(b"one")
TURN = 2


def stored(storers: int = 8, **params) -> Storage:
    """One segment of three indices, put in epoch 1; every node has passed epochs with it."""
    given = {"repair_turn_epochs": TURN, "reservation_epochs": 6, "down_epochs": 5, "gone_epochs": 500} | params
    ledger = Storage(storers, params=replace(small_params(), **given))
    ledger.to_epoch(1)
    ledger.open(term=200)
    ledger.store()
    ledger.pass_until(6)
    return ledger


def holders(ledger: Storage) -> list[int]:
    return [each.node if each.state == Holding.ACTIVE else -1 for each in ledger.segment().assignments]


def money_of(ledger: Storage, number: int) -> int:
    """In its pool."""
    node = ledger.node(number)
    return node.pool_free + node.pool_locked


def bring(ledger: Storage, *indices: int, by=None) -> TxResult:
    """The receipts of those who are awaited there."""
    segment: Segment = ledger.segment()
    receipts = []
    for index in indices:
        each = awaited(segment)[index]
        contract = receipt_contract(segment.reservation, each.draw)
        receipts.append(ledger.receipt(index, each.node, contract))
    return ledger.send(by or ledger.bert, AddReceipts(ONE, receipts))


def away(ledger: Storage, number: int, epochs: int) -> None:
    first = ledger.epoch
    ledger.pass_until(first + epochs, missing={epoch: [number] for epoch in range(first, first + epochs)})


# -- leaving ----------------------------------------------------------------------------------------------------------------


def test_who_hands_over_holds_and_earns_until_the_successor_has_it_and_goes_with_all_its_money():
    ledger = stored()
    one, before = holders(ledger)[0], money_of(ledger, holders(ledger)[0])
    ledger.ok(ledger.operators[one], RetireNode(one))
    ledger.ok(ledger.nodes[one], HandOver(ONE, [0]))
    (index, coming), *_ = awaited(ledger.segment()).items()
    assert index == 0 and coming.node not in holders(ledger)
    assert holders(ledger)[0] == one
    ledger.pass_until(9)
    assert ledger.send(ledger.operators[one], DrainPool(one, before)).code == "insufficient-pool"
    assert bring(ledger, 0).ok
    assert holders(ledger)[0] == coming.node and not ledger.segment().successors
    assert money_of(ledger, one) == before and not ledger.named("slash")
    ledger.pass_until(12)
    ledger.ok(ledger.nodes[one], CollectPay(one))
    ledger.ok(ledger.operators[one], DrainPool(one, before))
    ledger.ok(ledger.operators[one], Unbond(BOND))
    ledger.assert_sound()


def test_a_successor_that_does_not_come_makes_room_for_another_only_when_its_time_is_over():
    ledger = stored()
    one = holders(ledger)[0]
    ledger.ok(ledger.operators[one], HandOver(ONE, [0]))
    first = awaited(ledger.segment())[0]
    assert ledger.send(ledger.operators[one], HandOver(ONE, [0])).code == "successor-awaited"
    ledger.pass_until(first.expires_epoch - 1)
    assert ledger.send(ledger.operators[one], HandOver(ONE, [0])).code == "successor-awaited"
    ledger.pass_until(first.expires_epoch)
    assert bring(ledger, 0).code == "not-pending"
    ledger.ok(ledger.operators[one], HandOver(ONE, [0]))
    assert awaited(ledger.segment())[0].draw == first.draw + 1
    assert ledger.node(first.node).assignments == (1 if awaited(ledger.segment())[0].node == first.node else 0)
    assert holders(ledger)[0] == one
    ledger.assert_sound()


def test_a_holder_that_fails_while_its_successor_is_on_its_way_leaves_it_the_index():
    ledger = stored()
    one = holders(ledger)[0]
    ledger.ok(ledger.nodes[one], HandOver(ONE, [0]))
    coming = awaited(ledger.segment())[0]
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    assert ledger.segment().assignments[0] == coming and not ledger.segment().successors
    assert ledger.send(ledger.bert, Redraw(ONE, [0])).code == "index-held", "no second draw while one is awaited"
    assert bring(ledger, 0).ok
    assert holders(ledger)[0] == coming.node
    ledger.assert_sound()


def test_who_hands_over_what_it_lost_and_falls_silent_pays_like_one_that_was_replaced():
    ledger = stored(reservation_epochs=20)
    one = holders(ledger)[0]
    collateral = ledger.segment().assignments[0].collateral
    ledger.ok(ledger.nodes[one], HandOver(ONE, [0]))
    away(ledger, one, 8)
    assert bring(ledger, 0).ok
    (slash,) = ledger.named("slash")
    assert (slash.node, slash.amount) == (one, collateral // 4)
    ledger.assert_sound()


def test_no_successor_is_of_the_operator_that_leaves_and_nobody_has_a_segment_twice():
    ledger = stored(storers=5)
    first, second, third = holders(ledger)
    ledger.ok(ledger.nodes[first], HandOver(ONE, [0]))
    ledger.ok(ledger.nodes[second], HandOver(ONE, [1]))
    drawn = {each.node for each in awaited(ledger.segment()).values()}
    assert len(drawn) == 2 and drawn.isdisjoint({first, second, third})
    assert ledger.send(ledger.nodes[third], HandOver(ONE, [2])).code == "not-enough-nodes"
    ledger.assert_sound()


def test_a_sponsor_has_a_holder_replaced_that_missed_its_last_audit_and_never_one_that_passed_it():
    ledger = stored(down_epochs=100)
    one = holders(ledger)[0]
    before = money_of(ledger, one)
    assert ledger.send(ledger.anna, HandOver(ONE, [0])).code == "holder-proves"
    away(ledger, one, 3)
    assert ledger.send(ledger.bert, HandOver(ONE, [0])).code == "not-the-holder"
    ledger.ok(ledger.anna, HandOver(ONE, [0]))
    ledger.pass_until(ledger.epoch + 3)
    assert bring(ledger, 0).code == "not-pending", "the holder passes again, and stays"
    away(ledger, one, 3)
    ledger.ok(ledger.anna, HandOver(ONE, [0]))
    assert bring(ledger, 0).ok
    assert holders(ledger)[0] != one and money_of(ledger, one) == before
    ledger.assert_sound()


# -- repairing --------------------------------------------------------------------------------------------------------------


def lost(ledger: Storage) -> tuple[int, int]:
    """Index 0 is lost by its holder's own word, and drawn anew; the loser and what was taken."""
    one = holders(ledger)[0]
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    return one, ledger.named("slash")[-1].amount


def turn_at(ledger: Storage) -> int:
    found = repairer(ONE, ledger.segment(), ledger.epoch, ledger.params, ledger.node)
    return next(number for number, key in enumerate(ledger.nodes) if key.public == found)


def test_the_holder_whose_turn_it_is_is_paid_for_the_repair_out_of_what_the_loser_forfeited():
    ledger = stored()
    loser, taken = lost(ledger)
    mender = turn_at(ledger)
    assert mender in holders(ledger) and mender != loser
    burned, reserve = ledger.state.chain.burned, ledger.state.chain.repair_reserve
    assert bring(ledger, 0, by=ledger.nodes[mender]).ok
    (paid,) = ledger.named("repair-pay")
    assert (paid.node, paid.delta) == (mender, taken * 300_000 // 10**6)
    assert ledger.state.chain.burned - burned == taken - paid.delta
    assert ledger.state.chain.repair_reserve == reserve and not ledger.segment().lost
    ledger.assert_sound()


def test_whoever_else_repairs_is_welcome_and_gets_nothing():
    ledger = stored()
    _, taken = lost(ledger)
    other = next(number for number in holders(ledger) if number not in (-1, turn_at(ledger)))
    reserve = ledger.state.chain.repair_reserve
    assert bring(ledger, 0, by=ledger.nodes[other]).ok
    assert not ledger.named("repair-pay")
    assert ledger.state.chain.repair_reserve - reserve == taken * 300_000 // 10**6
    ledger.assert_sound()


def test_who_does_not_use_its_turn_leaves_it_to_the_next():
    ledger = stored()
    lost(ledger)
    seen = []
    while awaited(ledger.segment())[0].expires_epoch > ledger.epoch + 1:
        seen.append(turn_at(ledger))
        ledger.pass_until(ledger.epoch + 1)
    assert seen[:4] == [seen[0]] * TURN + [seen[TURN]] * TURN and len(set(seen)) == 2


def test_who_lost_something_or_hands_it_over_has_no_turn():
    ledger = stored()
    _, second, third = holders(ledger)
    lost(ledger)
    ledger.ok(ledger.nodes[second], HandOver(ONE, [1]))
    seen = set()
    while awaited(ledger.segment())[0].expires_epoch > ledger.epoch + 1:
        seen.add(turn_at(ledger))
        ledger.pass_until(ledger.epoch + 1)
    assert seen == {third}


def test_while_others_can_take_it_the_loser_is_not_drawn():
    ledger = stored(storers=5, reservation_epochs=1)
    loser, _ = lost(ledger)
    for _ in range(2):  # the two others
        assert awaited(ledger.segment())[0].node != loser
        ledger.pass_until(ledger.epoch + 1)
        ledger.ok(ledger.bert, Redraw(ONE, [0]))


# -- coming back ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("days", [1, 7])
def test_a_node_that_was_replaced_in_its_absence_has_its_place_and_money_again_if_nobody_took_it(days):
    ledger = stored(down_epochs=24, reservation_epochs=24 * 8, offline_epochs=24 * 8)  # idle nodes send no heartbeats here
    one = holders(ledger)[0]
    before = money_of(ledger, one)
    away(ledger, one, 24 * days + 4)
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    coming = awaited(ledger.segment())[0].node
    assert money_of(ledger, one) < before
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    assert holders(ledger)[0] == one and ledger.node(coming).assignments == 0
    assert money_of(ledger, one) < before, "it has shown nothing yet"
    assert ledger.send(ledger.bert, Redraw(ONE, [0])).code == "index-held", "it is given the time to show it"
    ledger.pass_until(ledger.epoch + 5)
    assert money_of(ledger, one) == before and not ledger.segment().lost
    ledger.assert_sound()


def test_who_comes_back_without_the_bytes_gets_nothing_back_and_can_be_replaced_again():
    ledger = stored()
    one = holders(ledger)[0]
    away(ledger, one, 8)
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    poor = money_of(ledger, one)
    away(ledger, one, 5)
    assert money_of(ledger, one) == poor
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    assert money_of(ledger, one) < poor
    (left,) = ledger.segment().lost
    assert left.withheld == sum(event.amount for event in ledger.named("slash")), "both times"
    ledger.assert_sound()


def test_who_evades_the_question_for_what_it_has_again_is_asked_once_more_before_its_money_comes_back():
    ledger = stored()
    one = holders(ledger)[0]
    before = money_of(ledger, one)
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    asked = ledger.epoch + 1
    ledger.pass_until(asked)
    assert new_assignments(ledger.state, one) == ((ONE, 0),)
    ledger.pass_until(asked + 2, missing={asked: [one]})
    assert new_assignments(ledger.state, one) == ((ONE, 0),)
    ledger.pass_until(asked + 4)
    assert money_of(ledger, one) < before, "it passed an epoch in which nobody asked for it"
    ledger.pass_until(asked + 5)
    assert money_of(ledger, one) == before and not ledger.segment().lost
    ledger.assert_sound()


def test_an_epoch_that_too_few_witnesses_saw_shows_nothing_and_costs_nothing():
    ledger = stored()
    one = holders(ledger)[0]
    before = money_of(ledger, one)
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    asked = ledger.epoch + 1
    ledger.pass_until(asked)
    ledger.to_epoch(asked + 1)
    ledger.pass_until(asked + 3)
    assert money_of(ledger, one) < before, "it passed an epoch in which nobody asked for it"
    assert new_assignments(ledger.state, one) == ((ONE, 0),)
    ledger.pass_until(asked + 6)
    assert money_of(ledger, one) == before
    ledger.assert_sound()


def test_of_more_than_an_epoch_can_ask_for_each_is_asked_in_its_turn(monkeypatch):
    monkeypatch.setattr("dds.ledger.inventory.NEW_MAX", 1)
    ledger = stored(storers=3)
    ledger.store(b"two")
    ledger.pass_until(10)
    one, names = holders(ledger)[0], sorted([ONE, sha256(b"two")])
    before = money_of(ledger, one)
    segments = {name: ledger.state.find(SEGMENTS, name) for name in names}
    losses = [Loss(name, [each.node for each in segments[name].assignments].index(one)) for name in names]
    ledger.ok(ledger.nodes[one], ReportLoss(losses))
    ledger.ok(ledger.nodes[one], TakeUp(losses))
    seen = []
    while money_of(ledger, one) < before and ledger.epoch < 30:
        ledger.pass_until(ledger.epoch + 1)
        seen += new_assignments(ledger.state, one)
    assert sorted(seen) == [(loss.segment_id, loss.index) for loss in losses]
    assert money_of(ledger, one) == before
    ledger.assert_sound()


def test_what_is_back_and_not_needed_any_more_is_given_back_at_once():
    ledger = stored()
    one = holders(ledger)[0]
    before = money_of(ledger, one)
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    assert money_of(ledger, one) < before
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE]))
    ledger.ok(ledger.anna, EraseSegments([ONE], 0))
    ledger.pass_until(ledger.epoch + 1)
    assert ledger.state.find(SEGMENTS, ONE) is None and money_of(ledger, one) == before
    ledger.assert_sound()


def test_who_comes_back_needs_room_and_an_operator_that_is_not_jailed():
    ledger = stored()
    one = holders(ledger)[0]
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.nodes[one], SetAsk(one, 1000, 1000, 10_000))
    assert ledger.send(ledger.nodes[one], TakeUp([Loss(ONE, 0)])).code == "no-room"
    ledger.ok(ledger.nodes[one], SetAsk(one, 1000, 1 << 40, 10_000))
    ledger.state.put(OPERATORS, ledger.operators[one].public, replace(ledger.operator(one), jailed_until=50))
    ledger.state.keep()
    assert ledger.send(ledger.nodes[one], TakeUp([Loss(ONE, 0)])).code == "operator-jailed"
    ledger.pass_until(50)
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))


def test_in_a_network_without_anybody_else_the_loser_is_drawn_when_it_passes_its_audits():
    ledger = stored(storers=3)
    one = holders(ledger)[0]
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    assert awaited(ledger.segment())[0].node == one
    assert bring(ledger, 0, by=ledger.nodes[turn_at(ledger)]).ok
    assert holders(ledger)[0] == one and not ledger.segment().lost and len(ledger.named("repair-pay")) == 1
    away(ledger, one, 8)
    assert ledger.send(ledger.bert, Redraw(ONE, [0])).code == "not-enough-nodes"
    assert holders(ledger)[0] == one, "it may still come back"
    ledger.assert_sound()


def test_of_several_losers_who_is_silent_is_not_drawn():
    ledger = stored(storers=3, reservation_epochs=1)
    one, two, _ = holders(ledger)
    away(ledger, two, 4)
    ledger.ok(ledger.nodes[one], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.nodes[two], ReportLoss([Loss(ONE, 1)]))
    for _ in range(8):
        ledger.ok(ledger.bert, Redraw(ONE, [0]))
        assert awaited(ledger.segment())[0].node == one
        away(ledger, two, 1)


def test_who_answered_falsely_has_nothing_again():
    ledger = stored()
    one = holders(ledger)[0]
    release(ledger.state, ONE, 0, reason="invalid-answer", slash_ppm=10**6)
    ledger.state.keep()
    ledger.commit()
    assert ledger.send(ledger.nodes[one], TakeUp([Loss(ONE, 0)])).code == "not-its-loss"
    (left,) = ledger.segment().lost
    assert left.withheld == left.repair > 0, "the rest is burned already"
    ledger.assert_sound()


def test_a_node_that_comes_back_after_another_took_its_place_is_told_so_and_may_be_drawn_anew():
    ledger = stored()
    one = holders(ledger)[0]
    away(ledger, one, 8)
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    assert bring(ledger, 0).ok
    refused = ledger.send(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    assert refused.code == "not-its-loss" and ledger.node(one).status == NodeStatus.ACTIVE
    assert ledger.node(one).assignments == 0


def test_what_witnesses_found_lost_can_be_restored_by_its_holder_for_the_reporters_part():
    ledger = stored()
    one = holders(ledger)[0]
    before, collateral = money_of(ledger, one), ledger.segment().assignments[0].collateral
    epoch = ledger.epoch
    for witness in ledger.seated(epoch):
        ledger.report(witness, epoch, list(ledger.storing), losses=[LossFound(one, ONE, 0)])
    assert holders(ledger)[0] == -1
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    ledger.to_epoch(epoch + 1)
    ledger.pass_until(epoch + 6)
    reporters = sum(event.delta for event in ledger.named("slash-share"))
    assert 0 < reporters <= collateral // 10 and money_of(ledger, one) == before - reporters
    ledger.assert_sound()


def test_what_is_withheld_goes_on_when_nobody_pays_for_the_segment_any_more():
    ledger = stored(grace_ms=EPOCH_MS)  # a notice of two epochs
    _, taken = lost(ledger)
    reserve = ledger.state.chain.repair_reserve
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE]))
    ledger.pass_until(ledger.epoch + 4)
    assert ledger.state.chain.repair_reserve - reserve >= taken * 300_000 // 10**6
    ledger.assert_sound()


def test_a_caught_node_comes_back_by_its_ask_and_then_takes_up_what_nobody_has():
    ledger = stored(down_epochs=5, gone_epochs=10)
    one = holders(ledger)[0]
    away(ledger, one, 14)
    assert ledger.node(one).status == NodeStatus.FAULTED
    ledger.ok(ledger.bert, Settle([ONE]))
    assert ledger.send(ledger.nodes[one], TakeUp([Loss(ONE, 0)])).code == "node-not-active"
    node = ledger.node(one)
    ledger.ok(ledger.nodes[one], SetAsk(one, node.ask_price, node.capacity_bytes, node.term_epochs_max))
    ledger.ok(ledger.nodes[one], TakeUp([Loss(ONE, 0)]))
    ledger.pass_until(ledger.epoch + 5)
    assert money_of(ledger, one) == POOL
    ledger.assert_sound()


@pytest.mark.parametrize(("missed", "code"), [(23, "index-held"), (24, "")])
def test_a_holder_can_be_replaced_after_exactly_down_epochs_misses(missed, code):
    ledger = stored(down_epochs=24)
    one = holders(ledger)[0]
    away(ledger, one, missed + 1)  # the last of them is not closed
    assert ledger.standing(one).missed_in_row == missed
    assert ledger.send(ledger.bert, Redraw(ONE, [0])).code == code
