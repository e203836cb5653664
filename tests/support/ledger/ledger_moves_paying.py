"""The moves of a living ledger that pay from the account, or change a notice. What a move is: `ledger_moves.py`."""

from __future__ import annotations

from random import Random
from typing import Final

from msgspec.structs import astuple

from dds.ledger.rules.rates import rent_of
from dds.primitives.money import TOKEN
from dds.wire import ledger as wire
from tests.support.ledger.ledger_moves_money import Attempt
from tests.support.ledger.ledger_moves_recovery import register_held, revive_segment
from tests.support.ledger.ledger_moves_storing import reencode, register_segments, reserve, seal_stripes, sponsor, unsponsor
from tests.support.ledger.ledger_world import World

PURCHASES: Final = (reserve, reserve, register_segments, reencode, sponsor, seal_stripes, register_held, revive_segment)


def pay(w: World, rng: Random) -> Attempt | None:
    """Any purchase that an escrow could make, with an end, a term, both or neither."""
    for move in rng.sample(PURCHASES, len(PURCHASES)):
        if (attempt := move(w, rng)) is None:
            continue
        key, purchase = attempt
        if isinstance(purchase, wire.Sponsor):
            purchase = wire.Prepay(purchase.contract, [wire.ContentPart(purchase.segment_id, purchase.stripes)])
        elif isinstance(purchase, wire.Reserve) and w.state.epoch % 2:
            purchase = wire.ReserveUpkeep(*astuple(purchase), is_repack=purchase.width % 2 == 0)
        elif isinstance(purchase, wire.RegisterSegments) and w.state.epoch % 2:
            purchase = wire.RegisterDrafts(purchase.segments)
        class_name = rng.choice((None, None, "standard", "archive")) if move is reserve else None
        end = rng.choice((0, max(0, rent_of(w.state).clock + rng.randint(-2, 15))))
        price_max = 4 * max(w.chain.lane(role).price for role in ("ssn", "asn"))
        return key, wire.Pay(purchase, price_max, TOKEN, end, rng.choice((0, rng.randint(1, 12))), class_name)
    return None


def set_notice(w: World, rng: Random) -> Attempt | None:
    found = unsponsor(w, rng)
    return found and (found[0], wire.SetNotice(rng.randint(0, 6)))


def erase_segments(w: World, rng: Random) -> Attempt | None:
    found = unsponsor(w, rng)
    return found and (found[0], wire.EraseSegments(found[1].segments))
