"""What money and stolen keys achieve on the ledger. Source: docs/threat-model.md."""

import pytest
from msgspec.structs import replace

from dds.ledger.machine import Context, apply_block
from dds.ledger.money import balance
from dds.ledger.params import Params
from dds.ledger.records import Holding
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger.rules.witnesses import committee_of
from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from dds.wire.audit import LeafStatement, open_message, sign_answer
from dds.wire.codec import decode, encode
from dds.wire.evidence import InvalidAnswer, encode_evidence
from dds.wire.signed import Signed
from tests.support.ledger.ledger_committee import BOND, key_of, small_params
from tests.support.ledger.ledger_storage import Storage

THIEF = key_of("thief")
SEGMENT = sha256(b"one")  # what `Storage.store` registers


@pytest.fixture
def ledger():
    made = Storage(3, params=small_params(committee_max=Params().committee_max), rules=NEWEST, witnesses=4)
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


def test_a_node_key_forfeits_nearly_the_whole_bond_and_rewards_its_thief(ledger):
    _, (victim, *_) = ledger.store()
    ledger.ok(ledger.anna, wire.Transfer(THIEF.public, 1))
    root = ledger.segment().segment_root
    false = encode(LeafStatement(SEGMENT, root, 0, 0, 0, b"false", sha256(b"false"), [], []))
    ledger.to_epoch(ledger.epoch + 8)
    for past in range(ledger.epoch - 7, ledger.epoch):
        answer = sign_answer(ledger.nodes[victim], ledger.state.chain.network, past, bytes(32), [false])
        ledger.ok(THIEF, wire.SubmitEvidence(encode_evidence(InvalidAnswer(open_message(answer).signed, false))))
    assert ledger.operator(victim).bond < BOND // 100
    assert balance(ledger.state, THIEF.public) > BOND // 6


def test_enough_bonds_buy_a_quorum_of_witnesses_in_one_epoch(ledger):
    _, holders = ledger.store()
    bought, bond = [key_of(f"witness {number}") for number in range(8)], ledger.params.bond_min
    for node in bought:
        operator = key_of(node.public.hex())
        consent = node.sign_tagged(wire.CONSENT_TAG, ledger.state.chain.network, operator.public)
        ledger.ok(ledger.bert, wire.Transfer(operator.public, bond))
        ledger.ok(operator, wire.Bond(bond, ["r"]))
        ledger.ok(operator, wire.RegisterNode(node.public, consent, ["witness"], "r", "s", 0, operator.public, 1, 9, 0))
    ledger.to_epoch(ledger.epoch + 1)
    assert len(committee_of(ledger.state, ledger.epoch)) == 12
    invented = [wire.LossFound(holder, SEGMENT, holders.index(holder)) for holder in sorted(holders)]
    for node in bought:
        ledger.ok(node, wire.WitnessReport(ledger.epoch, b"", invented, b"", b""))
    assert {each.state for each in ledger.segment().assignments} == {Holding.FREED}
