"""Holders move a segment to the archive and back, as far as its publisher has allowed and paid for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from dds.ledger import rent, tiering
from dds.ledger.records import MOVE_BUDGETS, Lease, MoveBudget, Tiering
from dds.ledger.turns import repairer
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.primitives.money import MILLION, TOKEN
from dds.wire.ledger import (
    AllowMoves,
    BeginMove,
    CancelContract,
    Encoding,
    Endow,
    FinishMove,
    ForbidMoves,
    Reencode,
    SealStripes,
    SetContract,
    SetMoveBudget,
    StripeRun,
    Unsponsor,
    VoteMoves,
    stripes_hash,
)
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import RECORD, ROOT, SLOT, STRIPES, Storage

ONE, AFTER, TERM, LEASE = sha256(b"one"), 2, 100, 4
COLD = Encoding(
    "archive", sha256(b"cold root"), sha256(b"cold record"), [StripeRun(1, 4, 4, SLOT)], bytes(64)
)  # a third larger
WARM = Encoding("standard", ROOT, RECORD, list(STRIPES), bytes(64))


class Tiered(Storage):
    """Anna has allowed moves of her one segment, which may go to the archive now."""

    def __init__(self) -> None:
        params = small_params(reservation_epochs=LEASE, repair_turn_epochs=1, grace_ms=small_params().epoch_ms)
        super().__init__(12, params=params, storing_roles=("asn", "ssn"))
        self.open(term=TERM)
        self.store()
        self.ok(self.anna, SetMoveBudget(TOKEN, 2 * MILLION))
        self.ok(self.anna, self.consent())
        self.pass_until(AFTER)

    def consent(self) -> AllowMoves:
        return AllowMoves(self.contract_id(), ONE, WARM, COLD, AFTER)

    def tiering(self) -> Tiering:
        found = self.segment().tiering
        assert found is not None
        return found

    def lease(self) -> Lease:
        found = self.tiering().lease
        assert found is not None
        return found

    def budget(self) -> MoveBudget:
        return self.state.find(MOVE_BUDGETS, self.anna.public) or MoveBudget()

    def holder(self, index: int) -> SigningKey:
        return self.nodes[self.segment().assignments[index].node]

    def key(self, node_id: bytes | None) -> SigningKey:
        return next(key for key in self.nodes if key.public == node_id)

    def in_turn(self) -> SigningKey:
        return self.key(repairer(ONE, self.segment(), self.epoch, self.params, self.node))

    def vote(self, count: int | None = None) -> None:
        for index in range(count or tiering.votes_needed(self.segment())):
            self.ok(self.holder(index), VoteMoves([ONE]))

    def begin(self) -> str:
        return self.send(self.in_turn(), BeginMove(ONE)).code

    def receipts(self, nodes: tuple[int, ...] = (), **changes: Any) -> list[bytes]:
        lease, other = self.lease(), self.tiering().other
        fields = {
            "contract": lease.identifier + stripes_hash(other.stripes),
            "segment_root": other.segment_root,
            "fragment_bytes": rent.stripes_bytes(other.stripes, 0),
            "leaf_count": rent.leaf_count(other.stripes, 0),
        }
        return [self.receipt(at, number, b"", **(fields | changes)) for at, number in enumerate(nodes or lease.chosen)]

    def finish(self, receipts: list[bytes] | None = None) -> str:
        return self.send(self.key(self.lease().mover), FinishMove(ONE, receipts or self.receipts())).code

    def move(self) -> None:
        self.vote()
        assert (self.begin(), self.finish()) == ("", "")
        self.assert_sound()


def test_a_segment_moves_there_and_back_under_its_contract_and_only_the_budget_pays() -> None:
    ledger = Tiered()
    escrow, mover = ledger.contract().escrow, ledger.in_turn()
    ledger.move()
    cold = ledger.segment()
    assert (cold.role, cold.segment_root, cold.encoding_hash) == ("asn", COLD.segment_root, COLD.encoding_hash)
    assert len({each.node for each in cold.assignments}) == 8
    pay = 4 * SLOT // 1024 * ledger.params.retrieval_price
    assert ledger.earned("move-pay") == {ledger.nodes.index(mover): pay}
    assert ledger.budget().spent > pay, "the archive has more bytes, and the budget pays their rent"
    ledger.pass_until(AFTER + 1)
    ledger.move()
    warm = ledger.segment()
    assert (warm.role, warm.segment_root, warm.encoding_hash, warm.stripes) == ("ssn", ROOT, RECORD, STRIPES)
    assert [(each.contract, each.end_epoch) for each in warm.sponsors] == [(ledger.contract_id(), TERM + 1)]
    spent = sum(event.amount for event in ledger.named("segment-moved"))
    assert ledger.budget() == MoveBudget(TOKEN - spent, 2 * MILLION, spent, 2)
    assert ledger.contract().escrow == escrow and not ledger.named("slash")


def test_an_archived_segment_is_renewed_from_its_contract() -> None:
    ledger = Tiered()
    ledger.ok(ledger.anna, SetContract(ledger.contract_id(), 5, 4_000))
    ledger.move()
    ledger.pass_until(TERM + 4)
    assert ledger.named("renewed") and ledger.segment().role == "asn" and ledger.tiering().other.segment_root == ROOT
    ledger.assert_sound()


def test_each_return_doubles_the_stay_so_lying_holders_cause_few_moves() -> None:
    ledger = Tiered()
    while ledger.epoch < 40:
        ledger.vote()
        if ledger.begin() != "too-early":
            assert ledger.finish() == ""
        ledger.pass_until(ledger.epoch + 1)
    assert [event.epoch for event in ledger.named("segment-moved")] == [2, 3, 7, 8, 16, 17, 33, 34]


def test_a_move_takes_fresh_votes_of_a_majority_of_the_data_holders() -> None:
    ledger = Tiered()
    assert ledger.send(ledger.holder(2), VoteMoves([ONE])).code == "not-a-voter"  # parity
    ledger.vote(1)
    ledger.vote(1)
    assert ledger.begin() == "too-few-votes"
    ledger.pass_until(ledger.epoch + tiering.VOTE_EPOCHS)
    ledger.ok(ledger.holder(1), VoteMoves([ONE]))
    assert ledger.begin() == "too-few-votes"
    ledger.vote(1)
    assert ledger.begin() == ""


def test_one_holder_at_a_time_has_the_lease_and_not_twice_in_a_row() -> None:
    ledger = Tiered()
    ledger.vote()
    first = ledger.in_turn()
    other = next(ledger.holder(index) for index in range(3) if ledger.holder(index) != first)
    assert ledger.send(other, BeginMove(ONE)).code == "not-its-turn"
    assert (ledger.begin(), ledger.begin()) == ("", "move-leased")
    assert ledger.send(other, FinishMove(ONE, ledger.receipts())).code == "not-leased"
    ledger.pass_until(ledger.epoch + 6)  # twice round
    assert (ledger.finish(), ledger.in_turn(), ledger.begin()) == ("not-leased", first, "not-its-turn")
    ledger.pass_until(ledger.epoch + 1)
    assert (ledger.begin(), ledger.finish()) == ("", "")


def test_only_the_named_encoding_on_all_the_selected_nodes_replaces_the_old_one() -> None:
    ledger = Tiered()
    ledger.vote()
    ledger.begin()
    assert ledger.finish(ledger.receipts()[:-1]) == "not-all-receipts"
    assert ledger.finish(ledger.receipts(segment_root=sha256(b"forged"))) == "bad-receipt"
    witness = 0  # it was not selected
    assert ledger.finish(ledger.receipts((witness, *ledger.lease().chosen[1:]))) == "foreign-node"
    assert ledger.segment().segment_root == ROOT and ledger.budget().spent == 0


def sponsored_by_another(ledger: Tiered) -> None:
    ledger.open(ledger.bert)
    ledger.sponsor(ledger.bert, 0b01)


OBSTACLES: dict[str, Callable[[Tiered], object]] = {
    "no-consent": lambda ledger: ledger.ok(ledger.anna, ForbidMoves([ONE])),
    "no-budget": lambda ledger: ledger.ok(ledger.anna, SetMoveBudget(0, 2 * MILLION)),
    "over-budget": lambda ledger: ledger.ok(
        ledger.anna, SetMoveBudget(tiering.move_pay(ledger.params, COLD.stripes), 2 * MILLION)
    ),
    "archive-too-dear": lambda ledger: ledger.ok(ledger.anna, SetMoveBudget(TOKEN, MILLION)),
    "price-above-limit": lambda ledger: ledger.ok(ledger.anna, SetContract(ledger.contract_id(), TERM, 1)),
    "foreign-sponsor": sponsored_by_another,
    "sealed-stripes": lambda ledger: ledger.ok(ledger.anna, SealStripes(ledger.contract_id(), ONE, (1).to_bytes(8, "little"))),
    "term-ends": lambda ledger: ledger.ok(ledger.anna, Unsponsor(ledger.contract_id(), [ONE])),
    "contract-cancelled": lambda ledger: ledger.ok(ledger.anna, CancelContract(ledger.contract_id())),
}


@pytest.mark.parametrize("is_leased", [False, True])
@pytest.mark.parametrize("code", OBSTACLES)
def test_an_obstacle_stops_a_move_even_when_it_is_under_way(code: str, *, is_leased: bool) -> None:
    ledger = Tiered()
    ledger.vote()
    mover, body = ledger.in_turn(), BeginMove(ONE)
    if is_leased:
        ledger.ok(mover, body)
    sent = FinishMove(ONE, ledger.receipts()) if is_leased else body
    OBSTACLES[code](ledger)
    assert ledger.send(mover, sent).code == code
    ledger.assert_sound()


def test_holders_see_that_a_segment_of_a_cancelled_contract_stays_while_its_endowment_pays() -> None:
    ledger = Tiered()
    ledger.ok(ledger.anna, Endow(ledger.contract_id(), TOKEN))
    ledger.ok(ledger.anna, CancelContract(ledger.contract_id()))
    ledger.vote()
    seen = tiering.obstacle(
        ledger.segment(), ledger.tiering(), ledger.contract(), ledger.budget(), ledger.state.chain, ledger.params
    )
    assert seen is not None and seen.code == ledger.begin() == "contract-cancelled"


def test_only_the_sole_payer_consents_or_withdraws() -> None:
    ledger = Tiered()
    assert ledger.send(ledger.bert, ForbidMoves([ONE])).code == "not-the-publisher"
    assert ledger.send(ledger.bert, ledger.consent()).code == "not-the-publisher"
    for code, change in {"other-encoding": {"encoding_hash": ROOT}, "bad-geometry": {"class_name": "archive"}}.items():
        assert ledger.send(ledger.anna, replace(ledger.consent(), present=replace(WARM, **change))).code == code
    sponsored_by_another(ledger)
    assert (
        ledger.send(ledger.bert, replace(ledger.consent(), contract=ledger.contract_id(ledger.bert))).code == "foreign-sponsor"
    )
    assert [event.delta for event in ledger.ok(ledger.anna, SetMoveBudget(0, 0))] == [TOKEN]


def test_the_publisher_can_bring_an_archived_segment_back_itself_which_ends_the_consent() -> None:
    ledger = Tiered()
    ledger.move()
    ledger.pass_until(AFTER + 1)
    (reservation,) = ledger.reserve()
    made, held = ledger.reservation(reservation), {each.node for each in ledger.segment().assignments}
    free = [number for number in (*made.chosen, *made.spares) if number not in held][:3]
    receipts = [ledger.receipt(at, number, reservation) for at, number in enumerate(free)]
    ledger.ok(ledger.anna, Reencode(ledger.entry(reservation, receipts)))
    assert (ledger.segment().role, ledger.segment().tiering) == ("ssn", None)
    ledger.assert_sound()


def test_a_move_that_keeps_the_geometry_selects_no_present_holder() -> None:
    ledger = Tiered()
    same = replace(WARM, class_name="archive", encoding_hash=COLD.encoding_hash)
    ledger.ok(ledger.anna, AllowMoves(ledger.contract_id(), ONE, WARM, same, AFTER))
    ledger.vote()
    holders = {each.node for each in ledger.segment().assignments}
    assert ledger.begin() == ""
    assert holders.isdisjoint(ledger.lease().chosen + ledger.lease().spares)
