"""What money and stolen keys achieve on the ledger. Source: docs/threat-model.md."""

import pytest
from msgspec.structs import replace

from dds.ledger.machine import Context, apply_block
from dds.ledger.money import balance
from dds.ledger.params import Params
from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from dds.wire.audit import LeafStatement, open_message, sign_answer
from dds.wire.codec import decode, encode
from dds.wire.evidence import InvalidAnswer, WitnessEquivocation, encode_evidence
from dds.wire.signed import Signed
from tests.support.ledger.ledger_committee import BOND, key_of, small_params
from tests.support.ledger.ledger_storage import Storage

THIEF = key_of("thief")
SEGMENT = sha256(b"one")  # what `Storage.store` registers


@pytest.fixture
def ledger():
    made = Storage(3, params=small_params(committee_max=Params().committee_max), witnesses=4)
    made.open(term=100)
    return made


def test_a_transaction_in_the_name_of_another_account_moves_nothing(ledger):
    own = wire.sign_tx(THIEF, ledger.state.chain.network, 0, wire.Transfer(THIEF.public, 1))
    forged = encode(replace(decode(own, Signed, max_bytes=len(own)), key=ledger.operators[0].public))
    (result,) = apply_block(ledger.state, [forged], Context(1, ledger.epoch * ledger.params.epoch_ms)).results
    assert (result.code, balance(ledger.state, THIEF.public)) == ("integrity", 0)


def test_a_node_key_withdraws_no_stake(ledger):
    for body, code in ((wire.Unbond(1), "no-such-operator"), (wire.DrainPool(4, 1), "not-the-operator")):
        assert ledger.send(ledger.nodes[4], body).code == code
        ledger.ok(ledger.operators[4], body)


def robbed(ledger):
    """The number of a holder whose key the thief has."""
    _, (victim, *_) = ledger.store()
    ledger.ok(ledger.anna, wire.Transfer(THIEF.public, 1))
    ledger.to_epoch(ledger.epoch + 8)
    return victim


def frame(ledger, victim, epoch):
    false = encode(LeafStatement(SEGMENT, ledger.segment().segment_root, 0, 0, 0, b"false", sha256(b"false"), [], []))
    answer = sign_answer(ledger.nodes[victim], ledger.state.chain.network, epoch, bytes(32), [false])
    ledger.ok(THIEF, wire.SubmitEvidence(encode_evidence(InvalidAnswer(open_message(answer).signed, false))))


def test_a_node_key_costs_one_fine_for_each_jail_term_and_rewards_no_thief(ledger):
    victim = robbed(ledger)
    reports = (wire.WitnessReport(ledger.epoch, passed, [], b"", b"") for passed in (b"\1", b"\2"))
    both = (wire.sign_tx(ledger.nodes[victim], ledger.state.chain.network, 0, each) for each in reports)
    ledger.ok(THIEF, wire.SubmitEvidence(encode_evidence(WitnessEquivocation(*both))))
    assert ledger.operator(victim).bond == BOND * 95 // 100
    for past in range(ledger.epoch - 7, ledger.epoch):
        frame(ledger, victim, past)
    ledger.to_epoch(free := ledger.operator(victim).jailed_until)
    frame(ledger, victim, free - 1)
    assert (ledger.operator(victim).bond, ledger.operator(victim).jailed_until) == (BOND // 2, free)
    frame(ledger, victim, free)
    assert ledger.operator(victim).bond == BOND // 4
    assert balance(ledger.state, THIEF.public) == 1


def test_a_retired_node_is_not_fined_again(ledger):
    victim = robbed(ledger)
    frame(ledger, victim, ledger.epoch)
    ledger.ok(ledger.operators[victim], wire.RetireNode(victim))
    ledger.to_epoch(free := ledger.operator(victim).jailed_until)
    frame(ledger, victim, free)
    assert (ledger.operator(victim).bond, ledger.operator(victim).jailed_until) == (BOND // 2, free)


def test_a_node_key_never_costs_the_other_nodes_parts_of_the_bond(ledger):
    victim = robbed(ledger)
    operator = ledger.operators[victim]
    for node in map(key_of, "abc"):
        consent = node.sign_tagged(wire.CONSENT_TAG, ledger.state.chain.network, operator.public)
        ledger.ok(operator, wire.RegisterNode(node.public, consent, ["witness"], "r", "s", 0, operator.public, 1, 9, 0))
    for terms in range(1, 5):
        frame(ledger, victim, ledger.epoch)
        assert ledger.operator(victim).bond == BOND * 3 // 4 + (BOND // 4 >> terms)
        ledger.to_epoch(ledger.operator(victim).jailed_until)
