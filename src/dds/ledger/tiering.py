"""When a segment may move without its publisher: to the archive and back, or to a wider encoding, for good
or as a boost. Pure, so that nodes and rules agree.

rules/tiering.py applies these conditions and moves the money. Source: docs/spec/ledger.md, "Tiering".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from dds.ledger import rent
from dds.ledger.months import month_price, recent
from dds.ledger.params import Params
from dds.ledger.records import Chain, Contract, Course, Holding, Lease, MoveBudget, RenewalBudget, Segment, Tiering
from dds.placement.roles import ASN, storage_role
from dds.primitives.money import MILLION, format_tokens, mul_div_ceil
from dds.primitives.units import KIB
from dds.wire.ledger import StripeRun

VOTE_EPOCHS: Final = 48  # for which a vote counts: a large node needs hours for one pass over its segments
DOUBLINGS_MAX: Final = 20  # of the minimum stay: a century, if it began as one hour
WIDENING_PART: Final = 2  # widening uses only the first half of a renewal budget; the rest is for renewals


class Obstacle(NamedTuple):
    """Why a segment cannot move now. `code` is the ledger's refusal."""

    code: str
    message: str


class WideningFunds(NamedTuple):
    """The funds that a contract's publisher has for widening."""

    budget: RenewalBudget | None
    balance: int
    is_endowed: bool  # whether the contract has an endowment


def total_bytes(stripes: Sequence[StripeRun]) -> int:
    """The size of all fragments."""
    return sum(run.count * (run.k + run.m) * run.slot_bytes for run in stripes)


def data_bytes(stripes: Sequence[StripeRun]) -> int:
    """The size of the data fragments."""
    return sum(run.count * run.k * run.slot_bytes for run in stripes)


def loss_tolerance(stripes: Sequence[StripeRun]) -> int:
    return min(run.m for run in stripes)


def move_pay(params: Params, stripes: Sequence[StripeRun]) -> int:
    """The mover's reward: the price of reading the segment once."""
    return mul_div_ceil(data_bytes(stripes), params.retrieval_price, KIB)


def mover_pay(params: Params, tiering: Tiering, budget: MoveBudget | WideningFunds) -> int:
    """What the next move pays. A boost ends even if the budget is spent, or renewals would go on paying for it."""
    pay = move_pay(params, tiering.other.stripes)
    return min(pay, budget.pool) if tiering.is_boosted and isinstance(budget, MoveBudget) else pay


def earliest_epoch(segment: Segment, tiering: Tiering) -> int:
    """The first epoch in which it may move. Each return from the archive doubles the stay outside, which bounds flapping."""
    if tiering.is_boosted:
        return max(tiering.boost_until, segment.registered_epoch + 1)
    if segment.role == ASN or tiering.widens or tiering.boost_until:
        return segment.registered_epoch + 1
    return segment.registered_epoch + (tiering.after_epochs << min(tiering.returns, DOUBLINGS_MAX))


def has_lapsed(tiering: Tiering, epoch: int) -> bool:
    """Whether a boost has ended before the segment was moved."""
    return 0 < tiering.boost_until <= epoch and not tiering.is_boosted


def open_lease(segment: Segment | None, epoch: int) -> Lease | None:
    lease = None if segment is None or segment.tiering is None else segment.tiering.lease
    return lease if lease is not None and epoch < lease.expires_epoch else None


def voters(segment: Segment) -> set[int]:
    """The nodes that see the reads: the holders of the data fragments, or all where the fragments are copies."""
    k = max(run.k for run in segment.stripes)
    return {each.node for each in segment.assignments[: k if k > 1 else None] if each.state == Holding.ACTIVE}


def votes_needed(segment: Segment) -> int:
    """A majority of the data fragments' holders; all holders for copies, since they share the reads. A boost needs none:
    the publisher has decided, and no holder may delay its end.
    """
    if segment.tiering is not None and segment.tiering.boost_until:
        return 0
    k = max(run.k for run in segment.stripes)
    return k // 2 + 1 if k > 1 else len(segment.assignments)


def voted(segment: Segment, tiering: Tiering, epoch: int) -> set[int]:
    """The voters whose vote counts in `epoch`."""
    return {vote.node for vote in tiering.votes if epoch < vote.epoch + VOTE_EPOCHS} & voters(segment)


