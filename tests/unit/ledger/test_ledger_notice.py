"""A release takes a notice period, and the ledger tells nodes whether it was served."""

from __future__ import annotations

import pytest

from dds.erasure.geometry import SHARES_CONTRACT
from dds.ledger import rent
from dds.ledger.notice import LAPSES_MAX, default_notice_epochs, discard_epoch, expired_epochs, notice_epochs, with_lapse
from dds.ledger.params import Params
from dds.ledger.records import ENDED, NOTICES, SEGMENTS, Course, Holding, Lapse, contract_id
from dds.ledger.rules.rates import rent_of
from dds.primitives.money import TOKEN
from dds.wire import ledger as wire
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import ALL, PRICE_MAX, Storage
from tests.support.ledger.rated_ledger import is_stored, set_price
from tests.unit.ledger.test_ledger_payments import ONE, balance, buy, prepay, put, sponsorship

NOTICE = 14  # an epoch stands for a day
YEAR = 365


def stored(term: int = YEAR, notice: int | None = None) -> Storage:
    ledger = Storage(params=small_params(grace_ms=7 * small_params().epoch_ms))
    ledger.open()
    if notice is not None:
        ledger.ok(ledger.anna, wire.SetNotice(notice))
    put(ledger, term_epochs=term)
    wait(ledger, 3)
    return ledger


def wait(ledger: Storage, epochs: int) -> None:
    ledger.pass_until(ledger.epoch + epochs)
    ledger.assert_sound()


def release(ledger: Storage) -> None:
    ledger.ok(ledger.anna, wire.Unsponsor(ledger.contract_id(), [ONE]))


def discarded(ledger: Storage, stripes: int = ALL) -> int | None:
    return discard_epoch(ledger.state.find(SEGMENTS, ONE), ledger.state.find(ENDED, ONE), stripes)


def join(ledger: Storage, stripes: int, term: int) -> None:
    """Another publisher, whom nothing renews."""
    ledger.ok(ledger.bert, wire.OpenContract("standard", 2, 1, term, PRICE_MAX, 0))
    purchase = wire.Prepay(ledger.named("contract-opened")[-1].contract, prepay(ledger, stripes=stripes).parts)
    ledger.ok(ledger.bert, wire.Pay(purchase, PRICE_MAX, TOKEN, term_epochs=term))


