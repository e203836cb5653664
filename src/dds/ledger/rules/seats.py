"""Witnesses' seats: how a witness loses its seat by not reporting, how it regains it, and what a report earns.

Only waiting can tell dead witnesses from partitioned ones. So the fewer of a committee still report, the more slowly the
others' absence counts. With the default `unseat_epochs`, they lose their seats after

    20 epochs    while at least half of the committee reports
    160 epochs   while more than a third does
    720 epochs   while anybody does

Only reports with most of the earned votes unseat anybody.
Losing a seat carries no other penalty. Source: docs/spec/ledger.md, "Seats".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger import money
from dds.ledger.params import Params
from dds.ledger.quorums import has_most_votes, weight_of
from dds.ledger.records import LAPSES, SEATS, EpochRecord, NodeStatus, NumberOf, Seat, number_key
from dds.ledger.state import State
from dds.primitives.money import share_ppm

WITNESS_ROLE: Final = "witness"
EPOCH_STEPS: Final = 72  # `Seat.unheard` counts in 1/72 of an epoch
MINORITY_STEPS: Final = 9  # for an epoch in which more than a third of the committee reported, and less than half
REMNANT_STEPS: Final = 2  # for one in which even fewer did
EVEN_PERCENT_MAX: Final = 55  # of the votes: half of a committee with no more may be one side of an even split
LOSSES_MAX: Final = 6  # counted losses; each doubles the wait for the next seat


def reporters_of(record: EpochRecord) -> list[int]:
    """The node numbers of the witnesses that reported, in the committee's order."""
    return [number for place, number in enumerate(record.committee) if record.reported >> place & 1]


def is_unseated(seat: Seat | None, params: Params) -> bool:
    return seat is not None and seat.unheard >= params.unseat_epochs * EPOCH_STEPS


def unheard_of(state: State, number: int) -> int:
    return (state.find(SEATS, number_key(number)) or Seat()).unheard


def has_skipped(state: State, number: int) -> bool:
    return (state.find(SEATS, number_key(number)) or Seat()).has_skipped


def unheard_max(params: Params) -> int:
    """The longest silence with which a witness keeps its seat."""
    return params.unseat_epochs * EPOCH_STEPS - 1


def steps_of(reports: int, seats: int) -> int:
    """How much an epoch with this many reports adds to the other witnesses' absence."""
    return EPOCH_STEPS if 2 * reports >= seats else MINORITY_STEPS if 3 * reports > seats else REMNANT_STEPS


def steps_in(record: EpochRecord) -> int:
    """`steps_of` this epoch. Two halves rarely have equal votes, so a slight lead counts like a minority."""
    reports = record.reported.bit_count()
    is_slight = 0 < 100 * weight_of(record, record.reported) <= EVEN_PERCENT_MAX * record.panel_weight
    return MINORITY_STEPS if is_slight and 2 * reports == len(record.committee) else steps_of(reports, len(record.committee))


def count_absence(state: State, record: EpochRecord) -> None:
    """Count a closed epoch with at least one report. Witnesses outside its committee count too, since they send heartbeats."""
    params, reporters, active = state.params, reporters_of(record), int(NodeStatus.ACTIVE)
    steps = steps_in(record)
    nodes = state.nodes()[: record.node_count]
    may_unseat = has_most_votes(record, record.reported)
    numbers = [node.number for node in nodes if node.status == active and WITNESS_ROLE in node.roles]
    for number, found in zip(numbers, state.find_all(SEATS, map(number_key, numbers)), strict=True):
        if number in reporters:
            if found is not None:
                state.delete(SEATS, number_key(number))
        elif not is_unseated(found, params):
            seat = found or Seat()
            seat = replace(seat, unheard=seat.unheard + steps, has_skipped=seat.has_skipped or number in record.committee)
            if not may_unseat:  # the count still decides which of an operator's witnesses sits
                seat = replace(seat, unheard=min(seat.unheard, unheard_max(params)))
            state.put(SEATS, number_key(number), _unseat(state, number, seat) if is_unseated(seat, params) else seat)


def _unseat(state: State, number: int, seat: Seat) -> Seat:
    """The wait doubles each time, so that a node that sends heartbeats but never reports cannot keep blocking quorums."""
    wait = state.params.unseat_epochs * ((1 << seat.losses) - 1)
    state.emit("unseated", node=number, detail=f"a heartbeat from epoch {state.epoch + wait} on gives it back")
    return replace(seat, losses=min(LOSSES_MAX, seat.losses + seat.has_skipped), barred_until=state.epoch + wait)


def hear(state: State, number: int) -> None:
    """Record a heartbeat. It does not make up for a missed report."""
    cancel_lapse(state, number)
    seat = state.find(SEATS, number_key(number))
    if seat is None:
        return
    if is_unseated(seat, state.params):
        if state.epoch >= seat.barred_until:
            state.put(SEATS, number_key(number), Seat(losses=seat.losses))
            state.emit("reseated", node=number)
    elif not seat.has_skipped:
        state.put(SEATS, number_key(number), Seat(losses=seat.losses))


def schedule_lapses(state: State, appointed_ms: int) -> None:
    """When survivors go on without a majority: witnesses that do not follow them in time stop counting."""
    resumed = max(state.epoch, state.params.epoch_of(appointed_ms))  # the appointment's block has the old ledger's time
    for node in state.nodes():
        if WITNESS_ROLE in node.roles and state.find(LAPSES, number_key(node.number)) is None:
            state.put(LAPSES, number_key(node.number), NumberOf(resumed + state.params.unseat_epochs))


def cancel_lapse(state: State, number: int) -> None:
    if state.find(LAPSES, number_key(number)) is not None:
        state.delete(LAPSES, number_key(number))


def pay(state: State, epoch: int, reporters: Sequence[int], seats: int) -> None:
    """Pay a judged epoch's reporters from the treasury. Absent witnesses' shares stay there, so nobody gains by them."""
    treasury = state.chain.treasury
    each = share_ppm(treasury, state.params.witness_pay_ppm) // seats
    state.set_chain(treasury=treasury - each * len(reporters))
    for number in reporters:
        money.credit(state, state.node(number).payout, each, "witness-pay", node=number, detail=f"report on epoch {epoch}")
