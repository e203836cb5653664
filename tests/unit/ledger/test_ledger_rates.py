"""Rent by rate: what nodes earn and publishers pay, and what becomes of content as years go by."""

from __future__ import annotations

import pytest

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import ACCOUNTS, ENDOWMENTS, SEGMENTS, Course, NodeStatus
from dds.ledger.rules.rates import rent_of
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN
from dds.wire.ledger import (
    CancelContract,
    CollectPay,
    Endow,
    ExtendSegments,
    Redraw,
    SetContract,
    SetRenewing,
    TopUp,
    Unsponsor,
    WithdrawEscrow,
)
from tests.support.ledger.ledger_committee import EPOCH_MS
from tests.support.ledger.ledger_storage import DEPOSIT, PRICE, SLOT, TERM
from tests.support.ledger.rated_ledger import EACH, collect, holders, is_stored, set_price, stored

WEEK_MS = 7 * 24 * 3_600_000


# -- earning ----------------------------------------------------------------------------------------------------------------


def test_a_node_earns_its_rate_for_every_epoch_that_it_passed_and_the_rest_repairs():
    ledger = stored()
    one, other, _ = holders(ledger)
    before = ledger.state.chain.repair_reserve
    ledger.pass_until(8, missing={4: [other], 5: [other]})
    epochs = rent_of(ledger.state).clock - ledger.segment().sponsors[0].start_epoch
    assert collect(ledger, one) == int(EACH * epochs)
    assert collect(ledger, other) == int(EACH * (epochs - 2))
    assert ledger.state.chain.repair_reserve - before == int(EACH * 2)
    ledger.assert_sound()


def test_how_often_a_node_collects_makes_no_difference():
    seldom, often = stored(), stored()
    number = holders(seldom)[0]
    seldom.pass_until(9)
    total = 0
    for epoch in range(4, 10):
        often.pass_until(epoch)
        total += collect(often, number)
    assert total == collect(seldom, number) > 0
    assert often.send(often.nodes[number], CollectPay(number)).code == "nothing-to-pay"
    assert often.send(often.anna, CollectPay(number)).code == "not-the-operator"


def test_nothing_is_written_about_a_segment_in_epochs_in_which_nothing_happens_to_it():
    ledger = stored()
    ledger.pass_until(4)
    before = ledger.base[SEGMENTS.key(sha256(b"one"))]
    ledger.pass_until(9)
    assert ledger.base[SEGMENTS.key(sha256(b"one"))] == before


# -- renewing ---------------------------------------------------------------------------------------------------------------


def test_what_is_paid_for_is_kept_by_itself_at_the_price_of_the_day():
    ledger = stored()
    ledger.pass_until(60)
    renewals = ledger.named("renewed")
    assert is_stored(ledger) and len(renewals) == 5, "terms of ten epochs and a little more"
    ledger.assert_sound()


def test_a_contract_that_runs_dry_warns_lapses_and_is_brought_back_in_its_grace():
    ledger = stored(repair_reserve_ppm=400_000)
    ledger.ok(ledger.anna, WithdrawEscrow(ledger.contract_id(), ledger.contract().escrow))
    ledger.pass_until(13)
    (warning,) = ledger.named("grace")
    assert "kept for 4 epochs" in warning.detail
    assert ledger.segment().sponsors[0].course == Course.GRACE
    ledger.ok(ledger.anna, TopUp(ledger.contract_id(), DEPOSIT))
    ledger.pass_until(19)
    assert ledger.segment().sponsors[0].course == Course.PAID, "the last moment of the grace: it can pay again"
    assert ledger.segment().sponsors[0].reserve > 0, "and pays for the gap"
    ledger.assert_sound()


def test_without_money_it_ends_after_its_grace_and_its_holders_were_paid_to_the_end():
    ledger = stored(repair_reserve_ppm=400_000)
    one = holders(ledger)[0]
    ledger.ok(ledger.anna, WithdrawEscrow(ledger.contract_id(), ledger.contract().escrow))
    ledger.pass_until(20)
    assert not is_stored(ledger)
    assert collect(ledger, one) == int(EACH * (TERM + 4))
    ledger.assert_sound()


def test_who_does_not_want_it_renewed_or_at_no_such_price_is_heard():
    ledger = stored()
    ledger.ok(ledger.anna, SetRenewing(ledger.contract_id(), renews=False))
    ledger.pass_until(20)
    assert not is_stored(ledger) and not ledger.named("renewed")
    ledger = stored()
    ledger.ok(ledger.anna, SetContract(ledger.contract_id(), TERM, 1))
    ledger.pass_until(20)
    assert not is_stored(ledger) and not ledger.named("renewed")


def test_what_its_publisher_removes_ends_after_the_notice_and_the_rest_comes_back_by_itself():
    ledger = stored(grace_ms=EPOCH_MS)  # a notice of two epochs
    ledger.pass_until(4)
    before = ledger.contract().escrow
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [sha256(b"one")]))
    ledger.pass_until(6)
    assert is_stored(ledger)
    ledger.pass_until(8)
    assert not is_stored(ledger)
    assert ledger.contract().escrow > before
    ledger.assert_sound()


def test_new_time_has_the_price_of_today_and_old_time_stays_as_it_was_paid():
    ledger = stored()
    ledger.pass_until(3)
    set_price(ledger, 2 * PRICE)
    events = ledger.ok(ledger.anna, ExtendSegments(ledger.contract_id(), [sha256(b"one")], 1))
    (paid,) = [event.amount for event in events if event.name == "rent"]
    epoch = rent.rent(6 * SLOT, 2 * PRICE, 1)
    assert epoch <= paid <= epoch + 12, "the mean price is a whole number: up to a unit an epoch more"


