"""Rent by rate: a node earns the sum of its assignments' rates for each epoch that it passes.

A node's earnings and a segment's charges are computed lazily. Between two changes of a segment both are a rate times epochs, so
an idle segment needs no work. Time is the rent clock, which stands still in an epoch without a quorum of witnesses.

    rate of an assignment    the sum of its sponsors' parts of its stripes, each at its sponsor's price
    earned                   rate x epochs passed; the rent of the other epochs goes to the repair reserve
    charged                  rate x epochs, for the indices that have a holder

`Rent.between` holds what is charged but not yet earned, or the reverse. Numerators are in 1/(840 x 2^20) of a base unit, so
that nothing is lost by rounding. Source: docs/spec/ledger.md, "Storage pay, fees, emission".
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from dds.ledger import money, queues
from dds.ledger.faults import Refused, require
from dds.ledger.point_records import Pauses
from dds.ledger.records import (
    CONTRACTS,
    EARNINGS,
    LANES,
    PAUSES,
    RENT,
    SEGMENTS,
    STANDINGS,
    Earning,
    Holding,
    Rent,
    Segment,
    SponsorEntry,
    Standing,
    number_key,
)
from dds.ledger.rent import SPLIT, UNIT, sponsored_bytes, subsidy
from dds.ledger.rules.gaps import covered, funded, parts, price_for
from dds.ledger.state import State
from dds.primitives.money import MILLION
from dds.wire.ledger import CollectPay, Tx


def closed_before(state: State) -> int:
    """The first epoch that is not closed yet: it still accepts reports."""
    return max(0, state.epoch - 1)


def rent_of(state: State) -> Rent:
    return state.find(RENT) or Rent()


def tick(state: State) -> int:
    """Advance the rent clock by one epoch and return it."""
    found = rent_of(state)
    lanes, step = zip(_calm(state), state.chain.lanes, strict=True), state.params.calm_step_ppm
    calm = tuple(_follow(now, lane.price * MILLION, step) for now, lane in lanes)
    state.put(RENT, b"", replace(found, clock=found.clock + 1, calm=calm))
    return found.clock + 1


def note_pause(state: State, judged: int) -> None:
    """Before the tick for an epoch: record the epochs before it that had none."""
    before = state.find(PAUSES) or Pauses()
    if (after := before.until(judged, rent_of(state).clock)) != before:
        state.put(PAUSES, b"", after)


def _calm(state: State) -> tuple[int, ...]:
    return rent_of(state).calm or tuple(lane.price * MILLION for lane in state.chain.lanes)


def _follow(now: int, target: int, step_ppm: int) -> int:
    step = max(1, now * step_ppm // MILLION)
    return min(max(target, now - step), now + step)


def calm_price(state: State, role: str) -> int:
    """The most that an endowment pays: the market price, smoothed over its peaks."""
    return -(-_calm(state)[LANES.index(role)] // MILLION)


def move_between(state: State, amount: int) -> None:
    """Add base units to `Rent.between`; `amount` may be negative."""
    found = rent_of(state)
    state.put(RENT, b"", replace(found, between=found.between + amount))


def told_in_epochs(segment: Segment, epoch: int, clock: int) -> Segment:
    """Convert a segment's rent clock values to epochs, for comparison with dates; assumes that future epochs are judged."""
    ahead = epoch - clock
    sponsors = (
        replace(each, start_epoch=each.start_epoch + ahead, end_epoch=each.end_epoch + ahead) for each in segment.sponsors
    )
    return replace(segment, sponsors=tuple(sponsors), charged=segment.charged + ahead)


# -- segments ---------------------------------------------------------------------------------------------------------------


def shares(segment: Segment, index: int) -> list[int]:
    """Each sponsor's payment per epoch to the holder of `index`, in numerators. One that starts next epoch pays nothing yet."""
    holder = segment.assignments[index].node
    sizes = zip(parts(segment, index), segment.sponsors, strict=True)
    return [size * price_for(segment, entry, holder) for size, entry in sizes]


def _held(segment: Segment) -> list[tuple[int, list[int]]]:
    """(node, each sponsor's payment per epoch) for every active assignment."""
    active = ((index, each) for index, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE)
    return [(each.node, shares(segment, index)) for index, each in active]


