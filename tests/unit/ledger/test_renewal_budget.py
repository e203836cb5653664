"""The ledger renews from the account, within the budget's limit."""

from msgspec.structs import replace

from dds.ledger.money import balance
from dds.ledger.records import RENEWAL_BUDGETS
from dds.ledger.rules.renewal_budget import draw
from dds.primitives.money import TOKEN
from dds.wire.ledger import SetRenewalBudget, SetRenewing, WithdrawEscrow
from tests.support.ledger.ledger_arena import PRICE, Arena, key_of

PUBLISHER = key_of("publisher 0")
TERM = 6
TERM_RENT = 3 * PRICE * TERM


def stored(limit: int) -> tuple[Arena, bytes]:
    arena = Arena()
    arena.tick()
    arena.open(PUBLISHER, term=TERM)
    (name,) = arena.store(PUBLISHER)
    arena.ok(PUBLISHER, WithdrawEscrow(arena.contract_id(PUBLISHER), arena.contract(PUBLISHER).withdrawable))
    arena.ok(PUBLISHER, SetRenewalBudget(limit))
    return arena, name


def test_it_renews_with_an_empty_escrow_until_it_is_turned_off() -> None:
    arena, name = stored(TOKEN)
    before = balance(arena.state, PUBLISHER.public)
    arena.turn(5 * TERM)
    paid = sum(amount for _, amount in arena.state.find(RENEWAL_BUDGETS, PUBLISHER.public).paid)
    assert arena.segment(name) is not None and before - balance(arena.state, PUBLISHER.public) == paid > 3 * TERM_RENT
    arena.ok(PUBLISHER, SetRenewalBudget(0))
    arena.turn(3 * TERM)
    assert arena.segment(name) is None
    arena.assert_sound()


def test_it_takes_no_more_than_its_limit() -> None:
    arena, name = stored(3 * TERM_RENT)
    before = balance(arena.state, PUBLISHER.public)
    arena.turn(6 * TERM)
    assert arena.segment(name) is None and TERM_RENT < before - balance(arena.state, PUBLISHER.public) <= 3 * TERM_RENT


def test_it_leaves_out_a_contract_that_does_not_renew() -> None:
    arena, name = stored(TOKEN)
    arena.ok(PUBLISHER, SetRenewing(arena.contract_id(PUBLISHER), False))
    arena.turn(3 * TERM)
    assert arena.segment(name) is None and not arena.named("budget-renewal")


def test_when_money_is_short_rooms_outlast_small_segments_and_those_the_large() -> None:
    arena, name = stored(limit := 16_000)  # so a margin is 1,000
    small = arena.segment(name)
    room, large = (
        replace(small, room=b"key"),
        replace(small, stripes=tuple(replace(each, slot_bytes=100 * each.slot_bytes) for each in small.stripes)),
    )
    stripes = small.sponsors[0].stripes
    for segment, most in ((large, limit - 2_000), (small, 1_000), (room, 1_000)):
        assert not draw(arena.state, PUBLISHER.public, most + 1, segment, stripes)
        assert draw(arena.state, PUBLISHER.public, most, segment, stripes)
