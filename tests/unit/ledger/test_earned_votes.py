"""Verdicts need witnesses with most of the earned votes. Source: docs/spec/ledger.md, "Earned votes"."""

import pytest
from msgspec.structs import replace

from dds.ledger.params import Params
from dds.ledger.quorums import has_most_votes
from dds.ledger.records import EPOCHS, PASSED, STANDINGS, Holding, number_key
from dds.ledger.rules.rates import rent_of
from dds.ledger.rules.seats import schedule_lapses
from dds.ledger.rules.standing import standing_of
from dds.wire import ledger as wire
from tests.support.ledger.ledger_arena import BOND, Arena, key_of

ANNA = key_of("publisher 0")
DAY = 24  # epochs
PENALTIES = {"slash", "slash-bond", "unseated", "node-offline", "withheld"}


def network(witnesses, storers=0, *, days=(), owners="", **changes):
    """`days` of passed audits and the letters of `owners` are by node number."""
    arena = Arena(storers, params=replace(Params(), **changes), witnesses=witnesses, owners=dict(enumerate(owners)))
    for number, count in enumerate(days):
        set_standing(arena, number, passed=count * DAY)
    arena.tick()
    return arena


def set_standing(arena, number, **fields):
    arena.state.put(STANDINGS, number_key(number), replace(standing_of(arena.state, number), **fields))
    arena.state.keep()


def stored(arena, term=720):
    arena.open(ANNA, term=term)
    arena.ok(ANNA, wire.SetRenewing(arena.contract_id(ANNA), False))
    (name,) = arena.store(ANNA)
    arena.turn(3)
    return name


def join(arena, count):
    """Register witnesses of new operators with the least bond, and return their numbers."""
    numbers = range(arena.state.chain.nodes, arena.state.chain.nodes + count)
    for number in numbers:
        operator = arena.operator(number)
        node = arena.node_key(number)
        consent = node.sign_tagged(wire.CONSENT_TAG, arena.state.chain.network, operator.public)
        arena.ok(ANNA, wire.Transfer(operator.public, arena.params.bond_min))
        arena.ok(operator, wire.Bond(arena.params.bond_min, ["r"]))
        arena.ok(operator, wire.RegisterNode(node.public, consent, ["witness"], "r", "s", 0, operator.public, 1, 9, 0))
    return set(numbers)


def lie(arena, liars, name, epochs):
    """The liars pass nobody and declare every share lost. The others report the truth."""
    held = sorted((each.node, index) for index, each in enumerate(arena.segment(name).assignments))
    losses = [wire.LossFound(node, name, index) for node, index in held]
    arena.down = liars
    for _ in range(epochs):
        for number in liars:
            report = wire.WitnessReport(arena.epoch, b"", losses, b"", b"")
            arena.ok(arena.node_key(number), report if number in arena.seats() else wire.Heartbeat())
        arena.turn()


def is_held(arena, name):
    return {each.state for each in arena.segment(name).assignments} == {Holding.ACTIVE}


def runs_after(arena, epochs):
    """Whether the rent clock then runs in each epoch. If not, it must stand still."""
    arena.turn(epochs)
    before = rent_of(arena.state).clock
    arena.turn(4)
    return {0: False, 4: True}[rent_of(arena.state).clock - before]


def test_a_host_that_hears_only_its_own_witness_ends_no_term():
    arena = network(4, 3)
    name = stored(arena, term=DAY)
    arena.down = set(range(1, 7))
    arena.turn(35 * DAY)
    arena.down = set()
    assert runs_after(arena, 1) and is_held(arena, name)
    assert not PENALTIES & {event.name for event in arena.events}
    assert len(arena.entries(PASSED)) == 4, "only the open epoch's reports are kept"
    arena.assert_sound()


def test_a_host_gains_nothing_by_having_witnesses_unseated_one_by_one():
    arena = network(5)
    for number in 4, 3, 2, 1:
        arena.down.add(number)
        assert runs_after(arena, 2 * DAY) == (number > 2)
    assert set(arena.seats()) == {0, 1, 2}


@pytest.mark.parametrize(("honest", "seats"), [(1, 1), (2, 2), (3, 4), (4, 5), (7, 10)])
def test_eight_new_bonds_replace_no_copy_and_stop_no_pay(honest, seats):
    arena = network(honest, 3)
    name = stored(arena)
    lie(arena, join(arena, 8), name, 2 * DAY)
    assert len(arena.seats()) == seats and is_held(arena, name)
    assert not PENALTIES & {event.name for event in arena.events}
    assert runs_after(arena, 0), "nor does their silence"


