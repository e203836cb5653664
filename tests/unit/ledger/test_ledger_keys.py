"""A copied working key takes only its balance, and its heir gets everything else as it was."""

from __future__ import annotations

from typing import get_args

import pytest

from dds.ledger.money import balance
from dds.ledger.records import Course
from dds.ledger.rules.key_powers import POWERS
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.wire import ledger as wire
from tests.support.ledger.ledger_storage import ALL, DEPOSIT, PRICE_MAX, Storage
from tests.unit.ledger.test_ledger_notice import NOTICE, YEAR, stored, wait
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
