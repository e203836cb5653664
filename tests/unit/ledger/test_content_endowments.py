"""The endowment of one content, an endowment's money after a cancellation, and segments with many sponsors."""

from __future__ import annotations

import pytest

from dds.ledger.notice import default_notice_epochs
from dds.ledger.records import CONTRACTS, ENDOWMENTS, SEGMENTS, Endowment
from dds.ledger.rules.content_endowments import endowed_contract_id
from dds.ledger.rules.gaps import parts
from dds.ledger.rules.rates import earned
from dds.primitives.cid import cid_of
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.wire.ledger import (
    CancelContract,
    ContentPart,
    Endow,
    EndowContent,
    ExtendSegments,
    SetRenewing,
    Settle,
    Sponsor,
    TopUp,
    Transfer,
    Unsponsor,
)
from tests.support.ledger.ledger_arena import EPOCH_MS, PRICE, Arena, arena_params, key_of

CONTENT = cid_of(b"an essay")
PUBLISHER, GIVER, OTHER = (key_of(f"publisher {number}") for number in range(3))
TERM = 4
STRIPE_TERM = 3 * PRICE // 2 * TERM * 112 // 100  # one of a segment's two stripes, with fee and reserve


def stored(count: int = 1, *, term: int = 6) -> tuple[Arena, list[bytes]]:
    arena = Arena(params=arena_params(endowed_term_epochs=TERM, grace_ms=EPOCH_MS), ask_percent=100)
    arena.tick()
    arena.open(PUBLISHER, term=term)
    arena.ok(PUBLISHER, SetRenewing(arena.contract_id(PUBLISHER), False))
    return arena, arena.store(PUBLISHER, count)


def gift(name: bytes, amount: int, key: SigningKey = GIVER, stripes: int = 1) -> EndowContent:
    return EndowContent(CONTENT, [ContentPart(name, stripes.to_bytes(8, "little"))], amount, key.public)


def pool(arena: Arena, contract: bytes) -> Endowment:
    return arena.state.find(ENDOWMENTS, contract)


def test_it_keeps_its_own_stripes_after_the_publisher_has_gone_until_it_runs_out() -> None:
    arena, (name, other) = stored(2)
    assert arena.do(GIVER, gift(name, STRIPE_TERM - 1)).code == "too-small"
    arena.ok(GIVER, gift(name, 3 * STRIPE_TERM))
    arena.ok(OTHER, gift(name, STRIPE_TERM, OTHER))
    contract = endowed_contract_id(CONTENT, gift(name, 1).parts)
    assert (pool(arena, contract).pool, pool(arena, contract).manifest_key) == (3 * STRIPE_TERM, GIVER.public)
    arena.turn(14)
    assert arena.segment(other) is None
    assert (arena.segment(name).released, [each.contract for each in arena.segment(name).sponsors]) == (2, [contract])
    arena.turn(14)
    assert arena.segment(name) is None and pool(arena, contract).pool < STRIPE_TERM
    assert {event.segment for event in arena.named("endowment")} == {name}
    arena.assert_sound()


def test_nobody_can_spend_it_on_anything_else_or_end_it() -> None:
    arena, (name, other) = stored(2)
    arena.ok(GIVER, gift(name, TOKEN))
    contract = endowed_contract_id(CONTENT, gift(name, 1).parts)
    for key in (GIVER, PUBLISHER):
        for body in (Sponsor(contract, other, bytes([1, *[0] * 7])), Unsponsor(contract, [name]), CancelContract(contract)):
            assert arena.do(key, body).code == "not-the-publisher"
    assert arena.do(OTHER, ExtendSegments(contract, [name], 1)).code == "price-above-limit"
    assert arena.do(OTHER, TopUp(contract, 1)).code == "no-escrow"
    for lookalike in (gift(other, STRIPE_TERM, OTHER), gift(name, STRIPE_TERM, OTHER, stripes=2)):
        arena.ok(OTHER, lookalike)
    assert (pool(arena, contract).given, pool(arena, contract).spent) == (TOKEN, STRIPE_TERM)
    assert arena.state.find(CONTRACTS, contract).segments == 1


