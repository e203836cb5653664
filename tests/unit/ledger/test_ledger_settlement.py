"""Storage pay, sponsors that come and go, and the subsidy: exact numbers.

Epoch 0 has no committee, so in epoch e the rent clock shows e - 2. What is stored in epoch 0 is paid for from epoch 2 on.
"""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from dds.ledger import inventory
from dds.ledger.faults import Refused
from dds.ledger.money import balance
from dds.ledger.records import (
    ACCOUNTS,
    CONTRACTS,
    ENDOWMENTS,
    SEGMENTS,
    TRAFFIC,
    SponsorEntry,
    contract_id,
)
from dds.ledger.rules import emission
from dds.ledger.rules.holding import release, touch
from dds.placement.roles import SSN
from dds.primitives.hashing import sha256
from dds.primitives.money import MILLION, TOKEN
from dds.wire.ledger import (
    AddReceipts,
    CancelContract,
    Endow,
    ExtendSegments,
    Loss,
    OpenContract,
    RegisterSegments,
    ReportLoss,
    SetContract,
    SetRenewing,
    Settle,
    Sponsor,
    Unsponsor,
    WithdrawEscrow,
)
from tests.support.ledger.ledger_committee import EPOCH_MS, small_params
from tests.support.ledger.ledger_storage import ALL, PRICE, PRICE_MAX, SLOT, TERM, Storage
from tests.support.ledger.rated_ledger import collected, is_stored, set_price

ONE = sha256(b"one")
NOTICE = 2  # epochs
GRACE = TERM // 10  # epochs that the reserve pays


