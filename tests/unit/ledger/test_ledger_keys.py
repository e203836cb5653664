"""A copied working key takes only its balance, and its heir gets everything else as it was."""

from __future__ import annotations

from typing import get_args

import pytest
from msgspec.structs import replace

from dds.erasure.geometry import SHARES_CONTRACT, built_in_contracts
from dds.ledger.money import balance
from dds.ledger.notice import notice_epochs
from dds.ledger.records import (
    DEPOSITS,
    ENDOWMENTS,
    HELD_REFUNDS,
    MOVE_BUDGETS,
    NOTICES,
    OPERATORS,
    RENEWAL_BUDGETS,
    SEGMENTS,
    TRAFFIC,
    VOTERS,
    Course,
    Traffic,
    contract_id,
)
from dds.ledger.rules.key_powers import POWERS
from dds.ledger.rules.key_settings import CHANGES_MAX
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.wire import ledger as wire
from dds.wire.vouchers import Voucher, sign_voucher
from tests.support.ledger.ledger_moves import play
from tests.support.ledger.ledger_storage import ALL, DEPOSIT, PRICE_MAX, TERM, Storage
from tests.unit.ledger.test_ledger_notice import NOTICE, YEAR, discarded, stored, wait
from tests.unit.ledger.test_ledger_payments import ONE

KEY, HEIR = SigningKey(b"k" * 32), SigningKey(b"h" * 32)
STRIPES = ALL.to_bytes(8, "little")
PARTS = [wire.ContentPart(ONE, STRIPES)]


def adding(ledger, root, key):
    return wire.AddKey(
        key.public, key.sign_tagged(wire.KEY_CONSENT_TAG, ledger.state.chain.network, root.public), "laptop", b""
    )


def succeed(ledger, old, new, since_ms=None, root=None):
    root = root or ledger.anna
    for _ in range(2):
        ledger.ok(root, adding(ledger, root, new))
        ledger.ok(root, wire.RevokeKey(old.public, new.public, ["standard"], since_ms))
        ledger.ok(root, wire.MoveSegments(old.public, new.public, [ONE], since_ms is not None))
    ledger.assert_sound()


def protected(term=YEAR, notice=None) -> Storage:
    """Anna is the root, and has moved to KEY."""
    ledger = stored(term, notice)
    succeed(ledger, ledger.anna, KEY)
    return ledger


def erase(ledger):
    ledger.ok(KEY, wire.Unsponsor(ledger.contract_id(KEY), [ONE]))
    ledger.ok(KEY, wire.EraseSegments([ONE], 0))


def prepay(ledger, key, epochs):
    return wire.Pay(wire.Prepay(ledger.contract_id(key), PARTS), PRICE_MAX, TOKEN, term_epochs=epochs)


def has(ledger, key):
    return balance(ledger.state, key.public)


def test_every_kind_of_transaction_is_classified():
    assert set(POWERS) == set(get_args(wire.AnyBody))


@pytest.mark.parametrize("notice", [NOTICE, 40])
def test_an_erasure_is_undone_on_the_last_day_with_all_prepaid_time(notice):
    ledger = protected(notice=notice)
    (before,) = ledger.segment().sponsors
    erase(ledger)
    ledger.ok(KEY, prepay(ledger, KEY, 1))
    erase(ledger)
    assert not ledger.send(KEY, wire.Pay(wire.SealStripes(ledger.contract_id(KEY), ONE, STRIPES), PRICE_MAX, TOKEN)).ok
    wait(ledger, notice)
    succeed(ledger, KEY, HEIR, 0)
    wait(ledger, 5)
    (after,) = ledger.segment().sponsors
    assert (after.end_epoch, after.price, after.course) == (before.end_epoch, before.price, Course.PAID)
    assert (after.contract, ledger.contract(HEIR).escrow) == (ledger.contract_id(HEIR), DEPOSIT)
    assert ledger.send(KEY, wire.Transfer(ledger.bert.public, 1)).code == "key-revoked"


def test_an_erasure_needs_no_root_but_its_refund_waits_for_another_notice_period():
    ledger = protected()
    money = has(ledger, KEY)
    erase(ledger)
    wait(ledger, NOTICE + 3)
    assert discarded(ledger) <= ledger.epoch
    ((due, amount),) = ledger.state.find(HELD_REFUNDS, KEY.public).parts
    assert due == ledger.named("refund-held")[0].epoch + 1 + NOTICE
    wait(ledger, due - ledger.epoch - 1)
    assert has(ledger, KEY) == money
    wait(ledger, 1)
    assert (has(ledger, KEY), has(ledger, ledger.anna)) == (money + amount, 0)
    assert ledger.state.find(HELD_REFUNDS, KEY.public) is None


def test_the_held_refund_of_a_revoked_key_goes_to_its_heir():
    ledger = protected()
    erase(ledger)
    wait(ledger, NOTICE + 3)
    held = ledger.state.find(HELD_REFUNDS, KEY.public).total
    succeed(ledger, KEY, HEIR, 0)
    money = has(ledger, HEIR)
    ledger.to_epoch(ledger.epoch + 10 * NOTICE, stepping=False)
    assert (has(ledger, KEY), has(ledger, HEIR)) == (0, money + held)
    ledger.assert_sound()


