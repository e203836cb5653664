"""Rent by rate, to the unit: what sponsors share, what a renewal takes, what is minted, what traffic costs."""

from __future__ import annotations

from dds.ledger import rent
from dds.ledger.records import ENDOWMENTS, TRAFFIC, Traffic
from dds.ledger.rules.rates import calm_price, rent_of
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN, mul_div_ceil
from dds.wire.ledger import Endow, Loss, ReportLoss, TopUp, WithdrawEscrow
from tests.support.ledger.ledger_storage import PRICE, SLOT
from tests.support.ledger.rated_ledger import EACH, collect, holders, is_stored, set_price, stored

ASK = 1_000  # of every node: what the market's price comes to

# -- sponsors ---------------------------------------------------------------------------------------------------------------


def test_two_sponsors_pay_half_each_from_the_epoch_after_the_second_joined() -> None:
    ledger = stored()
    ledger.pass_until(4)
    began, joined = ledger.segment().sponsors[0].start_epoch, rent_of(ledger.state).clock
    ledger.open(ledger.bert)
    set_price(ledger, 3 * PRICE)
    ledger.sponsor(ledger.bert)
    ledger.pass_until(9)
    alone = joined + 1 - began
    together = rent_of(ledger.state).clock - joined - 1
    assert alone > 0 and together > 0
    assert collect(ledger, holders(ledger)[0]) == int(EACH * (alone + 2 * together))  # the mean of one and three
    ledger.assert_sound()


# -- renewals ---------------------------------------------------------------------------------------------------------------


def test_a_renewal_leaves_the_escrow_that_a_put_has_reserved() -> None:
    ledger = stored()
    ledger.reserve()
    contract = ledger.contract()
    ledger.ok(ledger.anna, WithdrawEscrow(ledger.contract_id(), contract.withdrawable))
    ledger.pass_until(20)
    assert not is_stored(ledger) and not ledger.named("renewed")
    assert ledger.contract().escrow >= contract.reserved > 0
    ledger.assert_sound()


def test_rent_that_nobody_earned_pays_for_the_next_term() -> None:
    ledger = stored()
    ledger.pass_until(4)
    ledger.ok(ledger.nodes[holders(ledger)[0]], ReportLoss([Loss(sha256(b"one"), 0)]))
    while not ledger.named("renewed"):
        ledger.pass_until(ledger.epoch + 1)
    segment = ledger.segment()
    (entry,) = segment.sponsors
    term = rent.rent(6 * SLOT, entry.price, entry.end_epoch - segment.charged)
    assert term <= entry.prepaid <= term + 1
    ledger.assert_sound()


def test_an_endowment_pays_the_calm_price_while_the_markets_is_at_its_peak() -> None:
    ledger = stored(calm_step_ppm=10_000)
    ledger.pass_until(4)
    calm, before = ASK * 10**6, rent_of(ledger.state).clock
    assert calm_price(ledger.state, "ssn") == ASK
    ledger.ok(ledger.bert, Endow(ledger.contract_id(), TOKEN))
    ledger.ok(ledger.anna, WithdrawEscrow(ledger.contract_id(), ledger.contract().escrow))
    while not ledger.named("renewed"):
        set_price(ledger, 2 * ASK)
        ledger.pass_until(ledger.epoch + 1)
    for _ in range(rent_of(ledger.state).clock - before):
        calm += calm // 100
    assert ASK < ledger.segment().sponsors[0].price == -(-calm // 10**6) < 2 * ASK
    assert ledger.state.find(ENDOWMENTS, ledger.contract_id()).spent > 0


# -- new money --------------------------------------------------------------------------------------------------------------


def test_a_subsidy_is_a_share_of_what_was_burned_for_the_pay() -> None:
    ledger = stored()
    ledger.pass_until(9)
    paid, minted = (sum(event.delta for event in ledger.named(name)) for name in ("pay", "subsidy"))
    assert (paid, minted) == (0, 0)
    number = holders(ledger)[0]
    collect(ledger, number)
    paid, minted = (sum(event.delta for event in ledger.named(name)) for name in ("pay", "subsidy"))
    assert minted == paid * 144 // 10_000 > 0  # a fee of 2 %, four fifths of it burned, nine tenths of that


def test_pay_out_of_a_reserve_mints_nothing_for_no_fee_was_burned_for_it() -> None:
    ledger = stored(repair_reserve_ppm=900_000)
    ledger.ok(ledger.anna, WithdrawEscrow(ledger.contract_id(), ledger.contract().escrow))
    numbers = holders(ledger)
    ledger.pass_until(25)
    assert not is_stored(ledger) and ledger.named("grace")
    for number in numbers:
        collect(ledger, number)
    chain = ledger.state.chain
    assert chain.minted == chain.burned_for_subsidy * 9 // 10 > 0


def test_subsidies_are_scaled_to_what_may_be_minted() -> None:
    ledger = stored()
    ledger.pass_until(9)
    ledger.state.set_chain(subsidy_scale_ppm=250_000)
    ledger.state.keep()
    number = holders(ledger)[0]
    collect(ledger, number)
    paid, minted = (sum(event.delta for event in ledger.named(name)) for name in ("pay", "subsidy"))
    assert minted == paid * 144 // 10_000 // 4 > 0


# -- traffic ----------------------------------------------------------------------------------------------------------------


def test_an_epoch_that_holds_twice_as_much_as_is_free_costs_its_price_a_kib() -> None:
    ledger = stored(traffic_free_bytes=10_000, traffic_price=10**6)
    ledger.state.put(TRAFFIC, b"", Traffic(1, 20_000))
    ledger.state.keep()
    events = ledger.ok(ledger.bert, TopUp(ledger.contract_id(), 1))
    (paid,) = [event for event in events if event.name == "traffic"]
    size = ledger.state.find(TRAFFIC).bytes - 20_000
    assert 100 < size < 1_000
    assert -paid.delta == mul_div_ceil(size, 10**6, 1_024)