@pytest.fixture
def ledger() -> Storage:
    fresh = Storage(params=small_params(grace_ms=NOTICE * EPOCH_MS // 2))
    for key in (fresh.anna, fresh.bert):
        fresh.open(key)
        fresh.ok(key, SetRenewing(fresh.contract_id(key), False))
    return fresh


def settle(ledger: Storage) -> None:
    ledger.ok(ledger.bert, Settle([ONE]))


def paid(epochs: int) -> int:
    """To one node by one sponsor, settled at once."""
    return PRICE * epochs // 2


def charged(epochs: int, parts: int = 1) -> int:
    """To a sponsor that has left, for one of so many parts of the segment's rent."""
    return -(-3 * PRICE * epochs // (2 * parts))


def entry_of(ledger: Storage, key: Any = None) -> SponsorEntry:
    return next(entry for entry in ledger.segment().sponsors if entry.contract == ledger.contract_id(key))


# -- pay ----------------------------------------------------------------------------------------------------------------------


def test_a_passed_epoch_is_paid_when_it_is_closed_and_not_before(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(3)
    assert collected(ledger) == {}  # epochs 2 and 3 are not closed
    ledger.pass_until(4)
    assert collected(ledger) == dict.fromkeys(chosen, paid(1))


def test_settling_twice_pays_once(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(7)
    settle(ledger)
    once, root = collected(ledger), dict(ledger.base)
    settle(ledger)
    assert once == collected(ledger) == dict.fromkeys(chosen, paid(4))
    changed = {key for key in ledger.base if ledger.base[key] != root.get(key)}
    assert {key[:1] for key in changed} == {ACCOUNTS.prefix, TRAFFIC.prefix}  # the senders' nonces and bytes


def test_the_pay_of_a_missed_epoch_goes_to_the_repair_reserve(ledger: Storage) -> None:
    _, chosen = ledger.store()
    before, sponsor, epochs = ledger.contract().escrow, entry_of(ledger), TERM + GRACE
    ledger.pass_until(epochs + 4, missing={3: [chosen[0]], 4: [chosen[0]]})
    assert collected(ledger) == {chosen[0]: paid(epochs - 2), chosen[1]: paid(epochs), chosen[2]: paid(epochs)}
    assert [(event.node, event.amount) for event in ledger.named("withheld") if event.amount] == [(chosen[0], paid(2))]
    assert ledger.state.chain.repair_reserve == paid(2)
    assert ledger.contract().escrow == before + sponsor.prepaid + sponsor.reserve - charged(epochs)


def test_epochs_that_no_quorum_reported_are_neither_paid_nor_charged(ledger: Storage) -> None:
    ledger.store()
    before = entry_of(ledger)
    ledger.to_epoch(5)
    settle(ledger)
    assert collected(ledger) == {} and entry_of(ledger) == before


def test_a_late_assignment_is_paid_from_the_epoch_after_its_receipt(ledger: Storage) -> None:
    _, chosen = ledger.store(without=[1])
    ledger.pass_until(3)
    ledger.ok(ledger.bert, AddReceipts(ONE, [ledger.late_receipt(1)]))
    ledger.pass_until(8)
    assert collected(ledger) == {chosen[0]: paid(5), chosen[1]: paid(3), chosen[2]: paid(5)}


def test_settling_every_epoch_pays_what_settling_once_does(ledger: Storage) -> None:
    _, chosen = ledger.store()
    before = entry_of(ledger).prepaid
    for epoch in range(2, 10):
        ledger.pass_until(epoch)
        settle(ledger)
        collected(ledger)
    assert ledger.earned() == dict.fromkeys(chosen, paid(6))
    assert before - entry_of(ledger).prepaid == charged(6)
    assert paid(6) > 6 * paid(1), "the test would not see it"


def test_an_extension_pays_for_the_fraction_that_is_owed_too(ledger: Storage) -> None:
    ledger.store()
    ledger.pass_until(4)
    set_price(ledger, PRICE)
    ledger.ok(ledger.anna, ExtendSegments(ledger.contract_id(), [ONE], 1))  # half a unit is owed for epoch 2
    assert entry_of(ledger).prepaid == charged(TERM) + 1


def test_who_is_let_go_is_paid_for_what_is_closed(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(7)
    ledger.ok(ledger.nodes[chosen[1]], ReportLoss([Loss(ONE, 1)]))
    ledger.pass_until(9)
    assert collected(ledger) == {chosen[0]: paid(6), chosen[1]: paid(4), chosen[2]: paid(6)}


def test_releasing_what_is_freed_changes_nothing(ledger: Storage) -> None:
    ledger.store()
    release(ledger.state, ONE, 1, reason="test")
    ledger.state.keep()
    once = ledger.segment()
    release(ledger.state, ONE, 1, reason="test", slash_ppm=MILLION)
    assert ledger.segment() == once


def test_pay_goes_to_the_payout_account_and_sums_to_its_balance(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(7)
    collected(ledger)
    total = {number: ledger.earned()[number] + ledger.earned("subsidy").get(number, 0) for number in chosen}
    assert total == {number: balance(ledger.state, ledger.node(number).payout) for number in chosen}


# -- the end ------------------------------------------------------------------------------------------------------------------


def test_a_segment_ends_when_its_last_epoch_is_closed_and_frees_everybody(ledger: Storage) -> None:
    _, chosen = ledger.store()
    pool = ledger.node(chosen[0]).pool_free + ledger.node(chosen[0]).pool_locked
    ledger.pass_until(TERM + GRACE + 2)
    assert len(ledger.segment().sponsors) == 1
    ledger.pass_until(TERM + GRACE + 3)  # the last epoch that it pays for is TERM + GRACE + 1
    assert sorted(event.node for event in ledger.named("freed")) == sorted(chosen)
    node = ledger.node(chosen[0])
    assert (node.pool_free, node.pool_locked, node.promised_bytes, node.assignments) == (pool, 0, 0, 0)
    assert (ledger.contract().segments, ledger.contract().rent_bytes) == (0, 0)
    ledger.assert_sound()


def test_an_ended_segment_can_be_proven_to_the_end_of_the_epoch_and_is_gone_then(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(3)
    ledger.cancel_at_once()
    assert inventory.total_leaves(ledger.state, chosen[0]) > 0
    (again,) = ledger.reserve(ledger.bert)
    result = ledger.send(ledger.bert, RegisterSegments([ledger.entry(again, [])]))
    assert result.code == "segment-exists" and "register it in the next" in result.message
    assert ledger.send(ledger.bert, ExtendSegments(ledger.contract_id(ledger.bert), [ONE], 1)).code == "segment-ended"
    ledger.pass_until(ledger.epoch + 1)
    assert ledger.state.find(SEGMENTS, ONE) is None
    assert inventory.total_leaves(ledger.state, chosen[0]) == 0
    settle(ledger)  # what has gone is passed over
    ledger.ok(ledger.bert, RegisterSegments([ledger.entry(again, [])]))


def test_a_cancelled_contract_gives_notice_when_its_segment_is_touched(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(4)
    ledger.ok(ledger.anna, CancelContract(ledger.contract_id()))
    before, sponsor = balance(ledger.state, ledger.anna.public), entry_of(ledger)
    ledger.pass_until(7)
    settle(ledger)
    ledger.pass_until(12)
    assert collected(ledger) == dict.fromkeys(chosen, paid(5 + NOTICE))
    assert balance(ledger.state, ledger.anna.public) == before + sponsor.prepaid - charged(5 + NOTICE) + sponsor.reserve
    assert ledger.contract().escrow == 0


def test_a_loss_after_a_cancellation_begins_the_notice(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(4)
    ledger.ok(ledger.anna, CancelContract(ledger.contract_id()))
    ledger.pass_until(7)
    ledger.ok(ledger.nodes[chosen[0]], ReportLoss([Loss(ONE, 0)]))
    ledger.pass_until(8 + NOTICE)
    assert collected(ledger) == {chosen[0]: paid(4), chosen[1]: paid(5 + NOTICE), chosen[2]: paid(5 + NOTICE)}
    assert not is_stored(ledger)
    ledger.assert_sound()


# -- sponsors -----------------------------------------------------------------------------------------------------------------


def test_two_sponsors_pay_half_each_from_the_joining_on(ledger: Storage) -> None:
    ledger.store()
    ledger.pass_until(4)
    set_price(ledger, PRICE)
    ledger.sponsor(ledger.bert)  # from epoch 4 on
    assert entry_of(ledger, ledger.bert).prepaid == charged(TERM)  # as if it were alone
    ledger.pass_until(9)
    settle(ledger)  # through epoch 7: two epochs alone, four shared
    assert entry_of(ledger).prepaid == charged(TERM) - charged(2) - charged(4, 2)
    assert entry_of(ledger, ledger.bert).prepaid == charged(TERM) - charged(4, 2)
    assert sum(collected(ledger).values()) == charged(6)
    ledger.assert_sound()


def test_what_others_carried_comes_back(ledger: Storage) -> None:
    ledger.store()
    before, sponsor = ledger.contract().escrow, entry_of(ledger)
    ledger.sponsor(ledger.bert)
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE]))
    ledger.pass_until(9)
    assert ledger.contract().escrow == before + sponsor.prepaid - charged(1 + NOTICE, 2) + sponsor.reserve


def test_a_sponsor_pays_only_for_its_stripes(ledger: Storage) -> None:
    ledger.store()
    ledger.sponsor(ledger.bert, 0b10)
    assert entry_of(ledger, ledger.bert).prepaid == charged(TERM, 2)
    ledger.pass_until(11)
    settle(ledger)  # eight epochs: the first stripe by Anna alone, the second by both
    assert entry_of(ledger).prepaid == charged(TERM) - charged(8, 2) - charged(8, 4)
    assert entry_of(ledger, ledger.bert).prepaid == charged(TERM, 2) - charged(8, 4)


def test_stripes_that_nobody_sponsors_any_more_are_released(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.sponsor(ledger.bert, 0b10)
    ledger.pass_until(3)
    collateral = ledger.segment().assignments[0].collateral
    ledger.cancel_at_once()
    segment = ledger.segment()
    assert (segment.released, [entry.contract for entry in segment.sponsors]) == (0b01, [ledger.contract_id(ledger.bert)])
    assert [(each.bytes, each.leaf_count) for each in segment.assignments] == [(SLOT, 67)] * 3
    assert segment.assignments[0].collateral == collateral  # stays until it is freed
    assert ledger.node(chosen[0]).promised_bytes == SLOT
    assert inventory.total_leaves(ledger.state, chosen[0]) == 134  # this epoch's inventory is frozen
    ledger.pass_until(ledger.epoch + 1)
    assert inventory.total_leaves(ledger.state, chosen[0]) == 67
    held = inventory.find_held(ledger.state, chosen[0], ONE, 0)
    assert held is not None and held.released == 0b01
    result = ledger.send(ledger.bert, Sponsor(ledger.contract_id(ledger.bert), ONE, (1).to_bytes(8, "little")))
    assert result.code == "stripe-released"
    ledger.assert_sound()


def test_unsponsored_epochs_come_back_when_the_notice_is_over(ledger: Storage) -> None:
    ledger.store()
    before, sponsor = ledger.contract().escrow, entry_of(ledger)
    ledger.pass_until(4)
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE]))  # epoch 3 is the last before the notice
    ledger.pass_until(4 + NOTICE)
    assert ledger.contract().escrow == before
    ledger.pass_until(5 + NOTICE)
    assert ledger.contract().escrow == before + sponsor.prepaid + sponsor.reserve - charged(2 + NOTICE)


@pytest.mark.parametrize("leave", ["unsponsor", "cancel"])
def test_who_joins_and_leaves_at_once_pays_the_fee_and_the_notice(ledger: Storage, leave: str) -> None:
    def wealth() -> int:
        return balance(ledger.state, ledger.anna.public) + ledger.contract().escrow

    before, name, epochs = wealth(), ledger.contract_id(), 1 + NOTICE
    ledger.store()
    ledger.ok(ledger.anna, Unsponsor(name, [ONE]) if leave == "unsponsor" else CancelContract(name))
    settle(ledger)
    ledger.pass_until(9)
    assert not is_stored(ledger) and sum(collected(ledger).values()) == 3 * paid(epochs)
    assert before - wealth() == charged(epochs) + -(-charged(TERM) * 2 // 100)
    ledger.assert_sound()


def test_two_contracts_that_take_turns_pay_for_every_epoch(ledger: Storage) -> None:
    """Each joins for as little as it can and leaves at once, so that the segment always has a sponsor."""
    hot = contract_id(ledger.anna.public, "hot")
    ledger.ok(ledger.anna, OpenContract("hot", 2, 1, TERM, PRICE_MAX, TOKEN))
    _, chosen = ledger.store()
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE]))
    for epoch in range(1, 10):
        ledger.pass_until(epoch)
        set_price(ledger, PRICE)
        turn = hot if epoch % 2 else ledger.contract_id()
        ledger.ok(ledger.anna, Sponsor(turn, ONE, ALL.to_bytes(8, "little")))
        ledger.ok(ledger.anna, Unsponsor(turn, [ONE]))
    ledger.pass_until(11)  # through epoch 9
    assert collected(ledger) == dict.fromkeys(chosen, paid(8))
    ledger.assert_sound()


@pytest.mark.parametrize(("stripes", "released"), [(0b01, 0b10), (0b10, 0), (ALL, 0)])
def test_who_joins_in_a_stripes_last_epoch_keeps_it_without_a_gap(ledger: Storage, stripes: int, released: int) -> None:
    _, chosen = ledger.store()
    ledger.sponsor(ledger.bert, 0b01)
    ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE]))
    ledger.ok(ledger.anna, OpenContract("hot", 2, 1, TERM, PRICE_MAX, TOKEN))
    ledger.pass_until(3 + NOTICE)
    set_price(ledger, PRICE)
    ledger.ok(ledger.anna, Sponsor(contract_id(ledger.anna.public, "hot"), ONE, stripes.to_bytes(8, "little")))
    assert ledger.segment().sponsors[-1].start_epoch == entry_of(ledger).end_epoch
    ledger.pass_until(8 + NOTICE)  # four epochs after that end
    assert ledger.segment().released == released
    assert collected(ledger) == dict.fromkeys(chosen, paid(1 + NOTICE + (2 if released else 4)))
    ledger.assert_sound()