@pytest.mark.parametrize("epochs", [NOTICE, NOTICE + 1])
def test_a_revocation_returns_a_withdrawal_only_while_it_is_held(epochs):
    ledger = protected()
    ledger.ok(KEY, wire.Transfer(ledger.anna.public, 2 * DEPOSIT))
    money = has(ledger, KEY)
    ledger.ok(KEY, wire.WithdrawEscrow(ledger.contract_id(KEY), DEPOSIT))
    wait(ledger, epochs)
    succeed(ledger, KEY, HEIR, 0)
    wait(ledger, NOTICE)
    paid_out = DEPOSIT * (epochs > NOTICE)
    assert (has(ledger, HEIR), ledger.contract(HEIR).escrow) == (money + paid_out, DEPOSIT - paid_out)
    assert has(ledger, ledger.anna) == 2 * DEPOSIT


def test_what_ended_during_the_theft_counts_as_expired():
    ledger = protected(term=6)
    erase(ledger)
    wait(ledger, NOTICE - 1)
    assert discarded(ledger) > ledger.epoch
    succeed(ledger, KEY, HEIR, 0)
    assert discarded(ledger) is None


def period(ledger, key):
    return notice_epochs(ledger.state.params, ledger.state.find(NOTICES, key.public), ledger.epoch)


def test_only_the_root_cancels_shortens_the_notice_and_changes_keys():
    ledger = protected()
    contract = ledger.contract_id(KEY)
    for body in (
        wire.SetNotice(1),
        wire.CancelContract(contract),
        wire.ExtendSegments(contract, [ONE], 1),
        adding(ledger, KEY, HEIR),
    ):
        assert ledger.send(KEY, body).code == "needs-the-root"
    assert ledger.send(ledger.bert, adding(ledger, ledger.bert, KEY)).code == "key-taken"
    assert ledger.send(ledger.bert, adding(ledger, ledger.anna, HEIR)).code == "no-consent"
    assert ledger.send(ledger.bert, wire.RevokeKey(KEY.public, ledger.bert.public, [])).code == "not-the-root"
    assert ledger.send(ledger.anna, prepay(ledger, ledger.anna, 1)).code == "root-moved"
    ledger.ok(ledger.anna, wire.SetNotice(1))
    wait(ledger, NOTICE + 1)
    assert period(ledger, KEY) == 1


def test_the_heir_gets_the_settings_from_before_the_theft_even_after_a_flood():
    ledger = protected()
    contract = ledger.contract_id(KEY)
    for body in (wire.SetRenewalBudget(77), wire.SetNotice(20), wire.Endow(contract, 500), wire.Deposit(9)):
        ledger.ok(KEY, body)
    wait(ledger, 1)
    since_ms = ledger.state.time_ms
    ledger.ok(KEY, wire.WithdrawEscrow(contract, DEPOSIT))
    for body in (wire.SetRenewalBudget(0), wire.SetNotice(300), wire.SetRenewing(contract, False), wire.SetMoveBudget(5, 1)):
        ledger.ok(KEY, body)
    codes = {ledger.send(KEY, wire.SetContract(contract, 1, each)).code for each in range(CHANGES_MAX)}
    assert codes == {"", "too-many-changes"}
    succeed(ledger, KEY, HEIR, since_ms)
    new = ledger.contract(HEIR)
    find = ledger.state.find
    assert (new.term_epochs, new.price_max, new.renews, new.escrow) == (TERM, PRICE_MAX, True, DEPOSIT)
    assert (find(RENEWAL_BUDGETS, HEIR.public).limit, period(ledger, HEIR), find(MOVE_BUDGETS, HEIR.public)) == (77, 20, None)
    assert (find(ENDOWMENTS, ledger.contract_id(HEIR)).pool, find(DEPOSITS, HEIR.public).amount) == (500, 9)


def test_a_thiefs_sponsorships_and_pins_do_not_burden_the_heir():
    ledger = protected()
    for name in map(str, range(ledger.params.segment_sponsors_max - 1)):
        ledger.ok(KEY, wire.OpenContract(name, 1, 1, 10, PRICE_MAX, 100_000))
        ledger.ok(KEY, wire.Pay(wire.Prepay(contract_id(KEY.public, name), PARTS), PRICE_MAX, TOKEN, term_epochs=2))
    ledger.ok(KEY, wire.PinSegments(b"a thief!", [wire.KnownPins(ONE, [])]))
    succeed(ledger, KEY, HEIR, ledger.state.time_ms)
    assert [each.contract for each in ledger.segment().sponsors if each.course == Course.PAID] == [ledger.contract_id(HEIR)]
    ledger.ok(HEIR, wire.ReleaseSegments([wire.KnownPins(ONE, [])]))
    assert {each.course for each in ledger.segment().sponsors} == {Course.LEAVING}


