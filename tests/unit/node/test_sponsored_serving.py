"""What a holder serves at a sponsor's expense and claims, against the real ledger rules."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

from dds.ledger.facts import Key
from dds.node.reads.port import Fragments
from dds.node.reads.sponsored import FRESH_MS, SponsoredReads
from dds.primitives.errors import PeerUnreachable
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.storage.fragments.reader import FragmentUse, HoldKey
from dds.wire.ledger import AnyBody, StopReads
from tests.support.ledger.ledger_arena import ROOT
from tests.unit.ledger.test_sponsored_reads import BUDGET, CONTENT, EPOCHS, SPONSOR, Sponsored

PRICE = 10  # per KiB


class Holder:
    """Of index 1; a fragment's root is its stripe's number. Only stripe 1 is sponsored, and all of the money is released."""

    def __init__(self) -> None:
        self.arena, self.now_ms, self.is_away, self.lookups = Sponsored(), 0, False, 0
        self.arena.ok(SPONSOR, self.arena.offer(stripes=0b10))
        self.arena.turn(EPOCHS)
        self.restart()

    def restart(self, price: int = PRICE) -> None:
        store = SimpleNamespace(uses_of=lambda root: [FragmentUse(HoldKey(self.arena.name, ROOT, 1), root[0])])
        self.reads = SponsoredReads(self.arena.node_key(self.arena.holder(1)), price, self, store, None, lambda: self.now_ms)

    async def find_many(self, wanted: Sequence[Key], /) -> list[Any]:
        self.lookups += 1
        if self.is_away:
            raise PeerUnreachable("the ledger is away", peer="host")
        return [self.arena.state.find(*key) for key in wanted]

    async def submit(self, key: SigningKey, body: AnyBody, /) -> object:
        return self.arena.ok(key, body)

    async def serves(self, *stripes: int, kib: int = 10) -> bool:
        charge = await self.reads.sponsor_of(Fragments([(bytes([stripe]), 1) for stripe in stripes]), is_urgent=True)
        if charge is not None:
            charge(kib * KIB)
        return charge is not None


async def test_it_serves_the_sponsored_stripes_until_its_share_is_used_also_across_a_restart() -> None:
    holder = Holder()
    assert [await holder.serves(*stripes) for stripes in ([0], [0, 1], [1])] == [False, False, True]
    await holder.reads.stop()
    assert holder.arena.fund().spent == 10 * PRICE
    holder.restart()
    assert [await holder.serves(1, kib=30) for _ in range(4)] == [True, True, True, False]
    await holder.reads.claim()
    assert holder.arena.fund().spent == BUDGET


async def test_it_serves_nothing_above_the_sponsors_price_or_after_a_stop_but_is_paid_for_what_it_served() -> None:
    holder = Holder()
    holder.restart(price=1_863)
    assert not await holder.serves(1)
    holder.restart()
    assert await holder.serves(1)
    holder.arena.ok(SPONSOR, StopReads(CONTENT))
    holder.now_ms += FRESH_MS
    assert not await holder.serves(1)
    await holder.reads.claim()
    assert holder.arena.fund().spent == 10 * PRICE


async def test_while_the_ledger_is_away_it_goes_on_without_asking_for_each_read_and_claims_later() -> None:
    holder = Holder()
    assert await holder.serves(1)
    holder.is_away, holder.now_ms, holder.lookups = True, FRESH_MS, 0
    assert [await holder.serves(1) for _ in range(3)] == [True] * 3 and holder.lookups == 1
    holder.is_away = False
    await holder.reads.claim()
    assert holder.arena.fund().spent == 40 * PRICE
