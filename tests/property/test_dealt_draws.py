"""Draws that are dealt from an epoch's roster: fair like those that look at everybody, the same on every host, never stuck.

Every seed is fixed, so each count is the same on every machine; bounds are those of a chi-square test that a fair draw fails
once in a thousand seeds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from random import Random

import pytest
from msgspec.structs import replace

from dds.ledger.machine import Context, begin_block
from dds.ledger.records import ROSTERS
from dds.ledger.rules.node_selection import Draws
from dds.ledger.rules.roster import PAGE_NODES
from dds.ledger.state import State
from dds.placement.explain import Drawing, Reason, explain, redo
from dds.primitives.units import GIB, MIB
from tests.support.ledger.dealt_network import WANTED, fill, network

NODES = 400
DRAWS = 300
MIXED = [GIB * (1 + at % 7) for at in range(NODES)]
UNEQUAL = [max(64 * MIB, 4096 * GIB >> (at // 8)) for at in range(NODES)]  # each eight have half of those before them
NEARLY_FULL = Random(1).sample(range(NODES), NODES * 7 // 8)


def draws_of(state: State, count: int = DRAWS, width: int = 16) -> list[Drawing]:
    made = Draws(state, WANTED)
    return [made.draw(width, width * 6 // 16, b"%d" % at) for at in range(count)]


def without_roster(state: State) -> State:
    """Its draws look at every node."""
    state.delete(ROSTERS, b"ssn")
    state.keep()
    return state


# -- who is drawn -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("capacities", "full"), [(MIXED, ()), (UNEQUAL, ()), (MIXED, NEARLY_FULL)], ids=["mixed", "very unequal", "nearly full"]
)
def test_nodes_are_drawn_as_often_as_by_looking_at_everybody(capacities: Sequence[int], full: Collection[int]) -> None:
    """How often each is in a segment, and among its spares, without the roster and with it."""
    state = fill(network(capacities), full)
    after, before = draws_of(state), draws_of(without_roster(state))
    assert all(len(each.pool) == NODES - len(full) for each in before)
    assert all(one.weight < 2_000 for each in after for one in each.pool)  # pointed at so often: nobody looked at everybody
    for asked in ("chosen", "spares"):
        old, new = (Counter(node for each in made for node in getattr(each.found, asked)) for made in (before, after))
        seldom = [node for node in old | new if old[node] + new[node] < 10]
        pairs = [(old[node], new[node]) for node in old | new if node not in seldom]
        pairs.append((sum(old[node] for node in seldom), sum(new[node] for node in seldom)))
        chi_square = sum((one - two) ** 2 / (one + two) for one, two in pairs if one + two)
        freedom = len(pairs) - 1
        assert chi_square < freedom + 3.1 * (2 * freedom) ** 0.5 + 6, asked


def test_newcomers_together_are_dealt_a_twentieth() -> None:
    state = network(MIXED, epoch=0)
    newcomers = {state.node(number).node_id for number in range(NODES // 2)}
    for number in range(NODES // 2):
        state.put_node(replace(state.node(number), genesis=False))
    begin_block(state, Context(1, state.params.epoch_ms))
    chosen = [node for each in draws_of(state, 200) for node in each.found.chosen]
    assert 0.04 < sum(node in newcomers for node in chosen) / len(chosen) < 0.065
    assert all(each.unvetted == newcomers & {one.node_id for one in each.pool} for each in draws_of(state, 3))


# -- what a segment may rest on ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("operators", "regions"), [(60, 1), (7, 6), (1, 1), (60, 6)])
def test_a_rule_bends_no_further_than_the_network_makes_it(operators: int, regions: int) -> None:
    state = network(MIXED, operators=operators, regions=regions)
    after, before = draws_of(state, 8), draws_of(without_roster(state), 8)
    assert {each.found.bends for each in after} == {each.found.bends for each in before}
    assert all(len(each.pool) < NODES for each in after)  # also where rules must bend nobody looks at everybody


def test_one_who_is_needed_for_a_rule_is_found_however_seldom_it_is_dealt() -> None:
    """Seven operators hold nearly all, two each is too few for 16: the eighth is in every segment."""
    state = network([GIB] * NODES, operators=8)
    for number in range(NODES):
        if number % 8 == 7:
            state.put_node(replace(state.node(number), promised_bytes=0 if number < 20 else GIB, capacity_bytes=GIB))
    begin_block(state, Context(1, 2 * state.params.epoch_ms))
    assert all(each.found.bends == () for each in draws_of(state, 5))


def test_a_segment_is_spread_over_the_regions_as_evenly_as_by_looking_at_everybody() -> None:
    made = draws_of(network(MIXED), 50)
    regions = {each.node_id: each.region for drawing in made for each in drawing.pool}
    assert {max(Counter(regions[node] for node in each.found.chosen).values()) for each in made} == {3}  # 16 over six


def test_one_put_asks_no_node_for_more_collateral_than_it_has() -> None:
    state = network(MIXED)
    share = WANTED.collateral(state.params)
    for number in range(NODES):
        state.put_node(replace(state.node(number), pool_free=2 * share))
    made, asked = Draws(state, WANTED), Counter[int]()
    for at in range(40):
        numbers = [state.node_number(node) for node in made.draw(16, 6, b"%d" % at).found.chosen]
        made.count(numbers)
        asked.update(numbers)
    assert max(asked.values()) == 2


# -- where the roster does not do -------------------------------------------------------------------------------------------


def test_before_the_first_epoch_has_ended_everybody_is_looked_at() -> None:
    state = network(MIXED, epoch=0)
    assert state.find(ROSTERS, b"ssn") is None
    (drawing,) = draws_of(state, 1)
    assert len(drawing.pool) == NODES


def test_who_has_room_only_since_the_epoch_began_is_found_when_it_is_needed() -> None:
    """As one who registers in the middle of an epoch: it is not in the roster."""
    late = range(0, NODES, 20)
    state = fill(network(MIXED, epoch=0), range(NODES))
    begin_block(state, Context(1, state.params.epoch_ms))
    for number in late:
        state.put_node(replace(state.node(number), promised_bytes=0))
    (drawing,) = draws_of(state, 1, width=8)
    assert {each.node_id for each in drawing.pool} == {state.node(number).node_id for number in late}


# -- everywhere the same ----------------------------------------------------------------------------------------------------


def test_a_host_that_begins_in_the_middle_of_an_epoch_draws_the_same() -> None:
    capacities = [GIB * (1 + at % 3) for at in range(PAGE_NODES + 60)]
    state = network(capacities)
    fill(state, range(0, 60, 2))
    entries = {key: value for key, value in state.changes().items() if value is not None}
    assert draws_of(State(entries), 5) == draws_of(state, 5)


def test_a_roster_that_needs_fewer_pages_leaves_none_behind() -> None:
    state = network([GIB] * (PAGE_NODES + 60))
    fill(state, ())
    for number in range(100):
        state.put_node(replace(state.node(number), status=1))
    begin_block(state, Context(1, 2 * state.params.epoch_ms))
    assert [len(key) for key, value in state.changes().items() if key[:1] == ROSTERS.prefix and value] == [4, 4, 8]


# -- why ----------------------------------------------------------------------------------------------------------------------


def test_every_node_has_its_place_or_its_reason() -> None:
    state = fill(network(MIXED), range(50))
    made = Draws(state, WANTED, (70, 71), explained=True).draw(6, 3, b"explained")
    told = explain(made)
    places = [*told.chosen, *told.spares, *told.not_drawn]
    assert redo(made) == made.found == Draws(state, WANTED, (70, 71)).draw(6, 3, b"explained").found
    assert {each.node_id for each in (*places, *told.left_out)} == {state.node(number).node_id for number in range(NODES)}
    assert len(places) + len(told.left_out) == NODES and told.is_dealt
    reasons = Counter(each.reason for each in told.left_out)
    assert reasons == {Reason.NO_ROOM: 50, Reason.HOLDS: 2, Reason.NOT_DEALT: NODES - 52 - len(places)}
    numbers = {state.node(number).node_id: number for number in range(NODES)}
    for each in places:  # the share of everybody's weight, not of those dealt
        assert abs(each.weight_ppm - MIXED[numbers[each.node_id]] * 10**6 // sum(MIXED)) <= 1


def test_a_ledger_has_rosters_from_its_first_change_of_epoch_on() -> None:
    assert [network(MIXED, epoch=epoch).find(ROSTERS, b"ssn") is not None for epoch in (0, 1)] == [False, True]