def sponsorship_obstacle(segment: Segment, contract: bytes) -> Obstacle | None:
    """An obstacle unless `contract` alone pays for the whole unsealed segment, and keeps doing so."""
    if [entry.contract for entry in segment.sponsors] != [contract]:
        return Obstacle("foreign-sponsor", "another contract also pays for the segment")
    if segment.released:
        return Obstacle("stripe-released", "a part of the segment is no longer stored")
    if segment.sponsors[0].sealed:
        return Obstacle("sealed-stripes", "a move would end the seals that were paid for")
    if segment.sponsors[0].course != Course.PAID:
        return Obstacle("term-ends", "the segment's term is ending")
    return None


def obstacle(
    segment: Segment,
    tiering: Tiering,
    contract: Contract,
    budget: MoveBudget | WideningFunds | None,
    chain: Chain,
    params: Params,
) -> Obstacle | None:
    """Check everything except the votes and any missing rent. `budget` is `WideningFunds` if the consent is to widen."""
    if contract.cancelled_epoch >= 0:
        return Obstacle("contract-cancelled", "the contract is cancelled")
    if has_lapsed(tiering, chain.epoch):
        return Obstacle("no-consent", "the boost has ended")
    if budget is None or (isinstance(budget, MoveBudget) and not budget.pool and not tiering.is_boosted):
        return Obstacle("no-budget", "the publisher has no tiering budget")
    if (found := sponsorship_obstacle(segment, tiering.contract)) is not None:
        return found
    if chain.epoch < (earliest := earliest_epoch(segment, tiering)):
        return Obstacle("too-early", f"the segment stays in its class until epoch {earliest}")
    role = storage_role(tiering.other.class_name)
    if (price := chain.lane(role).price) > contract.price_max:
        return Obstacle("price-above-limit", f"the price is {price} per MiB-epoch, above the limit of {contract.price_max}")
    if isinstance(budget, WideningFunds):
        return widening_obstacle(segment, tiering, contract, budget, move_pay(params, tiering.other.stripes), chain, params)
    now, then = total_bytes(segment.stripes) * chain.lane(segment.role).price, total_bytes(tiering.other.stripes) * price
    if role == ASN and then * MILLION > now * budget.archive_rent_ppm:
        percent, limit = mul_div_ceil(then, 100, now), budget.archive_rent_ppm * 100 // MILLION
        return Obstacle("archive-too-dear", f"the archive would cost {percent} % of the present rent; the limit is {limit} %")
    return budget_obstacle(budget, mover_pay(params, tiering, budget))


def budget_obstacle(budget: MoveBudget, cost: int) -> Obstacle | None:
    if cost <= budget.pool:
        return None
    return Obstacle("over-budget", f"the move costs {format_tokens(cost)}, but the budget has {format_tokens(budget.pool)}")


def widening_obstacle(
    segment: Segment, tiering: Tiering, contract: Contract, means: WideningFunds, cost: int, chain: Chain, params: Params
) -> Obstacle | None:
    """An obstacle unless the renewal budget can pay `cost`. Renewals come first: a wider segment that expires is no safer."""
    if means.budget is None or not means.budget.limit or not contract.renews:
        return Obstacle("no-budget", "no renewal budget renews the segment")
    more_bytes = total_bytes(tiering.other.stripes) - total_bytes(segment.stripes)
    if means.is_endowed and more_bytes > 0:
        return Obstacle("endowed", "the contract's endowment was not sized for the wider encoding")
    month = month_price(chain.lane(segment.role).price, contract.rent_bytes + more_bytes, params)
    paid, part = sum(amount for _, amount in recent(params, means.budget, chain.epoch)), means.budget.limit // WIDENING_PART
    if paid + cost > part or month > part or cost + WIDENING_PART * month > means.balance:
        return Obstacle("over-budget", f"widening costs {format_tokens(cost)}, which would leave too little for renewals")
    return None


def lacking_rent(segment: Segment, stripes: Sequence[StripeRun], price: int) -> int:
    """The extra rent that the only sponsor needs to pay for `stripes` at `price` from the next epoch to the end of its term."""
    (entry,) = segment.sponsors
    due = rent.rent(total_bytes(stripes), price, entry.end_epoch - segment.charged - 1) + (1 if entry.part else 0)
    return max(0, due - entry.prepaid)