@pytest.mark.parametrize(("liars", "is_lost"), [({1, 2, 3}, False), ({0}, False), ({0, 1, 2}, True)])
def test_a_loss_a_miss_and_a_pass_need_both_the_seats_and_the_votes(liars, is_lost):
    arena = network(4, 3, days=(90, 30, 30, 30))
    name = stored(arena)
    passed = standing_of(arena.state, 4).passed + 1  # one epoch is still open
    lie(arena, liars, name, 4)
    after = standing_of(arena.state, 4)
    assert (is_held(arena, name), after.missed_in_row > 0, after.passed) == (not is_lost, is_lost, passed)


@pytest.mark.parametrize(("off", "runs"), [({1, 3}, True), ({0, 1}, True), ({0, 2, 4}, False)])
def test_five_nodes_of_two_owners_need_a_witness_of_the_larger(off, runs):
    arena = network(5, owners="ababa")
    arena.down = off
    assert runs_after(arena, 3 * DAY) == runs
    arena.down = set()
    assert runs_after(arena, 1)


@pytest.mark.parametrize("back", [0, 2, 4])
def test_any_one_witness_of_the_missing_owner_ends_a_long_standstill(back):
    arena = network(5, owners="ababa", unseat_epochs=2)
    arena.down = {0, 2, 4}
    assert not runs_after(arena, 2 * DAY)
    arena.down.remove(back)
    assert runs_after(arena, DAY)


def test_half_of_the_seats_with_a_slight_lead_wait_a_week():
    arena = network(4, days=(61, 60, 60, 60))
    arena.down = {2, 3}
    assert not runs_after(arena, 6 * DAY)
    assert runs_after(arena, DAY)


@pytest.mark.parametrize(
    "bodies",
    [
        [wire.RetireNode(0)],
        [wire.SetRoles(0, ["ssn"])],
        [wire.AnnounceAbsence(0, 7 * DAY)],
        [wire.DrainPool(0, BOND // 10), wire.Unbond(BOND)],
    ],
)
def test_an_owner_who_leaves_properly_takes_its_votes_along(bodies):
    arena = network(2, days=(90, 30))
    for body in bodies:
        arena.ok(arena.operator(0), body)
    arena.down = {0}
    assert runs_after(arena, 2)


def test_an_absence_does_not_leave_the_verdicts_to_newcomers():
    arena = network(1)
    join(arena, 8)
    arena.ok(arena.operator(0), wire.AnnounceAbsence(0, DAY))
    arena.turn(2)
    assert arena.seats() == (0,)


def test_operators_without_a_witness_block_nothing_and_can_replace_a_dead_committee():
    arena = network(2, 5)
    assert runs_after(arena, 2)
    arena.down = {0, 1}
    for number in 2, 3, 4:
        assert not runs_after(arena, DAY)
        arena.ok(arena.operator(number), wire.SetRoles(number, ["ssn", "witness"]))
    assert runs_after(arena, DAY) and set(arena.seats()) == {2, 3, 4}


def test_where_no_founder_is_a_witness_the_first_ones_judge_and_later_ones_are_newcomers():
    arena = network(0, 3)
    first = join(arena, 2)
    assert runs_after(arena, 2)
    arena.turn(7 * DAY)
    join(arena, 8)
    assert runs_after(arena, 2) and set(arena.seats()) == first


def test_a_suspended_witness_sits_when_its_votes_are_needed():
    arena = network(3)
    set_standing(arena, 2, windows_judged=0b1110)
    assert runs_after(arena, 2) and set(arena.seats()) == {0, 1}
    arena.down = {1}
    assert runs_after(arena, 4)


def test_a_large_operator_does_not_outweigh_a_sample_of_small_ones():
    arena = network(30, days=(10,), committee_max=4)
    arena.turn(8)
    assert not any(has_most_votes(record, 1 << place) for _, record in arena.entries(EPOCHS) for place in range(4))


def test_witnesses_that_do_not_follow_the_survivors_stop_counting_until_they_do():
    arena = network(4)
    arena.down = {1, 2, 3}
    arena.epoch += 7 * DAY  # without a host
    schedule_lapses(arena.state, arena.epoch * arena.params.epoch_ms)
    arena.tick()
    assert not runs_after(arena, DAY // 2)
    assert runs_after(arena, DAY // 2) and arena.seats() == (0,)
    arena.down = set()
    assert runs_after(arena, 6) and len(arena.seats()) == 4
