"""Holders widen a segment step by step, to encodings that its publisher has named, out of its renewal budget."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from dds.ledger import money
from dds.ledger.awaited import members
from dds.ledger.records import NODES, RENEWAL_BUDGETS, number_key
from dds.placement.roles import SSN
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN
from dds.wire.ledger import AllowWidening, Encoding, Endow, SetRenewalBudget, SetRenewing, StripeRun, Transfer, WithdrawEscrow
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import SLOT, Storage
from tests.unit.ledger.test_ledger_tiering import COLD, LEASE, ONE, TERM, WARM, Tiered

WIDE = Encoding("wide", sha256(b"wide root"), sha256(b"wide record"), [StripeRun(2, 2, 2, SLOT)], bytes(64))
WIDER = Encoding("wide", sha256(b"wider root"), sha256(b"wider record"), [StripeRun(1, 4, 4, SLOT)], bytes(64))


class Widened(Tiered):
    def __init__(self) -> None:
        Storage.__init__(self, 12, params=small_params(reservation_epochs=LEASE, repair_turn_epochs=1))
        self.open(term=TERM)
        self.store()
        self.ok(self.anna, SetRenewalBudget(TOKEN))
        self.ok(self.anna, self.widening(WIDE, WIDER))
        self.pass_until(2)

    def widening(self, *wider: Encoding) -> AllowWidening:
        return AllowWidening(self.contract_id(), ONE, WARM, list(wider))

    def funds(self) -> int:
        return money.balance(self.state, self.anna.public)


def test_each_step_is_taken_once_and_counts_against_the_renewal_budget() -> None:
    ledger = Widened()
    before, escrow, funds = ledger.segment(), ledger.contract().escrow, ledger.funds()
    ledger.move()
    assert (ledger.segment().segment_root, ledger.segment().loss_tolerance) == (WIDE.segment_root, 2)
    ledger.vote()
    assert ledger.begin() == "too-early"
    ledger.pass_until(3)
    ledger.move()
    after, budget = ledger.segment(), ledger.state.find(RENEWAL_BUDGETS, ledger.anna.public)
    assert (after.segment_root, after.tiering) == (WIDER.segment_root, None)
    assert [(each.contract, each.end_epoch) for each in after.sponsors] == [
        (ledger.contract_id(), before.sponsors[0].end_epoch)
    ]
    spent = sum(event.amount for event in ledger.named("segment-moved"))
    assert budget is not None and sum(amount for _, amount in budget.paid) == spent == funds - ledger.funds() > 0
    assert ledger.contract().escrow == escrow


def test_the_budget_goes_on_renewing_a_widened_segment() -> None:
    ledger = Widened()
    ledger.move()
    ledger.ok(ledger.anna, WithdrawEscrow(ledger.contract_id(), ledger.contract().escrow))
    ledger.pass_until(TERM + 4)
    assert ledger.named("renewed") and not ledger.named("grace") and ledger.segment().loss_tolerance == 2
    ledger.assert_sound()


def test_nodes_above_the_price_fill_in_and_their_asks_are_noted() -> None:
    ledger = Widened()
    price, holders = ledger.state.chain.lane(SSN).price, members(ledger.segment())
    for node in [each for each in ledger.state.nodes() if SSN in each.roles and each.number not in holders]:
        ledger.state.put(NODES, number_key(node.number), replace(node, ask_price=price + 1))
    ledger.move()
    after = ledger.segment()
    dear = members(after) - holders
    assert dear and after.price == price and {each.node: each.price for each in after.asks} == dict.fromkeys(dear, price + 1)


def cost_of_a_step() -> int:
    ledger = Widened()
    ledger.move()
    return ledger.named("segment-moved")[0].amount


OBSTACLES: list[tuple[str, Callable[[Widened], object]]] = [
    ("no-budget", lambda ledger: SetRenewalBudget(0)),
    ("no-budget", lambda ledger: SetRenewing(ledger.contract_id(), False)),
    ("over-budget", lambda ledger: SetRenewalBudget(2 * cost_of_a_step() - 2)),
    ("over-budget", lambda ledger: Transfer(ledger.bert.public, ledger.funds() - cost_of_a_step() * 3 // 2)),
    ("endowed", lambda ledger: Endow(ledger.contract_id(), TOKEN)),
]


@pytest.mark.parametrize(("code", "change"), OBSTACLES)
def test_renewals_come_first_even_when_a_step_is_under_way(code: str, change: Callable[[Widened], object]) -> None:
    ledger = Widened()
    ledger.vote()
    assert not ledger.begin()
    ledger.ok(ledger.anna, change(ledger))
    assert ledger.finish() == code and ledger.segment().loss_tolerance == 1


def test_only_the_payer_consents_and_only_to_wider_encodings_in_the_same_lane() -> None:
    ledger = Widened()
    assert ledger.send(ledger.bert, ledger.widening(WIDE)).code == "not-the-publisher"
    assert ledger.send(ledger.anna, replace(ledger.widening(WIDER), present=WIDE)).code == "other-encoding"
    for wrong in ((WARM,), (WIDER, WIDE), (COLD,)):
        assert ledger.send(ledger.anna, ledger.widening(*wrong)).code == "bad-geometry"