@pytest.mark.parametrize(("stripes", "code"), [(0, "no-stripes"), (0b100, "no-such-stripe")])
def test_impossible_stripes_are_not_sponsored(ledger: Storage, stripes: int, code: str) -> None:
    ledger.store()
    body = Sponsor(ledger.contract_id(ledger.bert), ONE, stripes.to_bytes(8, "little"))
    assert ledger.send(ledger.bert, body).code == code


def test_sponsoring_above_the_limit_is_refused(ledger: Storage) -> None:
    ledger.store()
    ledger.ok(ledger.bert, SetContract(ledger.contract_id(ledger.bert), TERM, PRICE - 1))
    body = Sponsor(ledger.contract_id(ledger.bert), ONE, ALL.to_bytes(8, "little"))
    assert ledger.send(ledger.bert, body).code == "price-above-limit"


def test_a_segment_has_no_more_sponsors_than_the_parameters_allow() -> None:
    ledger = Storage(params=small_params(segment_sponsors_max=2))
    for key in (ledger.anna, ledger.operators[0], ledger.operators[1]):
        ledger.open(key)
    ledger.store()
    ledger.sponsor(ledger.operators[0])
    body = Sponsor(ledger.contract_id(ledger.operators[1]), ONE, ALL.to_bytes(8, "little"))
    assert ledger.send(ledger.operators[1], body).code == "too-many-sponsors"
    ledger.sponsor(ledger.operators[0])  # who is one already is no new one