def test_an_heir_renews_what_the_root_left_behind_and_keeps_its_own_sponsorship_too():
    ledger = stored(6)
    ledger.ok(ledger.anna, adding(ledger, ledger.anna, KEY))
    ledger.ok(ledger.anna, wire.RevokeKey(ledger.anna.public, KEY.public, ["standard"]))
    wait(ledger, 20)
    ledger.ok(KEY, prepay(ledger, KEY, 3))
    ends = [each.end_epoch for each in ledger.segment().sponsors]
    succeed(ledger, ledger.anna, KEY)
    assert [each.end_epoch for each in ledger.segment().sponsors] == ends
    wait(ledger, 20)
    assert len(ledger.segment().sponsors) == 2 and not ledger.contract().segments


def test_tokens_follow_the_heirs_also_back_to_the_root():
    ledger = protected()
    succeed(ledger, KEY, HEIR)
    money = has(ledger, HEIR)
    ledger.ok(HEIR, wire.Transfer(ledger.anna.public, 100))
    for old in (ledger.anna, KEY):
        ledger.ok(ledger.bert, wire.Transfer(old.public, 1))
        ledger.ok(ledger.bert, wire.TopUp(ledger.contract_id(old), 1))
    assert (has(ledger, HEIR), has(ledger, ledger.anna), ledger.contract(HEIR).escrow) == (money - 98, 100, DEPOSIT + 2)
    ledger.ok(ledger.anna, wire.RevokeKey(HEIR.public, ledger.anna.public, []))
    ledger.ok(ledger.bert, wire.Transfer(KEY.public, 1))
    assert has(ledger, ledger.anna) == money + 3


def test_the_heir_pays_a_moved_roots_vouchers_but_not_a_revoked_keys():
    ledger = protected()
    ledger.ok(KEY, wire.Deposit(100))
    succeed(ledger, KEY, HEIR)
    for payer, code in ((KEY, "nothing-to-pay"), (ledger.anna, "")):
        voucher = sign_voucher(payer, Voucher(1, ledger.state.chain.network, payer.public, ledger.nodes[5].public, 10, 0))
        assert ledger.send(ledger.bert, wire.RedeemVouchers([voucher], [])).code == code


def test_a_root_without_tokens_revokes_in_a_congested_epoch():
    ledger = protected()
    ledger.state.put(TRAFFIC, b"", Traffic(ledger.epoch, 1 << 40))
    ledger.state.keep()
    assert ledger.send(ledger.anna, wire.SetNotice(20)).code == "crowded"
    succeed(ledger, KEY, HEIR, 0)


def test_a_stake_keeps_its_name_and_only_the_last_heir_signs_for_it():
    ledger = stored()
    operator = ledger.bert.public
    before = ledger.state.find(OPERATORS, operator)
    succeed(ledger, ledger.bert, KEY, root=ledger.bert)
    succeed(ledger, KEY, HEIR, root=ledger.bert)
    money = has(ledger, HEIR)
    for body in (wire.Bond(5, list(before.regions)), wire.FundPool(before.nodes[0], 7), wire.DrainPool(before.nodes[0], 2)):
        ledger.ok(HEIR, body)
    wait(ledger, 1)
    assert ledger.state.find(OPERATORS, operator) == replace(before, bond=before.bond + 5)
    assert has(ledger, HEIR) >= money - 10 and not has(ledger, ledger.bert)
    voters = ledger.state.find(VOTERS)
    assert [operator in voters.signed_by([each.public]) for each in (ledger.bert, KEY, HEIR)] == [True, False, True]


@pytest.mark.parametrize("seed", [39, 51, 55])
def test_every_account_of_a_random_history_can_move(seed):
    world = play(seed, 250)
    for root in world.publishers:
        key = SigningKey(root.public)
        segments = sorted(each[1:] for each in world.base if each[:1] == SEGMENTS.prefix)
        moves = [wire.MoveSegments(root.public, key.public, [each], True) for each in segments]
        for body in (adding(world, root, key), wire.RevokeKey(root.public, key.public, built_in_contracts()), *moves):
            assert world.send(root, body).ok
    assert segments
    world.end_block()


def test_a_thief_cannot_end_expired_data_early_by_paying_for_it_as_a_share():
    ledger, shares = protected(term=NOTICE), contract_id(KEY.public, SHARES_CONTRACT)
    ledger.ok(KEY, wire.OpenContract(SHARES_CONTRACT, 2, 1, 1, PRICE_MAX, 0))
    for contract in (shares, ledger.contract_id(KEY)):
        ledger.ok(KEY, wire.SetRenewing(contract, False))
    ledger.ok(KEY, wire.Pay(wire.Prepay(shares, PARTS), PRICE_MAX, TOKEN, term_epochs=2 * NOTICE))
    wait(ledger, 2 * NOTICE + 3)
    assert ledger.state.find(SEGMENTS, ONE) is None and discarded(ledger) is None


def test_the_heir_of_a_cancelled_contract_renews_what_it_stores_later_and_nothing_else():
    ledger = stored()
    ledger.ok(ledger.anna, wire.CancelContract(ledger.contract_id()))
    succeed(ledger, ledger.anna, KEY)
    assert ledger.contract(KEY).renews
    wait(ledger, NOTICE + 3)
    assert ledger.state.find(SEGMENTS, ONE) is None