@pytest.mark.parametrize("per_day", [24, 144])
def test_the_periods_are_wall_time(per_day: int) -> None:
    params = Params(epoch_ms=86_400_000 // per_day)
    assert (default_notice_epochs(params), expired_epochs(params)) == (14 * per_day, 60 * per_day)


def test_a_release_stays_assigned_and_paid_and_then_the_rest_is_refunded() -> None:
    ledger = stored()
    entry = sponsorship(ledger)
    unused = entry.end_epoch - (rent_of(ledger.state).clock + 1 + NOTICE)
    refund = rent.rent(ledger.contract().rent_bytes, entry.price, unused) + entry.reserve
    before = balance(ledger)
    release(ledger)
    wait(ledger, NOTICE)
    assert {each.state for each in ledger.segment().assignments} == {Holding.ACTIVE}
    assert (discarded(ledger), balance(ledger), ledger.contract().staying_segments) == (None, before, 0)
    wait(ledger, 3)
    assert not is_stored(ledger) and discarded(ledger) <= ledger.epoch
    assert balance(ledger) - before in (refund - 1, refund)
    assert ledger.contract().leaving_segments == 0


def test_a_repeated_release_changes_nothing() -> None:
    ledger = stored()
    ledger.ok(ledger.anna, wire.SetNotice(1))
    wait(ledger, 10)
    release(ledger)
    first = sponsorship(ledger)
    for period in 1, 100:
        wait(ledger, 6)
        ledger.ok(ledger.anna, wire.SetNotice(period))
        release(ledger)
        assert (sponsorship(ledger).end_epoch, sponsorship(ledger).prepaid_end) == (first.end_epoch, first.prepaid_end)


@pytest.mark.parametrize("term", [10, YEAR])
def test_taking_a_release_back_is_free_at_any_price(term: int) -> None:
    ledger = stored(term)
    before = sponsorship(ledger)
    release(ledger)
    wait(ledger, 5)
    set_price(ledger, 3 * before.price)
    assert buy(ledger, prepay(ledger), end_epoch=before.end_epoch, price_max=before.price, cost_max=0) == 0
    after = sponsorship(ledger)
    assert (after.end_epoch, after.price, after.course, after.is_final) == (before.end_epoch, before.price, Course.PAID, False)
    assert ledger.contract().staying_segments == 1


def test_a_term_that_ends_within_the_notice_expires_and_is_not_renewed() -> None:
    ledger = stored(4)
    ledger.ok(ledger.anna, wire.SetRenewalBudget(TOKEN))
    release(ledger)
    wait(ledger, 65)
    assert not is_stored(ledger) and not ledger.named("renewed")
    assert discarded(ledger) is None and ledger.state.find(ENDED, ONE) is not None


def test_a_shorter_period_begins_after_the_present_one_and_a_longer_one_at_once() -> None:
    ledger = stored(notice=30)
    began = ledger.epoch
    for _ in range(2):
        ledger.ok(ledger.anna, wire.SetNotice(2))
        wait(ledger, 5)
    chosen = ledger.state.find(NOTICES, ledger.anna.public)
    assert [notice_epochs(ledger.state.params, chosen, began + days) for days in (10, 30, 31)] == [30, 30, 2]
    assert ledger.send(ledger.anna, wire.SetNotice(wire.EPOCH_MAX)).code == "notice-too-long"


@pytest.mark.parametrize(("term", "notice", "delay"), [(YEAR, 100, 0), (4, None, 0), (4, None, 20), (40, 100, 0)])
def test_erased_data_is_kept_for_the_default_period_and_no_longer(term: int, notice: int | None, delay: int) -> None:
    ledger = stored(term, notice)
    release(ledger)
    wait(ledger, delay)
    began = ledger.epoch
    for _ in range(2):
        ledger.ok(ledger.anna, wire.EraseSegments([ONE]))
        wait(ledger, 9)
    assert discarded(ledger) - began in (NOTICE, NOTICE + 1)


@pytest.mark.parametrize("stepping", [True, False])
@pytest.mark.parametrize("course", ["released", "erased", "restored"])
def test_only_an_erasure_ends_while_the_rent_clock_stands(course: str, stepping: bool) -> None:
    ledger = stored()
    release(ledger)
    if course != "released":
        ledger.ok(ledger.anna, wire.EraseSegments([ONE]))
    if course == "restored":
        ledger.sponsor(ledger.anna)
    began = ledger.epoch
    ledger.to_epoch(began + NOTICE, stepping=stepping)
    assert is_stored(ledger)
    ledger.to_epoch(began + 3 * NOTICE, stepping=stepping)
    ledger.assert_sound()
    assert is_stored(ledger) == (course != "erased")
    assert course != "erased" or discarded(ledger) <= began + NOTICE + 3


def test_an_erasure_spares_running_sponsorships_and_other_publishers() -> None:
    ledger = stored(20, notice=100)
    end = sponsorship(ledger).end_epoch
    ledger.ok(ledger.anna, wire.EraseSegments([ONE]))
    release(ledger)
    ledger.ok(ledger.bert, wire.EraseSegments([ONE]))
    assert sponsorship(ledger).end_epoch == end
    wait(ledger, 25)
    ledger.ok(ledger.bert, wire.EraseSegments([ONE]))
    assert not is_stored(ledger) and discarded(ledger) is None


@pytest.mark.parametrize("term", [3, YEAR])
def test_stripes_that_another_publisher_pays_for_or_let_expire_are_kept(term: int) -> None:
    ledger = stored()
    join(ledger, 0b01, term)
    release(ledger)
    wait(ledger, NOTICE + 3)
    assert [discarded(ledger, stripes) is None for stripes in (0b01, 0b10, ALL)] == [True, False, True]


@pytest.mark.parametrize("is_released", [False, True])
def test_cancelling_gives_notice_and_then_counts_as_an_expiry(is_released: bool) -> None:
    ledger = stored()
    began = ledger.epoch
    if is_released:
        release(ledger)
    ledger.ok(ledger.anna, wire.CancelContract(ledger.contract_id()))
    ledger.ok(ledger.anna, wire.Settle([ONE]))
    wait(ledger, NOTICE)
    assert is_stored(ledger)
    wait(ledger, 2)
    assert not is_stored(ledger) and discarded(ledger) == (began + NOTICE if is_released else None)


@pytest.mark.parametrize("is_taken_back", [False, True])
def test_reopening_leaves_the_notice_running_and_taking_it_back_is_free(is_taken_back: bool) -> None:
    ledger = stored()
    before = ledger.segment().sponsors[0]
    ledger.ok(ledger.anna, wire.CancelContract(ledger.contract_id()))
    ledger.ok(ledger.anna, wire.Settle([ONE]))
    wait(ledger, NOTICE - 1)
    ledger.open()
    if is_taken_back:
        ledger.ok(ledger.anna, wire.Pay(prepay(ledger), PRICE_MAX, 0, end_epoch=before.end_epoch))
        assert ledger.segment().sponsors[0].end_epoch == before.end_epoch
    wait(ledger, NOTICE)
    assert is_stored(ledger) == is_taken_back


@pytest.mark.parametrize("renews", [False, True])
@pytest.mark.parametrize("is_released", [False, True])
def test_nodes_keep_nothing_of_a_share_after_its_term(renews: bool, is_released: bool) -> None:
    ledger, shares = stored(), contract_id(Storage().anna.public, SHARES_CONTRACT)
    ledger.ok(ledger.anna, wire.OpenContract(SHARES_CONTRACT, 2, 1, 1, PRICE_MAX, 0))
    ledger.ok(ledger.anna, wire.SetRenewing(shares, renews))
    ledger.ok(ledger.anna, wire.Pay(wire.Prepay(shares, prepay(ledger).parts), PRICE_MAX, TOKEN, term_epochs=2 * NOTICE))
    ends = ledger.epoch + 2 * NOTICE
    release(ledger)
    wait(ledger, NOTICE + 3)
    if is_released:
        ledger.ok(ledger.anna, wire.Unsponsor(shares, [ONE]))
        assert ledger.segment().sponsors[0].is_final != renews
    wait(ledger, 2 * NOTICE)
    assert not is_stored(ledger) and discarded(ledger) == (None if renews else ends)
    assert bool(ledger.named("grace")) == (renews and not is_released)


def test_strangers_cannot_push_a_lapse_out() -> None:
    lapses = (Lapse(b"owner", 0b01, 60, is_final=False),)
    for number in range(3 * LAPSES_MAX):
        lapses = with_lapse(lapses, Lapse(bytes([number]), 0b10, 61, is_final=True), 1)
    assert len(lapses) == LAPSES_MAX
    assert any(each.stripes & 0b01 and each.until_epoch >= 60 and not each.is_final for each in lapses)