def test_extending_charges_the_new_epochs_at_the_present_price_and_leaves_the_old_ones(ledger: Storage) -> None:
    ledger.store()
    ledger.pass_until(7)  # six epochs are left
    before, today = ledger.contract().escrow, ledger.state.chain.lane(SSN).price
    ledger.ok(ledger.anna, ExtendSegments(ledger.contract_id(), [ONE], 4))
    sponsor, mean = entry_of(ledger), (6 * PRICE + 4 * today) // 10
    assert today < PRICE and (sponsor.price, sponsor.end_epoch, sponsor.prepaid) == (mean, 1 + TERM + 4, 3 * mean * 10 // 2)
    cost = 3 * today * 4 // 2
    assert before - ledger.contract().escrow == cost + cost * 2 // 100 + cost // 10
    ledger.pass_until(TERM + 10)
    ledger.assert_sound()
    assert ledger.contract().segments == 0


def endow_the_escrow(ledger: Storage, amount: int) -> None:
    """A converted ledger's escrow may hold money that came from the endowment. No transaction puts it there now."""
    name, contract = ledger.contract_id(), ledger.contract()
    ledger.ok(ledger.bert, Endow(name, amount))
    ledger.state.put(ENDOWMENTS, name, replace(ledger.state.find(ENDOWMENTS, name), pool=0, spent=amount))
    ledger.state.put(CONTRACTS, name, replace(contract, escrow=contract.escrow + amount, endowed=amount))
    ledger.state.keep()
    ledger.commit()


def test_extending_is_the_publishers_unless_an_endowment_stands_behind_it(ledger: Storage) -> None:
    ledger.store()
    body = ExtendSegments(ledger.contract_id(), [ONE], 1)
    assert ledger.send(ledger.bert, body).code == "not-the-publisher"
    endow_the_escrow(ledger, TOKEN)
    ledger.ok(ledger.bert, body)
    assert ledger.contract().endowed < TOKEN
    ledger.assert_sound()


def test_a_strangers_extension_spends_the_endowments_money_and_none_of_the_publishers(ledger: Storage) -> None:
    ledger.store()
    ledger.ok(ledger.bert, Endow(ledger.contract_id(), 1))
    ledger.to_epoch(3)
    before = ledger.contract().escrow
    assert ledger.send(ledger.bert, ExtendSegments(ledger.contract_id(), [ONE], 50)).code == "not-endowed"
    assert ledger.contract().escrow == before


def test_what_an_endowment_gave_pays_rent_and_cannot_be_withdrawn(ledger: Storage) -> None:
    ledger.store()
    name = ledger.contract_id()
    endow_the_escrow(ledger, 500 * TOKEN)
    contract = ledger.contract()
    own = contract.escrow - contract.endowed
    assert ledger.send(ledger.anna, WithdrawEscrow(name, own + 1)).code == "endowed"
    ledger.ok(ledger.anna, WithdrawEscrow(name, own))
    ledger.ok(ledger.anna, CancelContract(name))
    assert not [event for event in ledger.named("refund") if event.detail == "contract cancelled"]
    pool = ledger.state.find(ENDOWMENTS, name)
    assert pool is not None and (pool.pool, pool.spent) == (500 * TOKEN, 0)
    ledger.assert_sound()


def test_a_contract_extends_only_what_it_sponsors(ledger: Storage) -> None:
    ledger.store()
    assert ledger.send(ledger.bert, ExtendSegments(ledger.contract_id(ledger.bert), [ONE], 1)).code == "not-sponsored"


# -- subsidy and emission -----------------------------------------------------------------------------------------------------


def test_the_subsidy_is_ninety_percent_of_the_burned_fee_for_epochs_that_passed(ledger: Storage) -> None:
    _, chosen = ledger.store()
    ledger.pass_until(9, missing={5: [chosen[1]]})
    assert ledger.state.chain.subsidy_due == 3 * (paid(1) * 144 // 10_000)  # 2 % of the rent, 80 % of that, and 90 %
    assert collected(ledger) == {chosen[0]: paid(6), chosen[1]: paid(5), chosen[2]: paid(6)}
    assert ledger.earned("subsidy") == {number: pay * 144 // 10_000 for number, pay in ledger.earned().items()}
    ledger.pass_until(TERM + GRACE + 3)
    collected(ledger)
    chain = ledger.state.chain
    assert chain.minted == sum(ledger.earned("subsidy").values()) <= chain.burned_for_subsidy * 9 // 10
    assert chain.subsidy_due == 0


def test_what_was_minted_is_no_more_in_the_budget(ledger: Storage) -> None:
    ledger.store()
    ledger.pass_until(5)
    collected(ledger)
    ledger.to_epoch(6)
    chain = ledger.state.chain
    assert chain.minted > 0
    assert chain.emission_budget + chain.minted == emission.released(ledger.params, chain.genesis_supply, 6)


def test_no_emission_means_no_subsidy() -> None:
    ledger = Storage(params=small_params(emission_rate=0))
    ledger.open()
    ledger.store()
    ledger.pass_until(5)
    assert sum(collected(ledger).values()) == 3 * paid(2) and ledger.state.chain.minted == 0


def test_emission_is_a_function_of_the_epoch_and_stays_below_the_cap() -> None:
    params = small_params()
    supply = params.supply_cap // 3
    amounts = [emission.released(params, supply, epoch) for epoch in [*range(200), 10**4, 10**6, 10**9, 1 << 40]]
    assert amounts[0] == 0
    assert amounts == sorted(amounts)
    assert amounts[1] == pytest.approx((params.supply_cap - supply) * 13_179_000 / 10**12, rel=1e-9)
    assert amounts[-1] <= params.supply_cap - supply
    half = emission.released(params, supply, 6 * 8766)  # the half-life: six years of hours
    assert half * 1000 // (params.supply_cap - supply) == 500


def test_a_pause_leaves_the_same_budget_as_stepping(ledger: Storage) -> None:
    leapt = Storage()
    for each in (ledger, leapt):
        each.state.set_chain(subsidy_due=10**18)
        each.state.keep()
    ledger.to_epoch(50)
    leapt.to_epoch(50, stepping=False)
    one, two = ledger.state.chain, leapt.state.chain
    assert (one.emission_budget, one.subsidy_scale_ppm) == (two.emission_budget, two.subsidy_scale_ppm)
    assert one.subsidy_scale_ppm == one.emission_budget * MILLION // 10**18 < MILLION


def test_a_segment_that_never_was_cannot_be_touched(ledger: Storage) -> None:
    with pytest.raises(Refused, match="no segment"):
        touch(ledger.state, ONE)
