"""A sponsor pays for everybody's reads of one object.

No rule can tell a real read from an invented one, because a reader's key is free. So the rules ask for no readers' signatures,
and bound the claims instead: only the object's holders and the edges that the sponsor names can claim, each from its own slot,
whose budget is released evenly over time. No node can take another's earnings.
Source: docs/spec/ledger.md, "Sponsored reading".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.heirs import last_heir
from dds.ledger.money import credit, debit
from dds.ledger.read_records import RUNNING, ReadFund, ReadOffer, ReadOffers, edge_subject, read_fund_id
from dds.ledger.records import READ_FUNDS, READ_OFFERS, SEGMENTS, Holding
from dds.ledger.rules.sponsors import check_encoding, check_stripes
from dds.ledger.state import State
from dds.primitives.cid import CID, cid_text
from dds.primitives.money import format_tokens, share_ppm
from dds.wire.ledger import CONTENT_SEGMENTS_MAX, ClaimReads, ReadClaim, RefundReads, SponsorReads, StopReads, Tx

EDGE_ROLE: Final = "ecn"
OFFERS_MAX: Final = 16  # per subject
SUBJECTS_MAX: Final = 2 * CONTENT_SEGMENTS_MAX  # per fund, whose object may move to other segments


def sponsor_reads(state: State, tx: Tx, body: SponsorReads) -> None:
    """Any remainder that does not divide evenly among the slots stays in the account."""
    name = read_fund_id(tx.sender, body.content)
    fund = state.find(READ_FUNDS, name) or ReadFund(tx.sender, body.content)
    require(fund.refund_epoch == RUNNING, "stopped", "this sponsorship was stopped: take the rest back first")
    offers = _offers(state, body, ReadOffer(tx.tx_id, name, body.price_max, state.epoch, body.release_epochs, 0, ()))
    total = sum(offer.left for offer in offers.values())
    require(total > 0, "nothing-to-move", "the amount is too small to give any node a base unit")
    subjects = tuple(sorted({*fund.subjects, *offers}))
    require(len(subjects) <= SUBJECTS_MAX, "too-many-segments", "the content has moved too often: stop and sponsor it again")
    debit(state, last_heir(state, tx.sender), total, "reads-sponsored", detail=_named(fund))
    state.put(READ_FUNDS, name, replace(fund, subjects=subjects, given=fund.given + total))
    for subject, offer in offers.items():
        _file(state, subject, offer)


def _offers(state: State, body: SponsorReads, blank: ReadOffer) -> dict[bytes, ReadOffer]:
    """The new offers, by subject. Segments share the holders' part in proportion to their bytes."""
    require_ascending([part.segment_id for part in body.parts], "segments")
    require_ascending(body.edges, "edges")
    for number in body.edges:
        require(EDGE_ROLE in state.node(number).roles, "not-an-edge", f"node {number} is not an edge")
    for_edges = share_ppm(body.amount, body.edges_ppm) if body.edges else 0
    shapes = []
    for part in body.parts:
        segment, stripes = state.get(SEGMENTS, part.segment_id, "no-such-segment", "segment"), part.bits
        check_encoding(state, part)
        check_stripes(segment, stripes)
        width = max(run.k + run.m for number, run in rent.shapes(segment.stripes) if stripes >> number & 1)
        shapes.append((part, width, rent.sponsored_bytes(segment.stripes, stripes)))
    all_bytes, offers = sum(size for _, _, size in shapes), {}
    for part, width, size in shapes:
        budget = (body.amount - for_edges) * size // (all_bytes * width)
        offers[part.segment_id] = replace(blank, budget=budget, claimed=(0,) * width, stripes=part.bits)
    if body.edges:
        slots = len(body.edges)
        for_each = replace(blank, budget=for_edges // slots, claimed=(0,) * slots, edges=tuple(body.edges))
        offers[edge_subject(body.content)] = for_each
    return {subject: offer for subject, offer in offers.items() if offer.budget}


def _file(state: State, subject: bytes, offer: ReadOffer) -> None:
    """In a full list a new offer displaces the one with the least money, so that tiny offers cannot keep sponsors out."""
    offers = list(_offers_of(state, subject))
    if len(offers) >= OFFERS_MAX:
        least = min(offers, key=lambda each: each.left)
        require(offer.left > least.left, "too-many-sponsors", f"{OFFERS_MAX} larger offers already pay for these reads")
        offers.remove(least)
        fund = _fund(state, least.fund)
        state.put(READ_FUNDS, least.fund, replace(fund, returned=fund.returned + least.left))
        credit(state, fund.sponsor, least.left, "reads-refunded", detail=f"{_named(fund)}: displaced by a larger offer")
    _put_offers(state, subject, [*offers, offer])


def claim_reads(state: State, tx: Tx, body: ClaimReads) -> None:
    """Claims that pay nothing are skipped: their offer or share may have gone since the node read the ledger."""
    number = state.node_number(tx.sender)
    if number is None:
        raise Refused("not-a-node", "only a registered node can claim sponsored reads")
    paid = sum(_claim(state, number, claim) for claim in body.claims)
    require(paid > 0, "nothing-to-pay", f"none of the {len(body.claims)} claims is both new and covered by an offer")


def _claim(state: State, number: int, claim: ReadClaim) -> int:
    offers = _offers_of(state, claim.subject)
    at = next((at for at, each in enumerate(offers) if each.offer_id == claim.offer_id), None)
    if at is None or not _has_slot(state, number, claim, offers[at]):
        return 0
    offer = offers[at]
    cumulative = min(claim.cumulative, offer.released(state.epoch))
    amount = cumulative - offer.claimed[claim.slot]
    if amount <= 0:
        return 0
    claimed = (*offer.claimed[: claim.slot], cumulative, *offer.claimed[claim.slot + 1 :])
    _put_offers(state, claim.subject, [*offers[:at], replace(offer, claimed=claimed), *offers[at + 1 :]])
    fund = _fund(state, offer.fund)
    state.put(READ_FUNDS, offer.fund, replace(fund, spent=fund.spent + amount))
    credit(state, state.node(number).payout, amount, "sponsored-reads", node=number, detail=_named(fund))
    state.emit("reads-spent", account=fund.sponsor, amount=amount, node=number, detail=_named(fund))
    return amount


def _has_slot(state: State, number: int, claim: ReadClaim, offer: ReadOffer) -> bool:
    if claim.slot >= len(offer.claimed):
        return False
    if offer.edges:
        return offer.edges[claim.slot] == number
    segment = state.find(SEGMENTS, claim.subject)
    if segment is None or claim.slot >= len(segment.assignments):
        return False
    holder = segment.assignments[claim.slot]
    return (holder.node, holder.state) == (number, Holding.ACTIVE)


def stop_reads(state: State, tx: Tx, body: StopReads) -> None:
    """Stop releasing money. Nodes can still claim what they served, as they can redeem vouchers during a withdrawal."""
    name = read_fund_id(tx.sender, body.content)
    fund = _fund(state, name)
    require(fund.refund_epoch == RUNNING, "stopped", "this sponsorship is already stopped")
    for subject in fund.subjects:
        offers = _offers_of(state, subject)
        _put_offers(
            state, subject, [replace(each, stopped_epoch=state.epoch) if each.fund == name else each for each in offers]
        )
    refund_epoch = state.epoch + state.params.withdrawal_epochs
    state.put(READ_FUNDS, name, replace(fund, refund_epoch=refund_epoch))
    state.emit("reads-stopped", account=tx.sender, detail=f"{_named(fund)}: the rest can be taken back in epoch {refund_epoch}")


def refund_reads(state: State, tx: Tx, body: RefundReads) -> None:
    name = read_fund_id(tx.sender, body.content)
    fund = _fund(state, name)
    require(fund.refund_epoch != RUNNING, "not-stopped", "stop the sponsorship first")
    require(
        state.epoch >= fund.refund_epoch, "too-early", f"nodes may claim until epoch {fund.refund_epoch}; this is {state.epoch}"
    )
    left = 0
    for subject in fund.subjects:
        offers = _offers_of(state, subject)
        left += sum(each.left for each in offers if each.fund == name)
        _put_offers(state, subject, [each for each in offers if each.fund != name])
    state.delete(READ_FUNDS, name)
    credit(state, tx.sender, left, "reads-refunded", detail=f"{_named(fund)}: {format_tokens(fund.spent)} were spent")


def _fund(state: State, name: bytes) -> ReadFund:
    return state.get(READ_FUNDS, name, "not-sponsored", "sponsorship of reads")


def _named(fund: ReadFund) -> str:
    return cid_text(CID(fund.content))


def _offers_of(state: State, subject: bytes) -> tuple[ReadOffer, ...]:
    return (state.find(READ_OFFERS, subject) or ReadOffers()).offers


def _put_offers(state: State, subject: bytes, offers: list[ReadOffer]) -> None:
    if offers:
        state.put(READ_OFFERS, subject, ReadOffers(tuple(offers)))
    else:
        state.delete(READ_OFFERS, subject)
