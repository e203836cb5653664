"""Sponsored reading on the ledger: who may claim, how much and when, and what comes back."""

from __future__ import annotations

from dds.ledger.read_records import ReadFund, edge_subject, read_fund_id
from dds.ledger.records import READ_FUNDS, READ_OFFERS
from dds.ledger.rules.sponsored_reads import OFFERS_MAX
from dds.primitives.cid import cid_of
from dds.primitives.keys import SigningKey
from dds.primitives.money import AMOUNT_MAX
from dds.wire.ledger import (
    ClaimReads,
    ContentPart,
    Loss,
    ReadClaim,
    Redraw,
    RefundReads,
    ReportLoss,
    SetRoles,
    SponsorReads,
    StopReads,
)
from tests.support.ledger.ledger_arena import Arena, key_of

CONTENT = cid_of(b"a film")
PUBLISHER, SPONSOR, OTHER = (key_of(f"publisher {number}") for number in range(3))
BUDGET, EPOCHS, EDGE = 1_000, 10, 0


class Sponsored(Arena):
    """One segment of three holders; node 0 is an edge."""

    def __init__(self) -> None:
        super().__init__()
        self.tick()
        self.open(PUBLISHER, term=100)
        (self.name,) = self.store(PUBLISHER)
        self.ok(self.node_key(EDGE), SetRoles(EDGE, ["ecn", "witness"]))

    def offer(self, amount: int = 3 * BUDGET, edges: tuple[int, ...] = (), stripes: int = 3) -> SponsorReads:
        parts = [ContentPart(self.name, stripes.to_bytes(8, "little"))]
        return SponsorReads(CONTENT, parts, amount, 1_862, EPOCHS, list(edges), 250_000)

    def holder(self, index: int) -> int:
        return self.segment(self.name).assignments[index].node

    def claim(self, number: int, slot: int, cumulative: int = AMOUNT_MAX, subject: bytes = b"") -> int:
        """What the node is paid from the oldest offer."""
        subject = subject or self.name
        claim = ReadClaim(subject, self.state.find(READ_OFFERS, subject).offers[0].offer_id, slot, cumulative)
        result = self.do(self.node_key(number), ClaimReads([claim, claim]))
        assert result.code in ("", "nothing-to-pay")
        return sum(event.delta for event in result.events if event.account == self.operator(number).public)

    def fund(self, key: SigningKey = SPONSOR) -> ReadFund | None:
        return self.state.find(READ_FUNDS, read_fund_id(key.public, CONTENT))


def test_a_holder_that_invents_reads_gets_its_own_share_at_the_sponsors_rate_and_no_more() -> None:
    arena = Sponsored()
    arena.ok(SPONSOR, arena.offer())
    liar, paid = arena.holder(0), []
    for _ in range(EPOCHS + 2):
        paid.append(sum(arena.claim(liar, slot) for slot in (0, 0, 1, 2, 3)))
        arena.turn()
    assert paid == [BUDGET // EPOCHS] * EPOCHS + [0, 0]
    assert [arena.claim(arena.holder(1), 1, cumulative) for cumulative in (400, 400, 300, 450)] == [400, 0, 0, 50]
    assert arena.fund().spent == BUDGET + 450
    arena.assert_sound()


def test_only_holders_and_named_edges_can_claim() -> None:
    arena = Sponsored()
    assert arena.do(SPONSOR, arena.offer(edges=(1,))).code == "not-an-edge"
    assert arena.do(SPONSOR, arena.offer(stripes=4)).code == "no-such-stripe"
    assert arena.do(SPONSOR, arena.offer(2)).code == "nothing-to-move"
    arena.ok(SPONSOR, arena.offer(4 * BUDGET + 1, edges=(EDGE,)))
    assert arena.fund().given == 4 * BUDGET
    arena.assert_sound()
    arena.ok(arena.node_key(1), SetRoles(1, ["ecn", "witness"]))
    arena.turn(EPOCHS)
    edges = edge_subject(CONTENT)
    assert [arena.claim(1, 0, subject=edges), arena.claim(arena.holder(0), 0, subject=edges), arena.claim(EDGE, 0)] == [0, 0, 0]
    assert arena.claim(EDGE, 0, subject=edges) == BUDGET
    assert arena.do(OTHER, ClaimReads([ReadClaim(arena.name, bytes(32), 0, 1)])).code == "not-a-node"


def test_a_shares_new_holder_takes_over_what_is_left_of_its_slot() -> None:
    arena = Sponsored()
    arena.ok(SPONSOR, arena.offer())
    arena.turn(EPOCHS)
    old = arena.holder(0)
    arena.claim(old, 0, 300)
    arena.ok(arena.node_key(old), ReportLoss([Loss(arena.name, 0)]))
    arena.ok(PUBLISHER, Redraw(arena.name, [0]))
    assert arena.claim(old, 0) == arena.claim(arena.holder(0), 0) == 0
    arena.add_receipts(PUBLISHER, arena.name)
    assert arena.claim(arena.holder(0), 0) == BUDGET - 300


def test_the_rest_comes_back_once_nodes_have_had_time_to_claim_and_other_sponsors_go_on() -> None:
    arena = Sponsored()
    before = arena.wealth(SPONSOR)
    arena.ok(SPONSOR, arena.offer())
    arena.ok(OTHER, arena.offer())
    arena.turn()
    assert arena.do(SPONSOR, RefundReads(CONTENT)).code == "not-stopped"
    assert arena.do(PUBLISHER, StopReads(CONTENT)).code == "not-sponsored"
    arena.ok(SPONSOR, StopReads(CONTENT))
    assert arena.do(SPONSOR, arena.offer()).code == arena.do(SPONSOR, StopReads(CONTENT)).code == "stopped"
    arena.turn(arena.params.withdrawal_epochs - 1)
    assert arena.do(SPONSOR, RefundReads(CONTENT)).code == "too-early"
    assert arena.claim(arena.holder(2), 2) == 2 * BUDGET // EPOCHS, "what was released until the stop"
    arena.turn()
    arena.ok(SPONSOR, RefundReads(CONTENT))
    assert (arena.wealth(SPONSOR), arena.fund()) == (before - 2 * BUDGET // EPOCHS, None)
    assert arena.claim(arena.holder(0), 0) == (arena.params.withdrawal_epochs + 2) * BUDGET // EPOCHS
    arena.assert_sound()


def test_dust_cannot_keep_a_sponsor_out_and_is_refunded_when_it_is_displaced() -> None:
    arena = Sponsored()
    before = arena.wealth(OTHER)
    for amount in (6, 3, *[6] * (OFFERS_MAX - 2)):
        arena.ok(OTHER, arena.offer(amount))
    assert arena.do(SPONSOR, arena.offer(3)).code == "too-many-sponsors"
    arena.ok(SPONSOR, arena.offer())
    assert (arena.fund(OTHER).returned, arena.wealth(OTHER)) == (3, before - 6 * (OFFERS_MAX - 1))
    assert len(arena.state.find(READ_OFFERS, arena.name).offers) == OFFERS_MAX
    arena.assert_sound()
