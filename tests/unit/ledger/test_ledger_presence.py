"""Dead nodes and dead witnesses are noticed, and come back by themselves, under production parameters."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from msgspec.structs import replace

from dds.ledger.machine import apply_tx
from dds.ledger.params import Params
from dds.ledger.records import EPOCHS, OPERATORS, ROSTERS, SEATS, UPGRADE, number_key, reservation_id
from dds.ledger.rules.market import asks
from dds.ledger.rules.rates import rent_of
from dds.ledger.rules.seats import EPOCH_STEPS, steps_of
from dds.ledger.rules.standing import is_offline, score_ppm, standing_of
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger.rules.weights import Wanted, screen
from dds.ledger.rules.witnesses import beacon_commitment
from dds.placement.explain import Reason
from dds.placement.roles import SSN
from dds.primitives.units import MIB
from dds.wire.ledger import (
    AcceptRules,
    Heartbeat,
    LossFound,
    Redraw,
    RegisterSegments,
    ReportRollback,
    Reserve,
    RetireNode,
    SegmentEntry,
    Tx,
    WitnessReport,
)
from tests.support.ledger.ledger_arena import BOND, ROOT, STRIPES, Arena, key_of
from tests.unit.ledger.test_earned_votes import set_standing

ANNA = key_of("publisher 0")
DAY = 24  # epochs


def network(witnesses: int, storers: int = 4, *, veterans: Iterable[int] = (), **changes: int) -> Arena:
    """`veterans` have earned 90 times the votes of the others."""
    arena = Arena(storers, params=replace(Params(), **changes), witnesses=witnesses)
    for number in veterans:
        set_standing(arena, number, passed=90 * DAY)
    arena.tick()
    return arena


def selectable(arena: Arena) -> set[int]:
    found = screen(arena.state, Wanted(SSN, 1, arena.params.price_start, 1)).candidates
    return {number for each in found if (number := arena.state.node_number(each.node_id)) is not None}


def judged_in(arena: Arena, epochs: int) -> int:
    before = rent_of(arena.state).clock
    arena.turn(epochs)
    return rent_of(arena.state).clock - before


def bonds(arena: Arena, numbers: Iterable[int]) -> set[int]:
    return {arena.state.find(OPERATORS, arena.operator(number).public).bond for number in numbers}


# -- nodes --------------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("holds", [False, True])
def test_a_node_that_dies_is_not_selected_after_a_day_and_is_again_when_it_returns(holds: bool) -> None:
    arena = network(1)
    dead = 4
    if holds:
        arena.open(ANNA, term=720)
        dead = arena.segment(arena.store(ANNA)[0]).assignments[0].node
    arena.turn(2 * DAY)
    assert selectable(arena) == set(arena.storing)
    arena.down = {dead}
    arena.turn(DAY // 2)
    assert dead in selectable(arena), "a night off is no death"
    arena.turn(DAY // 2)
    assert selectable(arena) == {ask.number for ask in asks(arena.state)} == set(arena.storing) - {dead}
    left_out = screen(arena.state, Wanted(SSN, 1, arena.params.price_start, 1)).left_out
    assert [each.node_id for each in left_out if each.reason is Reason.OFFLINE] == [arena.node_key(dead).public]
    arena.down = set()
    arena.turn(5)
    assert dead in selectable(arena)
    assert [(event.name, event.node) for event in arena.events if event.name in ("node-offline", "node-online")] == [
        ("node-offline", dead),
        ("node-online", dead),
    ]
    assert holds or score_ppm(standing_of(arena.state, dead), arena.params) == 10**6
    assert bonds(arena, [dead]) == {BOND}


def test_only_a_node_sends_heartbeats_and_a_crowd_does_not_keep_it_out() -> None:
    arena = network(1, traffic_free_bytes=0)
    assert arena.do(ANNA, Heartbeat()).code == "not-a-node"
    for nonce in range(2):  # its account is empty
        assert apply_tx(arena.state, Tx(bytes(32), arena.node_key(1).public, nonce, Heartbeat(), size=200)).ok


def test_epochs_that_nobody_judged_count_against_no_node() -> None:
    arena = network(3)
    arena.down = {0, 1, *arena.storing}
    arena.turn(2 * DAY)
    arena.epoch += 1_000
    arena.tick()
    assert selectable(arena) == set(arena.storing)


def test_a_large_network_s_roster_lists_no_offline_node() -> None:
    arena = network(1, 260, offline_epochs=3)
    arena.down = {1}
    arena.turn(6)
    assert is_offline(standing_of(arena.state, 1), arena.params)
    assert arena.state.find(ROSTERS, SSN.encode() + bytes(4)).entries == tuple(arena.storing[1:])


def test_the_bonds_of_nodes_that_are_gone_do_not_block_new_rules() -> None:
    arena = network(1, 3, gone_epochs=30)
    arena.down = {2, 3}
    for number in (0, 1):
        arena.ok(arena.node_key(number), AcceptRules(NEWEST + 1))
    arena.turn(30)
    assert arena.state.find(UPGRADE).next_version == 0
    arena.turn(2)
    assert arena.state.find(UPGRADE).next_version == NEWEST + 1


def test_the_bonds_of_nodes_that_are_gone_do_not_block_a_recovery() -> None:
    """With a pending assignment they are not audited and stay active."""
    arena = network(1, 3, gone_epochs=30)
    arena.open(ANNA, term=720)
    arena.ok(ANNA, Reserve(arena.contract_id(ANNA), 1, 3, 1, MIB))
    entry = SegmentEntry(reservation_id(arena.contract_id(ANNA), 0), ROOT, ROOT, ROOT, list(STRIPES), [])
    arena.ok(ANNA, RegisterSegments([entry]))
    arena.down = {2, 3}
    for is_opened in (False, True):
        arena.turn(DAY)
        arena.ok(arena.node_key(1), ReportRollback())
        assert bool(arena.named("recovery-open")) == is_opened


# -- witnesses ----------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("dead", [1, 7, 10])
def test_with_up_to_half_of_the_witnesses_dead_the_committee_works_again_within_a_day(dead: int) -> None:
    arena = network(20, veterans=[19])  # so that the others have most of the votes
    arena.turn(3)
    arena.down = set(range(dead))
    assert judged_in(arena, DAY // 2) == (DAY // 2 if dead == 1 else 1)
    arena.turn(DAY // 2)
    assert sorted(arena.seats()) == list(range(dead, 20))
    assert judged_in(arena, 3) == 3
    arena.down = set()
    arena.turn(6)
    assert sorted(arena.seats()) == list(range(20)), "they come back by themselves"
    assert bonds(arena, range(20)) == {BOND}


def test_witnesses_beyond_the_seats_keep_their_chance_by_heartbeats_and_dead_ones_lose_it() -> None:
    arena = network(30, 0, committee_max=4)
    arena.down = {0, 1, 2}
    arena.turn(2 * DAY)
    assert {event.node for event in arena.named("unseated")} == arena.down


def test_a_minority_that_alone_reaches_the_ledger_for_six_days_slashes_and_evicts_nobody() -> None:
    arena = network(9, veterans=range(4))  # most votes do not shorten the wait
    arena.open(ANNA, term=720)
    (name,) = arena.store(ANNA)
    arena.turn(3)
    holder = arena.segment(name).assignments[0].node
    for _ in range(6 * DAY):
        for number in range(4):
            arena.ok(arena.node_key(number), WitnessReport(arena.epoch, b"", [LossFound(holder, name, 0)], b"", b""))
        arena.tick()
    assert len(arena.seats()) == 9
    assert judged_in(arena, DAY) == DAY - 1
    assert not [
        event for event in arena.events if event.name in ("slash", "slash-bond", "unseated", "node-offline", "withheld")
    ]
    assert not any(arena.state.find(SEATS, number_key(number)) for number in range(9))


@pytest.mark.parametrize(("deaf", "is_replaced"), [(7, False), (10, False), (11, True)])
def test_witnesses_that_hear_no_node_have_none_replaced_unless_they_are_a_majority(deaf: int, is_replaced: bool) -> None:
    arena = network(20, veterans=[0])  # the deaf have most of the votes, so the seats decide
    arena.open(ANNA, term=720)
    (name,) = arena.store(ANNA)
    holders = [each.node for each in arena.segment(name).assignments]
    for _ in range(DAY + 4):
        for number in arena.seats():
            arena.ok(arena.node_key(number), WitnessReport(arena.epoch, b"" if number < deaf else arena.passed(), [], b"", b""))
        for number in set(arena.storing).difference(holders):
            arena.ok(arena.node_key(number), Heartbeat())
        arena.tick()
    assert arena.do(ANNA, Redraw(name, [0])).ok == bool(arena.named("slash")) == is_replaced
    assert is_replaced or selectable(arena) == set(arena.storing)
    assert not any(standing_of(arena.state, number).passed for number in holders), "pay still takes a quorum"
    assert all(bool(standing_of(arena.state, number).missed_in_row) == is_replaced for number in holders)
    arena.assert_sound()


@pytest.mark.parametrize(("reports", "seats", "epochs"), [(2, 5, 160), (1, 3, 720)])
def test_a_minority_of_the_seats_with_most_of_the_votes_takes_over_in_the_end(reports: int, seats: int, epochs: int) -> None:
    assert Params().unseat_epochs * EPOCH_STEPS == epochs * steps_of(reports, seats)
    arena = network(seats, 0, veterans=range(reports))
    arena.down = set(range(reports, seats))
    assert judged_in(arena, epochs) == 0
    assert len(arena.seats()) == seats
    assert judged_in(arena, 4) > 0


def test_a_witness_that_sends_heartbeats_and_no_reports_waits_longer_for_each_new_seat() -> None:
    arena = network(4, 0)
    arena.down = {0}
    for _ in range(7 * DAY):
        arena.ok(arena.node_key(0), Heartbeat())
        arena.turn()
    out, back = ([event.epoch for event in arena.named(name)] for name in ("unseated", "reseated"))
    assert [later - earlier for earlier, later in zip(out, back, strict=False)] == [1, 20, 60]


def test_where_no_other_witness_is_left_those_that_lost_their_seats_have_them() -> None:
    arena = network(2, 0, veterans=[1])
    arena.down = {0}
    arena.turn(DAY)
    assert list(arena.seats()) == [1]
    arena.ok(arena.node_key(1), RetireNode(1))
    arena.tick()
    assert list(arena.seats()) == [0]


def test_outages_cost_a_witness_no_bond_even_without_excuses_and_a_withheld_secret_does() -> None:
    arena, secret = network(4, 0), bytes(32)
    down = {*range(10, 95, 5), 180, 185}  # each loses one secret: 16 are saved up, and the next is earned after a week
    arena.tick()
    while arena.epoch < 190:
        due = arena.state.find(EPOCHS, number_key(max(0, arena.epoch - 2)))
        for number in range(arena.epoch in down, 4):
            key = arena.node_key(number)
            commit = beacon_commitment(key.public, secret)
            tells = due is not None and commit in due.commits and (number, arena.epoch) != (1, 52)
            arena.ok(key, WitnessReport(arena.epoch - 1, b"", [], commit, secret if tells else b""))
        arena.tick()
    assert [(event.node, event.epoch) for event in arena.named("slash-bond")] == [(1, 52)]


def test_the_treasury_pays_each_report_on_a_judged_epoch_and_no_more_when_others_are_silent() -> None:
    paid = []
    for down in (set(), {0}, {0, 1}):
        arena = network(4)
        arena.open(ANNA, term=8_000)
        arena.store(ANNA)
        treasury, arena.down = arena.state.chain.treasury, down
        arena.turn(2)
        paid.append({event.account: event.delta for event in arena.named("witness-pay")})
        assert arena.state.chain.treasury == treasury - sum(paid[-1].values())
        arena.assert_sound()
    each = treasury // 2_000 // 4
    assert each > 0
    assert paid == [{arena.operator(number).public: each for number in numbers} for numbers in (range(4), range(1, 4), ())]


@pytest.mark.parametrize("dead", [{0, 1, 2}, {0, 1}, {0, 1, 2, 3, 7}])
def test_operators_other_witnesses_replace_a_dead_committee_within_three_days(dead: set[int]) -> None:
    arena = Arena(4, params=Params(), witnesses=9, owners={number: f"owner {number % 3}" for number in range(9)})
    arena.tick()
    arena.turn(DAY)
    assert set(arena.seats()) == {0, 1, 2}
    arena.down = dead
    assert judged_in(arena, 3 * DAY) > DAY
    assert judged_in(arena, DAY) == DAY
    assert not dead & set(arena.seats())
    assert bonds(arena, range(9)) == {BOND}
