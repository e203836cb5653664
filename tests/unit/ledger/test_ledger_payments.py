"""Pay buys storage from the account on its own terms, leaves the contract alone, and refunds return to their source."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_args

import pytest
from msgspec.structs import replace

from dds.ledger import money, rent
from dds.ledger.explain import NAMES, explain_account
from dds.ledger.machine import apply_tx, is_used
from dds.ledger.notice import default_notice_epochs
from dds.ledger.records import ACCOUNTS, CONTRACTS, ENDOWMENTS, SEGMENTS, TRAFFIC, Course, SponsorEntry, Traffic, reservation_id
from dds.ledger.rules.rates import rent_of
from dds.ledger.rules.room_widening import Census, Payers, next_step
from dds.primitives.errors import FormatError
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN
from dds.wire import ledger as wire
from dds.wire.codec import encode
from dds.wire.signed import sign
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import ALL, DEPOSIT, PRICE_MAX, SLOT, TERM, Storage
from tests.support.ledger.rated_ledger import is_stored, set_price
from tests.unit.ledger import test_ledger_recovery as rollback
from tests.unit.ledger import test_ledger_revival as ended
from tests.unit.ledger.test_ledger_tiering import Tiered
from tests.unit.ledger.test_small_network_rules import ANCHOR, with_room

ONE = sha256(b"one")
END = 70  # later than any contract's term here
NOTICE = 2  # epochs
Case = tuple[Storage, Any]


def opened(**terms: int) -> Storage:
    ledger = Storage(params=small_params(reservation_epochs=2, grace_ms=small_params().epoch_ms), storing_roles=("asn", "ssn"))
    ledger.open(**terms)
    return ledger


def payment(purchase: Any, **terms: Any) -> wire.Pay:
    return replace(wire.Pay(purchase, PRICE_MAX, TOKEN), **terms)


def balance(ledger: Storage) -> int:
    return money.balance(ledger.state, ledger.anna.public)


def buy(ledger: Storage, purchase: Any, **terms: Any) -> int:
    """What left the account."""
    before = balance(ledger)
    ledger.ok(ledger.anna, payment(purchase, **terms))
    ledger.assert_sound()
    return before - balance(ledger)


def code(ledger: Storage, purchase: Any, **terms: Any) -> str:
    return ledger.send(ledger.anna, payment(purchase, **terms)).code


def reserving(ledger: Storage, count: int = 1) -> wire.Reserve:
    return wire.Reserve(ledger.contract_id(), count, 3, 1, 2 * SLOT)


def reserve(ledger: Storage, **terms: Any) -> bytes:
    buy(ledger, reserving(ledger), **terms)
    return reservation_id(ledger.contract_id(), ledger.contract().reservations - 1)


def uploaded(ledger: Storage, reservation: bytes, name: bytes = b"one") -> wire.SegmentEntry:
    chosen = ledger.reservation(reservation).chosen
    return ledger.entry(reservation, [ledger.receipt(at, each, reservation, name) for at, each in enumerate(chosen)], name)


def put(ledger: Storage, name: bytes = b"one", **terms: Any) -> None:
    buy(ledger, wire.RegisterSegments([uploaded(ledger, reserve(ledger, **terms), name)]), **terms)


def prepay(ledger: Storage, *segments: bytes, stripes: int = ALL) -> wire.Prepay:
    parts = [wire.ContentPart(each, stripes.to_bytes(8, "little")) for each in segments or [ONE]]
    return wire.Prepay(ledger.contract_id(), parts)


def sealing(ledger: Storage) -> wire.SealStripes:
    return wire.SealStripes(ledger.contract_id(), ONE, ALL.to_bytes(8, "little"))


def sponsorship(ledger: Storage) -> SponsorEntry:
    return next(each for each in ledger.segment().sponsors if each.contract == ledger.contract_id())


def price(ledger: Storage, role: str = "ssn") -> int:
    return ledger.state.chain.lane(role).price


def quote(ledger: Storage, epochs: int) -> rent.Quote:
    return rent.quote(ledger.params, [6 * SLOT], price(ledger), epochs)


def free(ledger: Storage) -> int:
    return ledger.contract().escrow - ledger.contract().reserved


# -- every purchase ---------------------------------------------------------------------------------------------------------


def to_reserve() -> Case:
    ledger = opened()
    return ledger, reserving(ledger, 2)


def to_register() -> Case:
    ledger = opened()
    return ledger, wire.RegisterSegments([uploaded(ledger, reserve(ledger), name) for name in (b"one", b"two")])


def to_reencode() -> Case:
    ledger = opened()
    put(ledger, term_epochs=TERM)
    ledger.pass_until(4)
    return ledger, wire.Reencode(uploaded(ledger, reserve(ledger)))


def to_extend() -> Case:
    ledger = opened()
    ledger.store()
    ledger.store(b"two")
    return ledger, prepay(ledger, *sorted((ONE, sha256(b"two"))))


def to_join() -> Case:
    ledger = opened()
    ledger.open(ledger.bert)
    ledger.store(key=ledger.bert)
    return ledger, prepay(ledger, stripes=0b01)


def to_seal() -> Case:
    ledger = opened()
    put(ledger, end_epoch=END)
    return ledger, sealing(ledger)


def to_recover() -> Case:
    ledger = rollback.opened()
    return ledger, rollback.held(ledger)


def to_revive() -> Case:
    ledger, holders = ended.stored()
    ended.run_out(ledger)
    return ledger, ended.revival(ledger, holders)


def to_revive_a_stripe() -> Case:
    ledger, holders = ended.stored()
    ledger.open(ledger.bert, term=END)
    ledger.sponsor(ledger.bert, 0b01)
    ended.run_out(ledger)
    return ledger, ended.revival(ledger, holders, 0b10)


TIMED = (to_register, to_reencode, to_extend, to_join, to_recover, to_revive, to_revive_a_stripe)
PAID = (*TIMED, to_seal)
CASES = (*PAID, to_reserve)


def test_every_purchase_has_a_case() -> None:
    variants = {wire.ReserveUpkeep, wire.RegisterDrafts}  # paid like their base classes
    assert {type(case()[1]) for case in CASES} == set(get_args(wire.Purchase)) - variants


@pytest.mark.parametrize("case", PAID)
def test_the_account_pays_until_the_end_whatever_the_contract_says(case: Callable[[], Case]) -> None:
    ledger, purchase = case()
    ledger.ok(ledger.anna, wire.SetContract(ledger.contract_id(), 500, 1))
    escrow = free(ledger)
    before = balance(ledger)
    told = explain_account(ledger.ok(ledger.anna, payment(purchase, end_epoch=END)), ledger.anna.public)
    assert sponsorship(ledger).end_epoch == END and sponsorship(ledger).from_account > 0
    assert (free(ledger), ledger.contract().term_epochs, ledger.contract().price_max) == (escrow, 500, 1)
    assert told.balance_change == balance(ledger) - before < 0 and {each.name for each in told.totals} <= set(NAMES)
    ledger.assert_sound()


@pytest.mark.parametrize("case", PAID)
def test_the_cost_limit_is_exact_and_covers_the_whole_transaction(case: Callable[[], Case]) -> None:
    twin, purchase = case()
    events = twin.ok(twin.anna, payment(purchase, end_epoch=END))
    cost = sum(each.amount for each in events if each.name in ("rent", "fee", "fee-burned", "repair-reserve"))
    assert cost == -sum(each.delta for each in events if each.name == "paid")
    ledger, purchase = case()
    assert code(ledger, purchase, end_epoch=END, cost_max=cost - 1) == "cost-above-limit"
    buy(ledger, purchase, end_epoch=END, cost_max=cost, price_max=price(ledger))
    assert balance(ledger) == balance(twin)


@pytest.mark.parametrize("case", CASES)
def test_a_purchase_needs_its_price_the_balance_and_an_own_living_contract(case: Callable[[], Case]) -> None:
    ledger, purchase = case()
    dear = ledger.send(ledger.anna, payment(purchase, end_epoch=END, price_max=price(ledger) - 1))
    assert dear.code == "price-above-limit" and "the payment's limit" in dear.message
    assert ledger.send(ledger.bert, payment(purchase, end_epoch=END)).code == "not-the-publisher"
    ledger.ok(ledger.anna, wire.TopUp(ledger.contract_id(), balance(ledger)))
    assert code(ledger, purchase, end_epoch=END) == "insufficient-balance"
    ledger.ok(ledger.anna, wire.CancelContract(ledger.contract_id()))
    assert code(ledger, purchase, end_epoch=END) == "contract-cancelled"


@pytest.mark.parametrize("case", TIMED)
def test_a_term_outlasts_an_earlier_end_but_not_the_last_epoch(case: Callable[[], Case]) -> None:
    ledger, purchase = case()
    assert code(ledger, purchase, term_epochs=wire.EPOCH_MAX) == "too-long"
    buy(ledger, purchase, end_epoch=END, term_epochs=2 * END)
    assert sponsorship(ledger).end_epoch == rent_of(ledger.state).clock + 1 + 2 * END


@pytest.mark.parametrize(("case", "epochs"), [(to_register, 1), (to_join, 1), (to_recover, 3 * TERM), (to_revive, ended.LONG)])
def test_without_an_end_one_epoch_or_the_purchases_own_term_is_paid(case: Callable[[], Case], epochs: int) -> None:
    ledger, purchase = case()
    buy(ledger, purchase)
    assert sponsorship(ledger).end_epoch - sponsorship(ledger).start_epoch == epochs


def test_a_put_costs_its_quote_and_needs_no_escrow() -> None:
    ledger = opened(deposit=0, price_max=1)
    before = balance(ledger)
    put(ledger, term_epochs=END)
    assert (before - balance(ledger), ledger.contract().escrow) == (quote(ledger, END).total, 0)


def test_a_reencoding_may_stay_under_its_contract_and_keeps_its_end() -> None:
    ledger, purchase = to_reencode()
    end = sponsorship(ledger).end_epoch
    assert ledger.send(ledger.anna, purchase).code == "same-contract"
    buy(ledger, purchase)
    assert (sponsorship(ledger).end_epoch, free(ledger), len(ledger.named("segment-reencoded"))) == (end, DEPOSIT, 1)


def test_prepaying_again_is_free_at_any_price_and_shortens_nothing() -> None:
    ledger = opened()
    put(ledger, end_epoch=END)
    for epoch in range(1, 9):
        ledger.pass_until(epoch)
        assert [buy(ledger, prepay(ledger), end_epoch=end, cost_max=0, price_max=0) for end in (END, 0)] == [0, 0]
    assert sponsorship(ledger).end_epoch == END


def test_prepaying_adds_stripes_and_takes_back_a_release() -> None:
    ledger, purchase = to_join()
    buy(ledger, purchase, end_epoch=END)
    assert buy(ledger, prepay(ledger, stripes=0b10)) > 0
    assert (sponsorship(ledger).stripes, sponsorship(ledger).end_epoch) == (ALL, END)
    ledger.ok(ledger.anna, wire.Unsponsor(ledger.contract_id(), [ONE]))
    buy(ledger, purchase)
    assert sponsorship(ledger).course == Course.PAID


def test_prepaying_needs_distinct_segments_and_stripes_that_exist() -> None:
    ledger, _ = to_join()
    wrong = prepay(ledger, ONE, ONE), prepay(ledger, bytes(32)), prepay(ledger, stripes=0), prepay(ledger, stripes=0b100)
    assert [code(ledger, each) for each in wrong] == ["not-ascending", "no-such-segment", "no-stripes", "no-such-stripe"]


# -- reservations -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ending", ["publisher", "stranger", "sweep", "escrow pays"])
def test_a_hold_cannot_be_withdrawn_and_returns_to_the_account(ending: str) -> None:
    ledger = opened()
    before = balance(ledger)
    reservation = reserve(ledger, term_epochs=END, cost_max=0)
    assert (before - balance(ledger), free(ledger)) == (quote(ledger, END).total, DEPOSIT)
    assert ledger.send(ledger.anna, wire.WithdrawEscrow(ledger.contract_id(), DEPOSIT + 1)).code == "insufficient-escrow"
    ledger.pass_until(2 if ending in ("stranger", "sweep") else 0)
    if ending == "sweep":
        ledger.reserve()
    elif ending == "escrow pays":
        ledger.ok(ledger.anna, wire.RegisterSegments([uploaded(ledger, reservation)]))
    else:
        ledger.ok(ledger.bert if ending == "stranger" else ledger.anna, wire.CancelReservations([reservation]))
    assert balance(ledger) == before
    ledger.assert_sound()


def test_a_cancellation_refunds_a_hold_once_and_the_contract_reopens_without_it() -> None:
    ledger = opened()
    before = balance(ledger)
    reserve(ledger, term_epochs=END)
    ledger.ok(ledger.anna, wire.CancelContract(ledger.contract_id()))
    ledger.open()
    ledger.assert_sound()
    assert (balance(ledger), free(ledger)) == (before, DEPOSIT)


def test_a_hold_frees_no_endowed_money_from_the_escrow() -> None:
    ledger = opened()
    ledger.state.put(CONTRACTS, ledger.contract_id(), replace(ledger.contract(), endowed=DEPOSIT))  # as in a converted ledger
    ledger.state.keep()
    before = balance(ledger)
    reservation = reserve(ledger, term_epochs=END)
    ledger.ok(ledger.anna, wire.WithdrawEscrow(ledger.contract_id(), ledger.contract().withdrawable))
    ledger.ok(ledger.anna, wire.CancelReservations([reservation]))
    assert (balance(ledger), ledger.contract().escrow) == (before, DEPOSIT)


def test_a_reservation_pays_the_markets_price_although_some_of_its_nodes_ask_more() -> None:
    ledger = opened()
    today = price(ledger)
    for more, number in enumerate(ledger.storing):
        ledger.ok(ledger.operators[number], wire.SetAsk(number, today + more, 1 << 40, 10_000))
    put(ledger, price_max=today)
    assert sponsorship(ledger).price == today
    assert sorted(each.price for each in ledger.segment().asks) == [today + 1, today + 2]


@pytest.mark.parametrize(("reserved", "named", "role"), [("archive", "standard", "asn"), (None, "archive", "ssn")])
def test_the_reservation_decides_the_lane(reserved: str | None, named: str, role: str) -> None:
    ledger = opened()
    set_price(ledger, price(ledger, "asn") + 100)
    reservation = reserve(ledger, class_name=reserved) if reserved else ledger.reserve()[0]
    buy(ledger, wire.RegisterSegments([uploaded(ledger, reservation)]), class_name=named)
    assert (ledger.segment().role, sponsorship(ledger).price) == (role, price(ledger, role))
    assert (ledger.state.chain.lane(role).demand_bytes, ledger.contract().class_name) == (6 * SLOT, "standard")


def test_held_fragments_cannot_be_paid_in_another_lane() -> None:
    assert [code(*case(), class_name="archive") for case in (to_revive, to_recover)] == ["other-lane", "too-few-holders"]


@pytest.mark.parametrize(("how", "widest_m"), [("standard", 1), ("recovered", 1), ("archive", 0)])
def test_a_contract_records_its_widest_segment_outside_the_archive(how: str, widest_m: int) -> None:
    ledger = rollback.opened() if how == "recovered" else opened()
    ledger.state.put(CONTRACTS, ledger.contract_id(), replace(ledger.contract(), m=0))  # narrower than the segment
    ledger.state.keep()
    if how == "recovered":
        buy(ledger, rollback.held(ledger))
    else:
        put(ledger, class_name=how)
    assert ledger.contract().widest_m == widest_m


@pytest.mark.parametrize("segments", [0, 1])
def test_new_nodes_count_for_a_room_while_its_owner_pays_under_a_contract_with_wider_segments(segments: int) -> None:
    ledger, _ = with_room(7)
    payers = Payers([ledger.contract()], [None], [replace(ledger.contract(), widest_m=4, segments=segments)])
    assert (next_step(ledger.state.find(SEGMENTS, ANCHOR), Census(7, 3), payers) is not None) == bool(segments)


# -- refunds ----------------------------------------------------------------------------------------------------------------


def funds(ledger: Storage) -> tuple[int, int, int]:
    endowment = ledger.state.find(ENDOWMENTS, ledger.contract_id())
    return balance(ledger), ledger.contract().escrow, endowment.pool if endowment else 0


def refunds(ledger: Storage) -> list[int]:
    """Release the segment: what the account, the escrow and the endowment get."""
    before = funds(ledger)
    ledger.ok(ledger.anna, wire.Unsponsor(ledger.contract_id(), [ONE]))
    ledger.pass_until(ledger.epoch + sponsorship(ledger).end_epoch - rent_of(ledger.state).clock + 4)
    assert not is_stored(ledger)
    ledger.assert_sound()
    return [now - then for now, then in zip(funds(ledger), before, strict=True)]


def test_unused_rent_returns_to_the_account() -> None:
    ledger = opened()
    put(ledger, term_epochs=END)
    paid = quote(ledger, END)
    used = quote(ledger, 2 + NOTICE).rent
    account, escrow, _ = refunds(ledger)
    assert paid.rent - used <= account - paid.reserve < paid.rent and escrow == 0


def test_account_and_escrow_each_get_their_part_and_the_escrows_is_spent_first() -> None:
    ledger = opened()
    ledger.store()
    first = quote(ledger, TERM)
    buy(ledger, prepay(ledger), end_epoch=END)
    added = ledger.named("rent")[-1].amount + ledger.named("repair-reserve")[-1].amount
    account, escrow, _ = refunds(ledger)
    assert account == added and 0 < escrow < first.rent + first.reserve


def renewed(source: str) -> Storage:
    """Early in a long term that `source` has paid, after a short first one."""
    ledger = opened()
    put(ledger, term_epochs=TERM)
    ledger.ok(ledger.anna, wire.SetContract(ledger.contract_id(), END, PRICE_MAX if source == "escrow" else 1))
    ledger.ok(ledger.anna, wire.Endow(ledger.contract_id(), TOKEN) if source == "pool" else wire.SetRenewalBudget(TOKEN))
    ledger.pass_until(TERM + 4)
    assert ledger.named("renewed")
    return ledger


@pytest.mark.parametrize("source", ["escrow", "pool"])
def test_spent_money_gives_the_account_no_claim_on_a_renewal(source: str) -> None:
    ledger = renewed(source)
    account, escrow, pool = refunds(ledger)
    assert account < ledger.named("rent")[0].amount // 2 < escrow + pool
    assert (escrow if source == "pool" else pool) == 0


def test_the_renewal_budgets_money_returns_to_the_account() -> None:
    account, escrow, _ = refunds(renewed("budget"))
    assert account > 0 and escrow == 0


@pytest.mark.parametrize("purchase", [prepay, sealing])
def test_account_and_endowment_take_nothing_from_each_other(purchase: Callable[[Storage], Any]) -> None:
    ledger = renewed("pool")
    ledger.pass_until(3 * TERM)
    ledger.ok(ledger.anna, wire.Settle([ONE]))
    gift = sponsorship(ledger).prepaid + sponsorship(ledger).reserve
    cost = buy(ledger, purchase(ledger), end_epoch=2 * END)
    account, escrow, pool = refunds(ledger)
    assert 0 < account < cost and (escrow, pool) == (0, gift)


def test_cancelling_refunds_a_prepayment_and_none_of_the_endowment() -> None:
    ledger = renewed("pool")
    ledger.pass_until(2 * TERM)
    cost = buy(ledger, prepay(ledger), end_epoch=2 * END)
    ledger.ok(ledger.anna, wire.CancelContract(ledger.contract_id()))
    before = balance(ledger)
    for _ in range(3 + default_notice_epochs(ledger.params)):
        ledger.pass_until(ledger.epoch + 1)
        ledger.ok(ledger.anna, wire.Settle([ONE]))
    assert 0 < balance(ledger) - before < cost and sponsorship(ledger).from_account == 0
    ledger.assert_sound()


def test_rent_from_the_tiering_budget_returns_to_the_account() -> None:
    ledger = Tiered()
    ledger.move()
    account, escrow, _ = refunds(ledger)
    assert 0 < account < ledger.budget().spent and escrow > 0


# -- congestion fees --------------------------------------------------------------------------------------------------------


def limited(ledger: Storage, rate: int) -> wire.Tx:
    network = ledger.state.chain.network
    nonce = ledger.state.find(ACCOUNTS, ledger.anna.public).nonce
    return wire.open_tx(wire.sign_tx(ledger.anna, network, nonce, wire.Transfer(ONE, 1), fee_rate_max=rate), network)


def test_a_fee_above_the_limit_costs_nothing_and_enters_no_block() -> None:
    ledger = opened()
    ledger.state.put(TRAFFIC, b"", Traffic(ledger.epoch, 2 * ledger.params.traffic_free_bytes))
    ledger.state.keep()
    before = balance(ledger)
    low = limited(ledger, ledger.params.traffic_price * 999 // 1000)
    exact = limited(ledger, ledger.params.traffic_price)
    assert (is_used(ledger.state, low), apply_tx(ledger.state, low).code, balance(ledger)) == (False, "fee-above-limit", before)
    assert is_used(ledger.state, exact) and apply_tx(ledger.state, exact).ok and balance(ledger) < before - 1


def test_a_witness_report_has_no_fee_limit() -> None:
    ledger = opened()
    report = wire.LimitedTxPayload(1, 0, wire.WitnessReport(1, b"", [], b"", b""), b"", 0)
    with pytest.raises(FormatError, match="canonical"):
        wire.open_tx(sign(ledger.anna, wire.TX_TAG, "net", encode(report)), "net")
