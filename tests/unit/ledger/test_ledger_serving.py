"""A node that a majority of the witnesses cannot read from is selected less often."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from dds.ledger.records import REFUSALS, number_key
from dds.ledger.rules.serving import serving_ppm
from dds.ledger.rules.standing import standing_of
from dds.ledger.rules.weights import Wanted, screen
from dds.primitives.money import MILLION
from dds.wire.ledger import ReportRefusals
from tests.support.ledger.ledger_storage import PRICE_MAX, Storage

NODE = 5


def stored(witnesses: int = 4) -> Storage:
    ledger = Storage(witnesses=witnesses)
    ledger.open(term=500)
    ledger.store()
    ledger.pass_until(1)
    return ledger


def accuse(ledger: Storage, witnesses: Sequence[int], epochs: int = 1) -> None:
    for _ in range(epochs):
        for number in witnesses:
            ledger.ok(ledger.nodes[number], ReportRefusals(ledger.epoch, [NODE]))
        ledger.pass_until(ledger.epoch + 1)
    ledger.pass_until(ledger.epoch + 1)


def serving(ledger: Storage) -> int:
    return serving_ppm(standing_of(ledger.state, NODE))


def weight(ledger: Storage) -> int:
    found = screen(ledger.state, Wanted("ssn", 1, PRICE_MAX, 1)).candidates
    return next(each.weight for each in found if each.node_id == ledger.nodes[NODE].public)


def test_refusals_cost_a_node_without_shares_only_placements_and_are_forgotten_slowly() -> None:
    ledger = stored()
    node, before = ledger.node(NODE), weight(ledger)
    assert not node.assignments, "test_retrievability.py has the holders"
    accuse(ledger, (0, 1, 2), epochs=18)
    assert serving(ledger) < MILLION // 10 and weight(ledger) < before // 100
    assert len(ledger.named("not-serving")) == 18
    assert ledger.node(NODE) == node and not ledger.named("withheld") and not ledger.named("slash")
    ledger.pass_until(ledger.epoch + 44)
    assert MILLION // 2 < serving(ledger) < MILLION * 6 // 10
    ledger.assert_sound()


@pytest.mark.parametrize(("witnesses", "accusing"), [(4, (0, 1)), (1, (0,))])
def test_half_of_the_witnesses_or_a_single_one_change_nothing(witnesses: int, accusing: Sequence[int]) -> None:
    ledger = stored(witnesses)
    accuse(ledger, accusing, epochs=2)
    assert serving(ledger) == MILLION and ledger.state.find(REFUSALS, number_key(1)) is None


def test_an_epoch_without_a_quorum_of_audit_reports_changes_no_score() -> None:
    ledger = stored()
    for number in range(4):
        ledger.ok(ledger.nodes[number], ReportRefusals(1, [NODE]))
    ledger.to_epoch(4)
    assert serving(ledger) == MILLION and ledger.state.find(REFUSALS, number_key(1)) is None


def test_only_the_committee_reports_each_member_once_and_in_time() -> None:
    ledger = stored()
    ledger.pass_until(3)
    ledger.ok(ledger.nodes[0], ReportRefusals(2, [NODE]))
    for sender, epoch, nodes, code in [
        (0, 2, [NODE], "already-reported"),
        (6, 2, [NODE], "not-a-witness"),
        (1, 2, [NODE, NODE], "not-ascending"),
        (1, 2, [99], "no-such-node"),
        (1, 1, [NODE], "report-too-late"),
        (1, 4, [NODE], "report-too-early"),
    ]:
        assert ledger.send(ledger.nodes[sender], ReportRefusals(epoch, nodes)).code == code