# -- time in which nobody watched -------------------------------------------------------------------------------------------


def test_a_month_in_which_the_ledger_stood_still_costs_nobody_anything():
    ledger = stored()
    ledger.pass_until(5)
    one, clock = holders(ledger)[0], rent_of(ledger.state).clock
    ledger.to_epoch(5 + 720, stepping=False)
    assert rent_of(ledger.state).clock <= clock + 1
    assert is_stored(ledger) and not ledger.named("renewed") and not ledger.named("slash")
    ledger.pass_until(728)
    assert is_stored(ledger) and ledger.node(one).status == NodeStatus.ACTIVE
    ledger.assert_sound()


@pytest.mark.parametrize("away", [24, 7 * 24])
def test_a_home_node_that_was_away_for_a_day_or_a_week_loses_the_pay_of_that_time_only(away):
    ledger = stored(down_epochs=24, gone_epochs=720)
    one = holders(ledger)[0]
    locked = ledger.node(one).pool_locked + ledger.node(one).pool_free
    ledger.pass_until(4 + away, missing={epoch: [one] for epoch in range(3, 4 + away)})
    ledger.pass_until(8 + away)
    node = ledger.node(one)
    assert (node.status, node.pool_locked + node.pool_free) == (NodeStatus.ACTIVE, locked)
    assert holders(ledger)[0] == one and collect(ledger, one) > 0


def test_a_node_that_is_away_for_long_can_be_replaced_and_pays_for_that():
    ledger = stored(down_epochs=5, gone_epochs=720)
    one = holders(ledger)[0]
    collateral = ledger.segment().assignments[0].collateral
    ledger.pass_until(6, missing={epoch: [one] for epoch in range(2, 6)})
    assert ledger.send(ledger.bert, Redraw(sha256(b"one"), [0])).code == "index-held"
    ledger.pass_until(12, missing={epoch: [one] for epoch in range(2, 12)})
    ledger.ok(ledger.bert, Redraw(sha256(b"one"), [0]))
    assert holders(ledger)[0] != one
    (slash,) = ledger.named("slash")
    assert (slash.node, slash.amount) == (one, collateral // 4)


def test_a_node_that_is_gone_for_a_month_loses_more_than_one_that_says_so():
    ledger = stored(down_epochs=5, gone_epochs=30)
    one = holders(ledger)[0]
    ledger.pass_until(36, missing={epoch: [one] for epoch in range(2, 36)})
    assert ledger.node(one).status == NodeStatus.FAULTED
    assert ledger.node(one).fault_ppm == ledger.params.loss_slash_ppm > ledger.params.self_reported_slash_ppm


# -- endowments -------------------------------------------------------------------------------------------------------------


def test_an_endowed_post_is_there_after_twenty_years_and_a_price_shock():
    ledger = stored(epoch_ms=WEEK_MS)
    ledger.ok(ledger.bert, Endow(ledger.contract_id(), 10 * TOKEN))
    ledger.ok(ledger.anna, CancelContract(ledger.contract_id()))  # its publisher is gone, and takes what is its own
    for epoch in range(50, 20 * 52, 50):
        ledger.pass_until(epoch)
        if epoch == 500:
            set_price(ledger, 50 * PRICE)
    assert is_stored(ledger)
    pool = ledger.state.find(ENDOWMENTS, ledger.contract_id())
    assert 0 < pool.spent < 10 * TOKEN
    ledger.assert_sound()


def test_a_gift_is_not_its_publishers_when_the_content_is_removed():
    ledger = stored()
    ledger.ok(ledger.anna, WithdrawEscrow(ledger.contract_id(), ledger.contract().escrow))
    ledger.ok(ledger.bert, Endow(ledger.contract_id(), TOKEN))
    ledger.pass_until(14)
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [sha256(b"one")]))
    ledger.pass_until(17)
    pool = ledger.state.find(ENDOWMENTS, ledger.contract_id())
    assert pool.pool + pool.spent == TOKEN and ledger.contract().escrow < PRICE * 10
    ledger.assert_sound()


def test_the_defaults_are_told_in_hours():
    assert (Params().gone_epochs, Params().down_epochs) == (720, 24)


# -- traffic ----------------------------------------------------------------------------------------------------------------


def test_blogging_is_free_and_a_flood_costs_more_with_every_transaction():
    ledger = stored(traffic_free_bytes=10_000, traffic_price=10**6)
    costs = []
    for _ in range(200):
        events = ledger.ok(ledger.bert, TopUp(ledger.contract_id(), 1))
        costs.append(-sum(event.delta for event in events if event.name == "traffic"))
    first = next(at for at, cost in enumerate(costs) if cost)
    assert first > 20 and costs[first:] == sorted(costs[first:]) and costs[-1] > 10 * costs[first]
    ledger.to_epoch(2)
    ledger.ok(ledger.bert, TopUp(ledger.contract_id(), 1))
    assert ledger.named("traffic")[-1].epoch == 1, "the next epoch has room again"
    ledger.assert_sound()


def test_a_witness_is_heard_in_a_crowd_and_who_cannot_pay_uses_no_nonce():
    ledger = stored(traffic_free_bytes=10_000, traffic_price=10**18)
    while ledger.send(ledger.anna, TopUp(ledger.contract_id(), 1)).ok:
        pass
    before = ledger.state.find(ACCOUNTS, ledger.anna.public)
    assert ledger.send(ledger.anna, TopUp(ledger.contract_id(), 1)).code == "crowded"
    assert ledger.state.find(ACCOUNTS, ledger.anna.public) == before
    ledger.report_all(1, list(ledger.storing))