def rates(segment: Segment | None) -> Counter[int]:
    """The segment's payment per epoch to each node, in numerators."""
    found: Counter[int] = Counter()
    if segment is not None:
        for node, paid in _held(segment):
            found[node] += sum(paid)
    return found


def charge(state: State, segment: Segment, more: int = 0) -> Segment:
    """Charge the segment's sponsors up to the present clock, and for `more` epochs."""
    now = rent_of(state).clock
    epochs = now - segment.charged + more
    if not epochs:
        return segment
    totals = [sum(paid) for paid in zip(*(paid for _, paid in _held(segment)), strict=True)] or [0] * len(segment.sponsors)
    sponsors, moved = [], 0
    for entry, total in zip(funded(state, segment, epochs).sponsors, totals, strict=True):
        due, part = divmod(entry.part + total * epochs, UNIT)
        assert due <= entry.prepaid, "a sponsorship ends when its money does"
        sponsors.append(replace(entry, prepaid=entry.prepaid - due, part=part))
        moved += due
    move_between(state, moved)
    return replace(segment, sponsors=tuple(sponsors), charged=now)


def charge_open_epochs(state: State, segment: Segment) -> Segment:
    """Charge the two unjudged epochs in full, as far as they are prepaid, when a publisher ends assignments early.

    Otherwise a publisher that re-encoded often enough would never pay.
    """
    left = min((entry.end_epoch - segment.charged for entry in segment.sponsors), default=0)
    epochs = max(0, min(2, left))
    charged = charge(state, segment, epochs)
    for node, rate in sorted(rates(segment).items()):
        owe(state, node, rate * epochs)
    return charged


