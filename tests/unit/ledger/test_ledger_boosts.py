"""A boost widens a segment on its publisher's order, within the move budget, and ends without anybody's leave."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dds.primitives.money import MILLION, TOKEN
from dds.wire.ledger import BoostSegment, ForbidMoves, SetMoveBudget
from tests.unit.ledger.test_ledger_tiering import COLD, ONE, WARM
from tests.unit.ledger.test_ledger_widening import WIDE, WIDER, Widened

END = 5


class Boosted(Widened):
    def __init__(self, *, archives: bool = False) -> None:
        super().__init__()
        if archives:
            self.ok(self.anna, self.consent())
        self.suspended, self.order = self.tiering(), BoostSegment(self.contract_id(), ONE, WARM, WIDE, END)
        self.ok(self.anna, SetMoveBudget(TOKEN, MILLION))
        self.ok(self.anna, self.order)


@pytest.mark.parametrize("archives", [False, True])
def test_only_the_budget_pays_and_the_earlier_consent_resumes(archives: bool) -> None:
    ledger = Boosted(archives=archives)
    money = ledger.funds(), ledger.contract().escrow
    assert (ledger.begin(), ledger.finish(), ledger.segment().loss_tolerance) == ("", "", 2)
    ledger.ok(ledger.anna, replace(ledger.order, present=WIDE, other=WARM, until_epoch=END + 1))
    ledger.pass_until(END)
    ledger.vote(2)
    assert ledger.begin() == "too-early"
    ledger.pass_until(END + 1)
    ledger.move()
    assert (ledger.segment().segment_root, ledger.tiering()) == (WARM.segment_root, ledger.suspended)
    assert (ledger.funds(), ledger.contract().escrow) == money
    assert TOKEN - ledger.budget().pool == sum(event.amount for event in ledger.named("segment-moved")) > 0


def test_a_boost_that_the_budget_does_not_cover_lapses() -> None:
    ledger = Boosted()
    ledger.ok(ledger.anna, SetMoveBudget(1, MILLION))
    assert ledger.begin() == "over-budget"
    ledger.pass_until(END)
    ledger.ok(ledger.anna, SetMoveBudget(TOKEN, MILLION))
    assert ledger.begin() == "no-consent"
    ledger.vote(1)
    assert ledger.tiering() == ledger.suspended


def test_a_withdrawn_boost_returns_at_once_and_without_a_budget() -> None:
    ledger = Boosted()
    ledger.move()
    ledger.ok(ledger.anna, SetMoveBudget(0, MILLION))
    ledger.ok(ledger.anna, ForbidMoves([ONE]))
    ledger.pass_until(ledger.epoch + 1)
    ledger.move()
    assert (ledger.segment().segment_root, ledger.segment().tiering, ledger.budget().pool) == (WARM.segment_root, None, 0)


def test_only_the_payer_boosts_and_only_to_a_wider_encoding() -> None:
    ledger = Boosted()
    assert ledger.send(ledger.bert, ledger.order).code == "not-the-publisher"
    assert ledger.send(ledger.anna, replace(ledger.order, other=WIDER)).code == "other-encoding"
    ledger.ok(ledger.anna, ForbidMoves([ONE]))
    assert {ledger.send(ledger.anna, replace(ledger.order, other=wrong)).code for wrong in (WARM, COLD)} == {"bad-geometry"}
