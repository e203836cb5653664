"""The defaults reach their nines by the model, and the model agrees with counting."""

import math
from bisect import bisect_left
from itertools import accumulate
from random import Random

import pytest

from dds.erasure.geometry import STANDARD, Geometry
from dds.ledger.rules.room_widening import STEPS
from dds.placement.sizing import default_class, nodes_in_outage, outage_geometries
from dds.primitives.units import MIB
from dds.protocol.deaths import Conditions, losses_per_year
from dds.protocol.nines import stated_nines

TB = 10**12
WAIT_DAYS = 30 / 24


@pytest.mark.parametrize("nodes", [*range(7, 70), 100, 512, 10_000])
def test_a_terabyte_has_its_nines_within_its_cost_also_in_small_packs_and_with_its_rooms(nodes):
    large, little = default_class(nodes).geometry, default_class(nodes, 0).geometry
    segments = {Geometry(1, little.m): 100, little: 100} | {large: TB // MIB}
    given = Conditions(nodes, WAIT_DAYS, int(TB * large.expansion / nodes))
    assert -math.log10(losses_per_year(segments, given)) >= (9 if nodes >= 30 else 6)
    assert large.expansion <= (3.5 if nodes < 10 else 2.25 if nodes < 20 else 1.75)
    assert large.m >= default_class(nodes - 1).geometry.m


def test_rooms_widen_to_what_a_new_one_would_get():
    for nodes in range(5, 70):
        assert max(each for each in STEPS if each.nodes <= nodes)[1:] == default_class(nodes, 0)


def test_some_default_fits_the_nodes_that_an_outage_leaves():
    assert all(outage_geometries(nodes)[-1].n <= nodes_in_outage(nodes) for nodes in range(4, 30))


def test_segments_on_the_same_disks_are_lost_together():
    def nines(segments, nodes):
        return stated_nines([(STANDARD, 16)] * segments, None, nodes)

    assert nines(1, 16) == nines(10_000, 16) == 4.7 and nines(100, 20) == nines(10_000, 20) == 7.5
    assert nines(1, 500) - nines(10_000, 500) == pytest.approx(4, abs=0.11)


def test_full_nodes_on_slow_links_take_weeks_to_repair():
    assert Conditions(20, WAIT_DAYS, 4 * TB).repair_days(STANDARD, dead=4) == pytest.approx(19, abs=1)
    assert stated_nines([(STANDARD, 16)] * 1500, None, 20, held_bytes=4 * TB) < 4


def test_the_model_agrees_with_counting_bursts_and_shortages():
    """Seven places whose nodes die at random; 2+4 is lost with five deaths in 54 hours, or six in a week more."""
    random, life_days, deaths = Random(1), 30, 300_000
    days = list(accumulate(random.expovariate(7 / life_days) for _ in range(deaths)))
    places = [random.randrange(7) for _ in days]

    def dead(at, within):
        return len(set(places[bisect_left(days, days[at] - within) : at + 1]))

    lost = sum(dead(at, 2.25) >= 5 or dead(at, 9.25) >= 6 for at in range(deaths))
    told = losses_per_year({Geometry(2, 4): 1000}, Conditions(7, WAIT_DAYS, node_life_years=life_days / 365.25))
    assert lost / days[-1] * 365.25 == pytest.approx(told, rel=0.15)


@pytest.mark.parametrize("spare", [0, 1, 2])
def test_the_model_agrees_with_counting_repairs_that_wait_for_room(spare):
    """Twelve places with so many segments of 2+4 that any five unrepaired deaths lose one. The first `spare` are repaired."""
    random, life_days, deaths = Random(1), 45, 300_000
    days = list(accumulate(random.expovariate(12 / life_days) for _ in range(deaths)))
    places = [random.randrange(12) for _ in days]

    def dead(at, within):
        return len(set(places[bisect_left(days, days[at] - within) : at + 1]))

    lost = sum(dead(at, 2.25) >= 5 or dead(at, 9.25) >= 5 + spare for at in range(deaths))
    given = Conditions(12, WAIT_DAYS, node_life_years=life_days / 365.25, spare_nodes=((6, spare),))
    assert lost / days[-1] * 365.25 == pytest.approx(losses_per_year({Geometry(2, 4): 10_000}, given), rel=0.15)
