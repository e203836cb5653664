"""A payment for stripes holds only for the encoding that its sender has seen."""

import pytest
from msgspec import msgpack

from dds.ledger.machine import is_used
from dds.ledger.records import ACCOUNTS
from dds.primitives.money import TOKEN
from dds.wire.ledger import ContentPart, EndowContent, Pay, Prepay, SponsorReads, Tx, open_tx, sign_tx
from tests.unit.ledger.test_content_endowments import CONTENT, GIVER, TERM, stored

FIRST = (1).to_bytes(8, "little")
PAYMENTS = {
    "rent": lambda arena, part: Pay(Prepay(arena.contract_id(GIVER), [part]), TOKEN, TOKEN, term_epochs=TERM),
    "reads": lambda arena, part: SponsorReads(CONTENT, [part], TOKEN, TOKEN, TERM, [], 0),
    "endowment": lambda arena, part: EndowContent(CONTENT, [part], TOKEN, GIVER.public),
}


def with_giver():
    arena, (name,) = stored()
    arena.open(GIVER, term=TERM)
    return arena, name


@pytest.mark.parametrize("payment", PAYMENTS.values(), ids=list(PAYMENTS))
def test_it_is_refused_for_another_encoding(payment):
    arena, name = with_giver()
    assert arena.do(GIVER, payment(arena, ContentPart(name, FIRST, b"r" * 32))).code == "other-encoding"
    arena.ok(GIVER, payment(arena, ContentPart(name, FIRST, arena.segment(name).segment_root)))


@pytest.mark.parametrize("payment", PAYMENTS.values(), ids=list(PAYMENTS))
def test_under_rules_11_it_is_malformed_as_for_release_0_4(rules_11, payment):
    arena, name = with_giver()
    body = payment(arena, ContentPart(name, FIRST, arena.segment(name).segment_root))
    before = arena.state.find(ACCOUNTS, GIVER.public)
    assert not is_used(arena.state, Tx(b"", GIVER.public, before.nonce, body))
    assert arena.do(GIVER, body).code == "format" and arena.state.find(ACCOUNTS, GIVER.public) == before
    plain = payment(arena, ContentPart(name, FIRST))
    assert msgpack.encode([name, FIRST]) in sign_tx(GIVER, "net", 0, plain), "the form of release 0.4"
    assert open_tx(sign_tx(GIVER, "net", 0, plain), "net").body == plain
    arena.ok(GIVER, plain)
