"""Frozen bytes of the ledger's state: another implementation must come to the same roots, proofs and heads."""

from __future__ import annotations

import hashlib

import pytest

from dds.ledger.tree import BucketTree, verify_proof
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.wire.codec import decode, encode
from dds.wire.ledger import AddReceipts, Loss, LossFound, NameNode, Redraw, ReportLoss
from dds.wire.ledger_api import Head, Proof, open_head, sign_head
from tests.support.ledger.ledger_committee import Ledger, small_params
from tests.support.ledger.ledger_storage import Storage

ENTRIES = {b"a": b"1", b"ab": b"", b"\x00" * 128: b"\xff" * 300}
EMPTY_ROOT = "d83389ac9a207fb7dbdc492fbb56b9482f19170699e224be64694cc885a3a2a2"
ROOT = "bbcf20a7766608d37ea0fac5ea6ff4008d37016dba30e18935c5241a9a448db4"
PROOF_SHA256 = "8dc9d11ebc6286e588773e60fa57ecc3e602c85103f2b730f63e3b018d71045b"
ONE = sha256(b"one")
ROOT_UNDER = {  # by rules: of `history_under`, as releases that know no later ones make it
    1: "aee8a86e3cca4ed66365c8a8ffb0e50b50bad1103f553fc6c9723ec0c7bb6f54",
    2: "f20aebb6f242e31cdf7bb6d187ec8e578efc97c57ba051d51deb2bedadf87156",
    3: "e5f712328458f99d22d97560eedf083f6287a6e28a519f88a7a9db6d51898cb1",
    4: "48f7c6151bdab57da4f515caf34e912f038b52b1a3fa9c619e097676c6d49a10",
    5: "a7ddb4f9c7c702fdf6ad5f55e88e1033dcb014a81384f3bc98f3cbc95b6b2882",
}
HEAD_SHA256 = "2dcca9a532a4f2fb867363544c0f2c28b93b8812740faab8503fcebe50464cbe"


def test_roots_and_proofs_are_as_they_were() -> None:
    tree = BucketTree()
    assert tree.root.hex() == EMPTY_ROOT
    tree.update(ENTRIES)
    assert tree.root.hex() == ROOT
    raw = encode(tree.prove(b"ab"))
    assert hashlib.sha256(raw).hexdigest() == PROOF_SHA256
    assert verify_proof(decode(raw, Proof), b"ab", b"", bytes.fromhex(ROOT))


def test_a_head_is_signed_as_it_was() -> None:
    head = Head(1, "test", bytes(32), "embedded", 7, 1_700_000_003_600, 3, 1000, 1_700_000_000_000, bytes(32))
    signed = sign_head(SigningKey(b"h" * 32), head)
    assert hashlib.sha256(signed).hexdigest() == HEAD_SHA256
    assert open_head(signed, "test") == (head, SigningKey(b"h" * 32).public)


def history_under(rules: int) -> Storage:
    """Storing, losing, being away and being caught, as rules 1 and 2 know it."""
    ledger = Storage(7, params=small_params(down_epochs=4, gone_epochs=9, reservation_epochs=60), rules=rules)
    ledger.to_epoch(1)
    ledger.open(term=30)
    ledger.open(ledger.bert, term=9)
    ledger.store()
    ledger.store(b"two")
    ledger.store(b"three", ledger.bert)
    ledger.pass_until(5)
    lost, silent, found = (each.node for each in ledger.segment().assignments)
    ledger.ok(ledger.nodes[lost], ReportLoss([Loss(ONE, 0)]))
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    ledger.ok(ledger.bert, AddReceipts(ONE, [ledger.late_receipt(0)]))
    ledger.pass_until(12, missing={epoch: [silent] for epoch in range(5, 12)})
    ledger.ok(ledger.bert, Redraw(ONE, [1]))
    ledger.pass_until(22, missing={epoch: [silent] for epoch in range(12, 22)})
    epoch = ledger.epoch
    for witness in ledger.seated(epoch):
        ledger.report(witness, epoch, list(ledger.storing), losses=[LossFound(found, ONE, 2)])
    ledger.to_epoch(60, stepping=False)
    return ledger


@pytest.mark.parametrize("rules", ROOT_UNDER)
def test_a_ledger_that_keeps_older_rules_comes_to_the_root_that_older_releases_make(rules: int) -> None:
    tree = BucketTree()
    tree.update(history_under(rules).base)
    assert tree.root.hex() == ROOT_UNDER[rules]


def test_a_nodes_name_is_sent_and_kept_as_it_was() -> None:
    """The recorded blocks of rules 11 name no node."""
    ledger = Ledger(rules=11)
    assert encode(NameNode(1, "attic")).hex() == "931c01a56174746963"
    assert ledger.send(ledger.nodes[1], NameNode(1, "attic")).ok
    ledger.commit()
    assert ledger.base[b"A" + ledger.nodes[1].public].hex() == "91a56174746963"
