"""What is paid for is repaired and handed over when asks have risen, under production parameters."""

from __future__ import annotations

import pytest

from dds.ledger.params import Params
from dds.ledger.records import Course, Holding, Segment
from dds.ledger.rules.rates import earned
from dds.placement.roles import SSN
from dds.primitives.money import TOKEN
from dds.wire.ledger import (
    CancelContract,
    CollectPay,
    Endow,
    EraseSegments,
    HandOver,
    Loss,
    Redraw,
    ReportLoss,
    SetAsk,
    SetRenewing,
    Settle,
    Sponsor,
    Unsponsor,
)
from tests.support.ledger.ledger_arena import Arena, key_of

ANNA, BERT = key_of("publisher 0"), key_of("publisher 1")
PRICE = Params().price_start  # an index has 1 MiB, so a price is also what its holder earns an epoch


class Market(Arena):
    """One segment of three indices, put at the first price."""

    def __init__(self, *, term: int = 720, storers: int = 6) -> None:
        super().__init__(storers, params=Params(), witnesses=1, ask_percent=100)
        self.tick()
        self.open(ANNA, term=term, price_max=10 * PRICE)
        (self.name,) = self.store(ANNA)
        self.turn(3)

    @property
    def stored(self) -> Segment:
        found = self.segment(self.name)
        assert found is not None
        return found

    def ask(self, number: int, price: int) -> None:
        self.ok(self.node_key(number), SetAsk(number, price, 1 << 34, 10_000))

    def raise_asks(self, price: int) -> None:
        """Of all nodes, and wait until the market has followed."""
        for number in self.storing:
            self.ask(number, price)
        while self.state.chain.lane(SSN).price < price:
            self.turn()

    def replace_holder(self, index: int) -> int:
        """Its holder loses it; the new one."""
        self.ok(self.node_key(self.stored.assignments[index].node), ReportLoss([Loss(self.name, index)]))
        self.ok(BERT, Redraw(self.name, [index]))
        return self.receive(index)

    def receive(self, index: int) -> int:
        self.add_receipts(BERT, self.name)
        assert self.stored.assignments[index].state == Holding.ACTIVE
        return self.stored.assignments[index].node

    def pay_an_epoch(self, number: int) -> int:
        self.turn(3)
        before = earned(self.state, number)
        self.turn(4)
        self.assert_sound()
        return (earned(self.state, number) - before) // 4

    def fill_common_reserve(self, amount: int) -> None:
        """With pay that the holders miss."""
        self.down = {each.node for each in self.stored.assignments}
        self.turn(-(-amount // (3 * PRICE)))
        away, self.down = self.down, set()
        self.turn(3)
        for number in away:
            self.ok(self.node_key(number), CollectPay(number))
        assert self.state.chain.repair_reserve >= amount


@pytest.mark.parametrize("story", ["mid-term", "renewed twice", "endowed"])
def test_a_dead_holder_is_replaced_after_all_asks_rose_and_the_new_one_earns_its_ask(story: str) -> None:
    market = Market(term=24 if story == "renewed twice" else 720)
    if story == "endowed":
        market.ok(BERT, Endow(market.contract_id(ANNA), TOKEN))
        market.ok(ANNA, SetRenewing(market.contract_id(ANNA), False))
        market.turn(700)
    market.raise_asks(1_338)
    market.down = {market.stored.assignments[0].node}
    market.turn(56)
    assert len(market.named("renewed")) == {"mid-term": 0, "renewed twice": 2, "endowed": 1}[story]
    results = [market.do(BERT, Redraw(market.name, [0]))]
    results += [market.do(market.node_key(market.stored.assignments[1].node), HandOver(market.name, [1]))]
    assert [result.code for result in results] == ["", ""]
    assert [market.pay_an_epoch(market.receive(index)) for index in (0, 1)] == [1_338, 1_338]
    assert (market.stored.sponsors[0].price == 1_338) == (story == "renewed twice")
    assert market.stored.price == (PRICE if story == "mid-term" else 1_338), "collateral follows the market at a renewal"


def test_the_gap_comes_out_of_the_reserve_and_goes_to_the_new_holder_alone() -> None:
    market = Market()
    market.raise_asks(1_400)
    new = market.replace_holder(0)
    before = market.stored.sponsors[0].reserve
    assert market.pay_an_epoch(new) == 1_400
    market.ok(BERT, Settle([market.name]))
    assert before - market.stored.sponsors[0].reserve == 7 * (1_400 - PRICE)
    assert market.pay_an_epoch(market.stored.assignments[1].node) == PRICE
    assert not market.named("repair-aid")


def test_a_holder_can_lower_its_ask_and_cannot_raise_it() -> None:
    market = Market()
    market.raise_asks(1_400)
    new = market.replace_holder(0)
    for asked, paid in ((1_500, 1_400), (1_350, 1_350), (1_400, 1_350), (1_000, PRICE)):
        market.ask(new, asked)
        market.turn()
        market.ok(BERT, Settle([market.name]))
        assert market.pay_an_epoch(new) == paid
    assert (market.stored.asks, market.stored.sponsors[0].ceiling) == ((), 0)


def test_where_no_node_at_the_markets_price_is_left_a_dearer_one_is_selected() -> None:
    market = Market(storers=40)
    holders = {each.node for each in market.stored.assignments}
    dear = [number for number in market.storing if number not in holders][:23]
    for number in dear:
        market.ask(number, 1_500)
    market.turn(2)
    assert market.state.chain.lane(SSN).price <= PRICE

    def hand_over() -> int:
        market.ok(market.node_key(market.stored.assignments[0].node), HandOver(market.name, [0]))
        return market.receive(0)

    assert {hand_over() for _ in range(6)}.isdisjoint(dear)
    for number in set(market.storing).difference(dear):
        market.ok(market.node_key(number), SetAsk(number, PRICE, 1 << 34, 0))  # takes nothing new
    assert (new := hand_over()) in dear
    assert market.pay_an_epoch(new) == 1_500


def test_nodes_at_the_markets_price_are_selected_by_weight_although_the_segment_pays_less() -> None:
    market = Market(storers=20)
    market.raise_asks(1_400)
    holders = [each.node for each in market.stored.assignments]
    for index, loser in enumerate(holders):
        large = next(number for number in market.storing if number != loser and number % 3 == loser % 3)  # in its region
        market.ok(market.node_key(large), SetAsk(large, 1_400, 1 << 44, 10_000))  # nearly all the weight
        assert market.replace_holder(index) == large


def test_a_gap_beyond_all_reserves_is_paid_in_part_and_the_paid_term_stays() -> None:
    market = Market(term=100)
    market.ok(ANNA, SetRenewing(market.contract_id(ANNA), False))
    market.raise_asks(4 * PRICE)
    before = market.stored.sponsors[0]
    market.ok(market.node_key(market.stored.assignments[0].node), HandOver(market.name, [0]))
    new = market.receive(0)
    left = before.end_epoch - market.stored.charged
    assert PRICE < market.pay_an_epoch(new) == PRICE + before.reserve // 2 // left < 4 * PRICE
    market.turn(left - 8)
    assert market.stored.sponsors[0].end_epoch == before.end_epoch
    market.turn(3)
    assert market.stored.sponsors[0].course == Course.GRACE, "on the other half of the reserve"
    market.turn(5)
    assert market.segment(market.name) is None
    market.assert_sound()


def test_sponsors_share_the_gap_as_they_share_the_rent_and_one_that_pays_the_ask_has_none() -> None:
    market = Market()
    market.raise_asks(1_401)
    new = market.replace_holder(0)
    market.open(BERT, term=720)
    market.ok(BERT, Sponsor(market.contract_id(BERT), market.name, (0b11).to_bytes(8, "little")))
    market.turn(2)
    market.ok(BERT, Settle([market.name]))
    before = [entry.reserve for entry in market.stored.sponsors]
    assert market.pay_an_epoch(new) == 1_401
    market.ok(BERT, Settle([market.name]))
    assert [was - entry.reserve for was, entry in zip(before, market.stored.sponsors, strict=True)] == [7 * 38, 0]


def test_the_common_reserve_makes_up_what_the_own_one_lacks_and_gets_back_what_is_not_used() -> None:
    market = Market(term=100)
    market.fill_common_reserve(40_000)
    market.raise_asks(2_000)
    new = market.replace_holder(0)
    (aid,), (entry,) = market.named("repair-aid"), market.stored.sponsors
    assert aid.amount + entry.reserve // 2 == (2_000 - PRICE) * (entry.end_epoch - market.stored.charged)
    assert market.pay_an_epoch(new) == 2_000
    market.ok(BERT, Settle([market.name]))
    assert market.stored.sponsors[0].aid == aid.amount, "the own reserve pays first"
    market.ok(market.node_key(new), CollectPay(new))  # books what it missed before its first audit
    before = market.state.chain.repair_reserve
    market.ok(ANNA, Unsponsor(market.contract_id(ANNA), [market.name]))
    market.ok(ANNA, EraseSegments([market.name], 0))
    assert market.state.chain.repair_reserve == before + aid.amount
    market.assert_sound()


def test_aid_goes_back_when_a_cancellation_ends_its_sponsorship_at_once(rules_11) -> None:
    market = Market(term=100)
    market.fill_common_reserve(40_000)
    market.raise_asks(2_000)
    market.replace_holder(0)
    aid, before = market.stored.sponsors[0].aid, market.state.chain.repair_reserve
    market.ok(ANNA, CancelContract(market.contract_id(ANNA)))
    market.ok(BERT, Settle([market.name]))
    assert market.state.chain.repair_reserve == before + aid > before
    market.assert_sound()


def test_aid_is_spent_when_the_own_reserve_is_and_goes_back_when_the_ask_falls() -> None:
    market = Market(term=100)
    market.fill_common_reserve(75_000)
    market.raise_asks(2_500)
    new = market.replace_holder(0)
    grace = market.stored.sponsors[0].reserve // 2
    market.turn(40)
    assert market.pay_an_epoch(new) == 2_500
    market.ok(BERT, Settle([market.name]))
    market.ok(market.node_key(new), CollectPay(new))
    entry, before = market.stored.sponsors[0], market.state.chain.repair_reserve
    assert entry.reserve == grace > 0 and 0 < entry.aid < market.named("repair-aid")[0].amount
    market.ask(new, PRICE)
    market.turn()
    market.ok(BERT, Settle([market.name]))
    assert market.state.chain.repair_reserve == before + entry.aid - (2_500 - PRICE)
    market.assert_sound()


def test_aid_is_at_most_half_of_what_the_loss_burned_and_a_handover_gets_none() -> None:
    market = Market()
    market.fill_common_reserve(200_000)
    market.raise_asks(3 * PRICE)
    market.ok(market.node_key(market.stored.assignments[1].node), HandOver(market.name, [1]))
    market.receive(1)
    assert not market.named("repair-aid")
    market.replace_holder(0)
    (aid,), (burned,) = market.named("repair-aid"), market.named("slash-burned")
    assert aid.amount == burned.amount // 2
    market.assert_sound()


def test_an_empty_common_reserve_gives_no_aid_and_the_repair_happens() -> None:
    market = Market()
    market.raise_asks(3 * PRICE)
    assert PRICE < market.pay_an_epoch(market.replace_holder(0)) < 3 * PRICE
    assert not market.named("repair-aid")