def missing_rent(segment: Segment, entry: SponsorEntry, end: int) -> int:
    """What a sponsorship lacks to last until `end` at its own price. Rounded only once, so time that it has bought is free."""
    epochs = end - max(entry.start_epoch, segment.charged)
    due = entry.part + SPLIT * sponsored_bytes(segment.stripes, entry.stripes) * entry.price * epochs
    return max(0, -(-due // UNIT) - entry.prepaid)


def pay_part(state: State, entry: SponsorEntry) -> SponsorEntry:
    """Round a leaving sponsor's fractional debt up to one base unit, and charge it."""
    move_between(state, 1)
    found = rent_of(state)
    state.put(RENT, b"", replace(found, rounded=found.rounded + UNIT - entry.part))
    return replace(entry, prepaid=entry.prepaid - 1, part=0)


def due_key(clock: int) -> bytes:
    """The key of the queue of segments that are paid until `clock`."""
    return b"u" + number_key(clock)


def _dates(segment: Segment | None) -> set[int]:
    """The clock values at which the segment must be touched again."""
    if segment is None:
        return set()
    begins = {entry.start_epoch for entry in segment.sponsors if entry.start_epoch > segment.charged}
    shown = {lost.due_clock for lost in segment.lost if lost.due_clock > segment.charged}
    return begins | shown | {entry.end_epoch for entry in segment.sponsors}


def keep(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """Store a segment whose sponsors are charged, and update its nodes' rates. Returns the segment as stored."""
    segment = covered(state, segment)
    old = state.find(SEGMENTS, segment_id)
    for clock in sorted(_dates(segment) - _dates(old)):
        queues.append(state, due_key(clock), segment_id)
    before, after = rates(old), rates(segment)
    for node in sorted(before.keys() | after.keys()):
        if before[node] != after[node]:
            _change_rate(state, node, after[node] - before[node])
    _count_leaving(state, leaving_bytes(old), leaving_bytes(segment))
    state.put(SEGMENTS, segment_id, segment)
    return segment


def leaving_bytes(segment: Segment | None) -> dict[bytes, int]:
    """The sizes of the segment's sponsorships that are under notice, by contract."""
    if segment is None:
        return {}
    leaving = (each for each in segment.sponsors if each.has_notice)
    return {each.contract: sponsored_bytes(segment.stripes, each.stripes) for each in leaving}


def _count_leaving(state: State, before: dict[bytes, int], after: dict[bytes, int]) -> None:
    """Forecasts and recounts need this, because no catalog lists a released segment."""
    for identifier in sorted(before.keys() | after.keys()):
        if change := after.get(identifier, 0) - before.get(identifier, 0):
            contract = state.get(CONTRACTS, identifier, "no-such-contract", "contract")
            size = contract.leaving_bytes + change
            count = contract.leaving_segments + (identifier in after) - (identifier in before)
            state.put(CONTRACTS, identifier, replace(contract, leaving_bytes=size, leaving_segments=count))


# -- nodes ------------------------------------------------------------------------------------------------------------------


def owe(state: State, number: int, numerators: int) -> None:
    """Add a one-off amount to a node's earnings."""
    found = _counted(state, number)
    due, part = divmod(found.due_part + numerators, UNIT)
    state.put(EARNINGS, number_key(number), replace(found, due=found.due + due, due_part=part))


def grant(state: State, number: int, amount: int) -> None:
    """Add base units that a sponsor has just paid to a node's earnings, to be collected with its rent."""
    move_between(state, amount)
    owe(state, number, amount * UNIT)


def _counted(state: State, number: int) -> Earning:
    """A node's earnings brought up to date, for the caller to store. Missed rent moves to the repair reserve."""
    clock, passed = rent_of(state).clock, (state.find(STANDINGS, number_key(number)) or Standing()).passed
    found = state.find(EARNINGS, number_key(number))
    if found is None:
        return Earning(clock=clock, passed=passed, since_clock=clock, since_passed=passed)
    epochs, proven = clock - found.clock, passed - found.passed
    if not epochs and not proven:
        return found
    rate = found.rate * UNIT + found.rate_part
    due, due_part = divmod(found.due_part + rate * proven, UNIT)
    missed, missed_part = divmod(found.missed_part + rate * (epochs - proven), UNIT)
    if missed:
        move_between(state, -missed)
        state.set_chain(repair_reserve=state.chain.repair_reserve + missed)
    return replace(
        found,
        due=found.due + due,
        due_part=due_part,
        missed=found.missed + missed,
        missed_part=missed_part,
        clock=clock,
        passed=passed,
    )


def earned(state: State, number: int) -> int:
    """The amount that a node could collect now, in base units and without subsidy."""
    due = _counted(state, number).due
    state.drop()
    return due


def _change_rate(state: State, number: int, change: int) -> None:
    found = _counted(state, number)
    rate, part = divmod(found.rate * UNIT + found.rate_part + change, UNIT)
    assert rate >= 0, "a node's rate is the sum of its assignments'"
    state.put(EARNINGS, number_key(number), replace(found, rate=rate, rate_part=part))
    due = subsidy(state.params, rate) - subsidy(state.params, found.rate)
    state.set_chain(subsidy_due=state.chain.subsidy_due + due)


def collect_pay(state: State, tx: Tx, body: CollectPay) -> None:
    """Pay a node's proven earnings to its payout account. Sent by its operator or the node."""
    node = state.node(body.node)
    require(tx.sender in (node.operator, node.node_id), "not-the-operator", f"node {node.number} belongs to another operator")
    found = _counted(state, node.number)
    if not found.due and not found.missed:
        raise Refused("nothing-to-pay", f"node {node.number} has earned nothing since its last payout")
    epochs, passed = found.clock - found.since_clock, found.passed - found.since_passed
    about = {"node": node.number, "detail": f"{passed} of {epochs} epochs passed"}
    money.credit(state, node.payout, found.due, "pay", **about)
    move_between(state, -found.due)
    if found.missed:
        state.emit("withheld", amount=found.missed, **about)
    chain, params = state.chain, state.params
    backed = chain.burned_for_subsidy * params.subsidy_ppm // MILLION - chain.minted
    wanted = subsidy(params, found.due) * chain.subsidy_scale_ppm // MILLION
    money.mint(state, node.payout, max(0, min(wanted, backed, chain.emission_budget)), "subsidy", **about)
    paid = replace(found, due=0, missed=0, since_clock=found.clock, since_passed=found.passed)
    state.put(EARNINGS, number_key(node.number), paid)
