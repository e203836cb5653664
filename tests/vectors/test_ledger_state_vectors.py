"""Frozen bytes of the ledger's state: another implementation must come to the same roots, proofs and heads."""

from __future__ import annotations

import hashlib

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
HISTORY_ROOT = "ccff5f3e8eef3289762102ea713fef1467b50c64822052189a0586d0ae0ed0b7"  # as dds 0.4 makes it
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


def test_storing_losing_being_away_and_being_caught_give_the_root_that_they_gave(rules_11) -> None:
    ledger = Storage(7, params=small_params(down_epochs=4, gone_epochs=9, reservation_epochs=60))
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
    tree = BucketTree()
    tree.update(ledger.base)
    assert tree.root.hex() == HISTORY_ROOT


def test_a_nodes_name_is_sent_and_kept_as_it_was() -> None:
    """The recorded blocks name no node."""
    ledger = Ledger()
    assert encode(NameNode(1, "attic")).hex() == "931c01a56174746963"
    assert ledger.send(ledger.nodes[1], NameNode(1, "attic")).ok
    ledger.commit()
    assert ledger.base[b"A" + ledger.nodes[1].public].hex() == "91a56174746963"
