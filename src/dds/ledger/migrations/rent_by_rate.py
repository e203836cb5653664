"""Settles the segments that rules 1 stored, and converts them to rent by rate.

Under rules 1, a sponsorship's dates were epochs, and a transaction paid each holder for the closed epochs that it had passed.
A stripe's rent was split evenly among its sponsors in each epoch. Fractions of a base unit were carried over.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from msgspec.structs import replace

from dds.ledger import money, rent
from dds.ledger.records import CONTRACTS, SEGMENTS, Holding, Segment, SponsorEntry
from dds.ledger.rent import SPLIT, UNIT
from dds.ledger.rules.holding import end_due
from dds.ledger.rules.rates import closed_before, keep, move_between, owe, rent_of
from dds.ledger.rules.standing import passes_in, standing_of
from dds.ledger.state import State
from dds.primitives.money import MILLION


@dataclass(slots=True)
class _Debt:
    """One sponsor's debt for one assignment, in numerators."""

    due: int = 0  # if every epoch had been passed
    earned: int = 0  # for the epochs that were passed
    epochs: int = 0
    passed: int = 0
    scaled: int = 0  # the sum of the passed epochs' subsidy scales, in ppm


def convert_segments(state: State, identifiers: Iterable[bytes]) -> None:
    """Each keeps its remaining epochs, at the price that was paid."""
    for segment_id in identifiers:
        segment = state.get(SEGMENTS, segment_id, "no-such-segment", "segment")
        if segment.charged < 0:
            segment = _by_rate(state, _settled(state, segment_id, _end_cancelled(state, segment)))
            state.delete(SEGMENTS, segment_id)  # so that all its rates and dates count as new
            keep(state, segment_id, segment)
    end_due(state, rent_of(state).clock)  # those that have no epochs left


def _end_cancelled(state: State, segment: Segment) -> Segment:
    """A cancelled contract pays to the end of the epoch in which it was cancelled, and for at least one epoch."""
    sponsors = []
    for entry in segment.sponsors:
        cancelled = state.get(CONTRACTS, entry.contract, "no-such-contract", "contract").cancelled_epoch
        last = max(entry.start_epoch, cancelled) + 1
        sponsors.append(entry if cancelled < 0 else replace(entry, end_epoch=min(entry.end_epoch, last)))
    return replace(segment, sponsors=tuple(sponsors))


def _settled(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """Pay the active assignments for every closed epoch."""
    for index, assignment in enumerate(segment.assignments):
        if assignment.state == Holding.ACTIVE and assignment.settled_epoch < closed_before(state):
            debts = zip(segment.sponsors, _debts(state, segment, index), strict=True)
            paid = (_pay(state, segment_id, segment, index, entry, debt) if debt.epochs else entry for entry, debt in debts)
            segment = replace(segment, sponsors=tuple(paid))
    return segment


def _debts(state: State, segment: Segment, index: int) -> list[_Debt]:
    assignment = segment.assignments[index]
    standing = standing_of(state, assignment.node)
    debts = [_Debt() for _ in segment.sponsors]
    for first, end in _spans(segment.sponsors, assignment.settled_epoch, closed_before(state)):
        passed, scaled = passes_in(standing, first, end)
        for debt, entry, share in zip(debts, segment.sponsors, _shares(segment, index, first), strict=True):
            if share:
                debt.due += share * entry.price * (end - first)
                debt.earned += share * entry.price * passed
                debt.epochs += end - first
                debt.passed += passed
                debt.scaled += scaled
    return debts


def _spans(sponsors: Sequence[SponsorEntry], first: int, until: int) -> Iterator[tuple[int, int]]:
    """Cut [first, until) wherever a sponsor begins or ends, so that each span has constant payers."""
    edges = {edge for entry in sponsors for edge in (entry.start_epoch, entry.end_epoch) if first < edge < until}
    return pairwise(sorted({first, until} | edges))


def _shares(segment: Segment, index: int, epoch: int) -> list[int]:
    """The bytes of `index`, in 840ths, that each sponsor pays for in `epoch`."""
    paying = [entry.stripes if entry.start_epoch <= epoch < entry.end_epoch else 0 for entry in segment.sponsors]
    shares = [0] * len(paying)
    for number, run in rent.shapes(segment.stripes):
        payers = [at for at, stripes in enumerate(paying) if stripes >> number & 1] if index < run.k + run.m else []
        for at in payers:
            shares[at] += run.slot_bytes * (SPLIT // len(payers))
    return shares


def _pay(state: State, segment_id: bytes, segment: Segment, index: int, entry: SponsorEntry, debt: _Debt) -> SponsorEntry:
    """Pay one sponsor's debt to one node, with its subsidy; return the updated sponsor."""
    number = segment.assignments[index].node
    payout = state.node(number).payout
    carries = [*entry.carries, *[0] * (index + 1 - len(entry.carries))]
    whole, carries[index] = divmod(debt.earned + carries[index], UNIT)
    amount = min(whole, entry.prepaid)
    detail = f"{debt.passed} of {debt.epochs} epochs passed"
    about = {"node": number, "contract": entry.contract, "segment": segment_id, "index": index, "detail": detail}
    money.credit(state, payout, amount, "pay", **about)
    if debt.passed < debt.epochs and (withheld := debt.due // UNIT - amount) > 0:
        state.emit("withheld", amount=withheld, **about)
    own = rent.stripes_bytes(segment.stripes, index, ~entry.stripes)
    earned = entry.subsidy_rate * own * debt.scaled // (rent.sponsored_bytes(segment.stripes, entry.stripes) * MILLION)
    subsidy = min(earned, entry.subsidy, state.chain.emission_budget)
    money.mint(state, payout, subsidy, "subsidy", **about)
    return replace(entry, prepaid=entry.prepaid - amount, subsidy=entry.subsidy - subsidy, carries=tuple(carries))


def _by_rate(state: State, segment: Segment) -> Segment:
    clock = rent_of(state).clock
    sponsors = []
    for entry in segment.sponsors:
        start = clock + max(0, entry.start_epoch - state.epoch)
        left = max(0, entry.end_epoch - max(entry.start_epoch, closed_before(state)))
        for holder, carried in zip(segment.assignments, entry.carries, strict=False):
            if carried:
                owe(state, holder.node, carried)
        whole, part = divmod(sum(entry.carries), UNIT)
        move_between(state, whole)
        entry = replace(entry, start_epoch=start, end_epoch=start + left, prepaid=entry.prepaid - whole, part=part)
        sponsors.append(replace(entry, subsidy=0, subsidy_rate=0, carries=()))
    return replace(segment, sponsors=tuple(sponsors), charged=clock)
