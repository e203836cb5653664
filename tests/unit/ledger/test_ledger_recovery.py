"""Held segments are registered again only after a reported rollback, with consent and within the spread rules."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.records import ROLLBACKS, Holding, recovery_id
from dds.primitives.hashing import sha256
from dds.wire.ledger import AddReceipts, Redraw, RegisterHeld, ReportRollback, RetireNode, SetContract
from tests.support.ledger.ledger_committee import key_of, small_params
from tests.support.ledger.ledger_storage import DEPOSIT, RECORD, SLOT, TERM, Storage

SPAN = 5


def opened(reporters: Sequence[int] = (4, 5, 6)) -> Storage:
    ledger = Storage(params=small_params(recovery_epochs=SPAN, reservation_epochs=2))
    ledger.open()
    for number in reporters:
        ledger.ok(ledger.nodes[number], ReportRollback())
    return ledger


def held(ledger: Storage, holders: Sequence[int] = (4, 5, 6), epoch: int | None = None, **changes: Any) -> RegisterHeld:
    epoch = ledger.epoch if epoch is None else epoch
    identifier = recovery_id(ledger.state.chain.network, ledger.contract_id(), epoch, sha256(b"one"), RECORD)
    receipts = [ledger.receipt(index, number, identifier) for index, number in enumerate(holders)]
    return RegisterHeld(ledger.contract_id(), epoch, 3 * TERM, ledger.entry(identifier, receipts, **changes))


def code(ledger: Storage, body: Any) -> str:
    return ledger.send(ledger.anna, body).code


def test_holders_are_active_and_paid_for_the_term_asked_for() -> None:
    ledger = opened()
    price = ledger.state.chain.lane("ssn").price
    ledger.ok(ledger.anna, held(ledger))
    assert [(each.node, each.state) for each in ledger.segment().assignments] == [(n, Holding.ACTIVE) for n in (4, 5, 6)]
    assert ledger.contract().escrow == DEPOSIT - rent.quote(ledger.params, [6 * SLOT], price, 3 * TERM).total
    assert ledger.contract().term_epochs == TERM and ledger.node(4).pool_locked > 0
    assert code(ledger, held(ledger, (7, 8, 9))) == "segment-exists"
    ledger.assert_sound()


def test_recovery_needs_recent_reports_of_more_than_a_third_of_the_storage_bond() -> None:
    ledger = opened((0, 1, 2, 3, 4, 5))  # the witnesses, and two of six that store
    assert code(ledger, held(ledger)) == "no-rollback"
    assert ledger.send(ledger.operators[4], ReportRollback()).code == "known-already"
    assert code(ledger, ReportRollback()) == "not-an-operator"
    ledger.to_epoch(SPAN)
    ledger.ok(ledger.nodes[6], ReportRollback())
    assert ledger.state.find(ROLLBACKS) is None
    for number in (4, 5):
        ledger.ok(ledger.nodes[number], ReportRollback())
    ledger.to_epoch(2 * SPAN - 1)
    assert code(ledger, held(ledger, (4,))) == "too-few-holders"
    ledger.to_epoch(2 * SPAN)
    assert code(ledger, held(ledger)) == "no-rollback"


def test_receipts_hold_for_one_payer_encoding_and_time() -> None:
    ledger = opened()
    ledger.open(ledger.bert)
    ledger.to_epoch(2)
    stolen = replace(held(ledger), contract=ledger.contract_id(ledger.bert))
    assert ledger.send(ledger.bert, stolen).code == "bad-receipt"
    assert code(ledger, stolen) == "not-the-publisher"
    assert code(ledger, held(ledger, encoding_hash=sha256(b"other"))) == "bad-receipt"
    assert code(ledger, held(ledger, segment_root=sha256(b"other"))) == "bad-receipt"
    assert code(ledger, held(ledger, (4, 5, 4))) == "node-twice"
    assert code(ledger, held(ledger, epoch=3)) == "too-early"
    assert code(ledger, held(ledger, epoch=0)) == "reservation-expired"
    ledger.ok(ledger.anna, SetContract(ledger.contract_id(), TERM, 1))
    assert code(ledger, held(ledger, epoch=1)) == "price-above-limit"


@pytest.mark.parametrize("fault", ["shares an operator", "retires", "is not registered"])
def test_a_holder_that_no_draw_would_take_is_left_out_and_repair_fills_its_index(fault: str) -> None:
    ledger = opened()
    if fault == "shares an operator":
        ledger.state.put_node(replace(ledger.node(6), subnet=ledger.node(5).subnet, operator=ledger.node(5).operator))
        ledger.state.keep()
        ledger.commit()
    elif fault == "retires":
        ledger.ok(ledger.nodes[6], RetireNode(6))
    else:
        ledger.nodes.append(key_of("stranger"))
    ledger.ok(ledger.anna, held(ledger, (4, 5, 10 if fault == "is not registered" else 6)))
    assert [each.state for each in ledger.segment().assignments] == [Holding.ACTIVE, Holding.ACTIVE, Holding.FREED]
    assert [event.node for event in ledger.named("holder-left-out")] == ([] if fault == "is not registered" else [6])
    assert ledger.named("segment-recovered")[0].detail.startswith("2 of 3 holders, not drawn; too few regions")
    ledger.ok(ledger.anna, Redraw(sha256(b"one"), [2]))
    ledger.ok(ledger.anna, AddReceipts(sha256(b"one"), [ledger.late_receipt(2)]))
