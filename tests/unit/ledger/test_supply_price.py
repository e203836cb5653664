"""The price follows all nodes' supply, and a node that asks more is still selected where a segment needs it."""

from __future__ import annotations

import pytest

from dds.ledger.records import Course
from dds.ledger.rules.market import ceiling
from dds.primitives.hashing import sha256
from dds.primitives.units import GIB, MIB
from dds.wire.ledger import DrainPool, Loss, Redraw, ReportLoss, Reserve, SetRenewing
from tests.support.ledger.ledger_storage import PRICE, SLOT
from tests.support.ledger.rated_ledger import collect
from tests.support.ledger.unequal_market import UnequalMarket

SMALL = 5  # the last node's number


def test_a_small_disk_that_fills_does_not_set_the_price() -> None:
    market = UnequalMarket([400 * GIB] * 4 + [10 * GIB])
    for number in market.storing:
        market.hold(number, 9 * GIB)
    assert market.settled() == PRICE


@pytest.mark.parametrize("percent", [20, 50, 100])
def test_the_price_rises_as_the_whole_network_fills_and_falls_as_it_empties(percent: int) -> None:
    market = UnequalMarket([100 * GIB] * 7)
    for number in market.storing:
        market.hold(number, percent * GIB)
    assert market.settled() == PRICE + PRICE * percent // 100
    for number in market.storing:
        market.hold(number, 0)
    assert market.settled() == PRICE


@pytest.mark.parametrize("nodes", [3, 4, 16])
@pytest.mark.parametrize("ask", [1, 3 * PRICE])
def test_no_single_node_of_equals_raises_the_price_and_none_of_four_lowers_it(nodes: int, ask: int) -> None:
    market = UnequalMarket([100 * GIB] * nodes)
    for number in market.storing:
        market.hold(number, 100 * GIB)
    market.ask(1, ask)
    assert market.settled() == 2 * PRICE


def test_cheap_space_lowers_the_price_only_as_far_as_collateral_backs_it() -> None:
    market = UnequalMarket([100 * GIB] * 7 + [1000 * GIB] * 2)
    for number in range(1, 8):
        market.hold(number, 80 * GIB)
    for number in (8, 9):
        market.ask(number, 1)
    assert market.settled() == PRICE, "the floor: what the others would ask when empty"
    for number in (8, 9):
        market.ok(market.operators[number], DrainPool(number, market.node(number).pool_free - 10**6))
    assert market.settled() == PRICE + PRICE * 80 // 100


def test_the_ceiling_holds_back_nodes_that_all_ask_a_hundred_times_more_and_a_pause_changes_nothing() -> None:
    stepped, paused = UnequalMarket([GIB] * 4), UnequalMarket([GIB] * 4)
    for market in (stepped, paused):
        market.all_ask(100 * PRICE)
    assert stepped.settled() == 3 * (PRICE + PRICE // 50)
    stepped.to_epoch(9)
    paused.to_epoch(9, stepping=False)
    assert paused.state.chain.lanes == stepped.state.chain.lanes


def dear_and_small() -> UnequalMarket:
    market = UnequalMarket([GIB] * 4 + [9 * MIB])
    market.ask(SMALL, 5 * PRICE // 2)
    assert market.settled() == PRICE
    market.open(price_max=PRICE)
    return market


def test_a_dear_node_is_selected_at_the_market_price_until_it_is_full_but_only_where_it_is_needed() -> None:
    market = dear_and_small()
    assert all(SMALL not in market.reservation(each).chosen for each in market.reserve(count=8, width=4))
    for each in market.reserve(count=8, width=5, size=MIB):
        made = market.reservation(each)
        assert made.price == PRICE and [(ask.node, ask.price) for ask in made.asks] == [(SMALL, 5 * PRICE // 2)]
    assert market.node(SMALL).promised_bytes == 8 * MIB
    assert market.settled() == PRICE


def test_a_node_that_asks_more_than_the_ceiling_is_never_selected() -> None:
    market = dear_and_small()
    market.ask(SMALL, ceiling(market.state.chain.lane("ssn").reference, market.params) + 1)
    assert market.send(market.anna, Reserve(market.contract_id(), 1, 5, 1, SLOT)).code == "not-enough-nodes"


def test_a_repair_reaches_a_dear_node_that_is_the_only_spare() -> None:
    market = UnequalMarket([GIB] * 4)
    market.ask(4, 2 * PRICE)
    market.settled()
    market.open()
    _, chosen = market.store()
    market.ok(market.nodes[chosen[0]], ReportLoss([Loss(sha256(b"one"), 0)]))
    market.ok(market.anna, Redraw(sha256(b"one"), [0]))
    assert market.segment().assignments[0].node == 4 and market.price == PRICE


def test_a_node_that_asks_more_only_because_it_is_fuller_gets_its_share() -> None:
    market = UnequalMarket([GIB] * 4 + [10 * GIB])
    for number in market.storing:
        market.hold(number, 2 * GIB if number == SMALL else 0)
    market.open()
    assert market.node(SMALL).ask_price > market.price
    assert all(SMALL in market.reservation(each).chosen for each in market.reserve(count=8))


def test_dear_holders_are_paid_from_the_reserve_but_leave_a_grace_period() -> None:
    market = UnequalMarket([GIB] * 3)
    market.ask(3, 2 * PRICE)
    market.settled()
    market.open(term=40)
    market.store()
    market.ok(market.anna, SetRenewing(market.contract_id(), False))
    market.pass_until(market.epoch + 42)
    assert market.segment().sponsors[0].course == Course.GRACE
    assert collect(market, 3) > collect(market, 1) > 0
    market.assert_sound()