@pytest.mark.parametrize("extends_first", [False, True])
def test_a_publisher_who_cancels_cannot_take_its_contracts_endowment_or_burn_it_in_fees(extends_first: bool) -> None:
    arena, (name,) = stored(term=8)
    contract = arena.contract_id(PUBLISHER)
    arena.ok(GIVER, Endow(contract, TOKEN))
    arena.turn(11)
    before, spent = arena.wealth(PUBLISHER), pool(arena, contract).spent
    assert spent
    if extends_first:
        arena.ok(PUBLISHER, ExtendSegments(contract, [name], 1))
    arena.ok(PUBLISHER, CancelContract(contract))
    for _ in range(10):
        arena.ok(PUBLISHER, Settle([name]))
    assert arena.wealth(PUBLISHER) <= before and pool(arena, contract).spent < 1.5 * spent
    arena.assert_sound()
    end = arena.segment(name).sponsors[0].end_epoch
    arena.turn(2)
    arena.ok(PUBLISHER, Settle([name]))
    assert arena.segment(name).sponsors[0].end_epoch == end, "the term that the pool has paid runs to its end"


def test_a_term_that_the_endowment_alone_has_paid_gets_no_notice() -> None:
    arena, (name,) = stored(term=50)
    arena.ok(GIVER, Endow(arena.contract_id(PUBLISHER), TOKEN))
    arena.ok(PUBLISHER, CancelContract(arena.contract_id(PUBLISHER)))
    arena.ok(PUBLISHER, Settle([name]))
    arena.turn(default_notice_epochs(arena.params) + 4)
    arena.ok(PUBLISHER, Settle([name]))
    (entry,) = arena.segment(name).sponsors
    assert entry.end_epoch > 50 and not entry.is_cancelled and len(arena.named("endowment")) == 1


def test_a_strangers_dust_cannot_undo_a_removal_with_the_publishers_prepaid_rent() -> None:
    arena, (name,) = stored(term=20)
    contract = arena.contract_id(PUBLISHER)
    arena.ok(GIVER, Endow(contract, 1))
    arena.ok(PUBLISHER, Unsponsor(contract, [name]))
    assert arena.do(GIVER, ExtendSegments(contract, [name], 15)).code == "not-the-publisher"
    arena.turn(8)
    assert arena.segment(name) is None
    arena.assert_sound()


def test_a_publisher_who_cancels_gets_its_own_rent_back_on_every_segment() -> None:
    arena, names = stored(3, term=50)
    arena.ok(GIVER, Endow(arena.contract_id(PUBLISHER), TOKEN))
    arena.ok(PUBLISHER, CancelContract(arena.contract_id(PUBLISHER)))
    arena.ok(PUBLISHER, Settle(sorted(names)))
    paid = 1 + default_notice_epochs(arena.params)
    arena.turn(paid + 3)
    refunds = [event.delta for event in arena.named("refund") if event.segment]
    assert paid < 50 and refunds == [3 * PRICE * 50 * 110 // 100 - 3 * PRICE * paid] * 3
    assert all(arena.segment(name).sponsors for name in names)


def test_many_sponsors_share_a_segment_and_its_holders_earn_exactly_its_rent() -> None:
    most = 64
    arena, (name,) = stored(term=50)
    for number in range(most):
        key = key_of(f"sponsor {number}")
        arena.ok(GIVER, Transfer(key.public, TOKEN))
        arena.open(key, term=50, deposit=TOKEN)
        joined = arena.do(key, Sponsor(arena.contract_id(key), name, (3).to_bytes(8, "little")))
        assert joined.code == ("" if number < most - 1 else "too-many-sponsors")
    arena.turn(4)
    holder = arena.segment(name).assignments[0].node
    before = earned(arena.state, holder)
    arena.turn(5)
    assert earned(arena.state, holder) - before == 5 * PRICE
    shares = parts(arena.state.find(SEGMENTS, name), 0)
    assert len(shares) == most and max(shares) - min(shares) <= MIB, "at most one 840th of the index apart"
    arena.assert_sound()
