"""How likely losses are: the closed form against itself, and against simulated lives."""

import pytest

from benchmarks.durability import Simulation, World, simulate
from dds.erasure.geometry import ARCHIVE, HOT, STANDARD, Geometry
from dds.ledger.params import Params
from dds.protocol.durability import brake_chance, loss_of_any, outlook, waits_of


def test_a_standard_segment_is_lost_once_in_some_million_years() -> None:
    found = outlook(STANDARD, node_life_years=1, repair_days=1)
    assert found.loss_per_year == pytest.approx(1.9e-8, rel=0.02)
    assert found.reads_per_lost == pytest.approx(9.6, abs=0.05), "nearly each loss is repaired by itself"
    assert sum(found.time_at) == pytest.approx(1)


def test_two_copies_are_lost_as_the_textbook_says() -> None:
    life_years, repair_days = 3.0, 2.0
    down, up = 1 / life_years, 365.25 / repair_days
    assert outlook(Geometry(1, 1), life_years, repair_days).loss_per_year == pytest.approx(2 * down**2 / (3 * down + up))


@pytest.mark.parametrize("geometry", [STANDARD, HOT, ARCHIVE, Geometry(1, 1), Geometry(64, 64)])
def test_shorter_lives_and_longer_repairs_lose_more(geometry: Geometry) -> None:
    losses = [outlook(geometry, *times).loss_per_year for times in [(10, 0.1), (1, 0.1), (1, 1), (0.1, 1), (0.1, 30)]]
    assert losses == sorted(losses) and 0 < losses[0] < losses[-1]
    after = outlook(geometry, 1, 1)
    blows = [after.loss_after_blow(hit) for hit in range(geometry.n + 1)]
    assert blows == pytest.approx(sorted(blows), rel=1e-9) and blows[0] < 0.1
    assert blows[geometry.m + 1 :] == pytest.approx([1] * geometry.k)


def test_one_of_many_segments_is_lost_more_easily() -> None:
    assert loss_of_any(1_000, 1e-20) == pytest.approx(1e-17)
    assert loss_of_any(1_000_000, 1e-3) == 1.0 == loss_of_any(1, 1.0)


@pytest.mark.parametrize(
    ("geometry", "repair_days"), [(STANDARD, 1.0), (STANDARD, 15.0), (Geometry(4, 2), 1.0), (ARCHIVE, 1.0)]
)
def test_simulated_lives_are_lost_as_often_as_the_closed_form_says(geometry: Geometry, repair_days: float) -> None:
    found = simulate(geometry, World(repair_days=repair_days), lives=2_000, batches=8)
    told = outlook(geometry, 1, repair_days)
    assert found.error < 0.3
    assert abs(found.loss_per_year / told.loss_per_year - 1) < 4 * found.error
    assert found.moved_per_lost == pytest.approx(told.reads_per_lost + 1, rel=0.02)


def test_under_the_real_rules_simulated_lives_are_lost_as_often_as_the_closed_form_says() -> None:
    waits = waits_of(Params(), network_nodes=100)
    found = simulate(STANDARD, World(patience_hours=waits.wait_days * 24), lives=2_000, batches=6)
    told = outlook(STANDARD, 1, 1, waits).loss_per_year
    assert told == pytest.approx(6.8e-8, rel=0.02)
    assert found.error < 0.15 and abs(found.loss_per_year / told - 1) < 4 * found.error


def test_independent_deaths_hardly_engage_the_brake_and_short_lives_are_never_safer() -> None:
    small, large = waits_of(Params(), 30), waits_of(Params(), 100_000)
    assert brake_chance(STANDARD, 1, small) < 0.01 and brake_chance(STANDARD, 1, large) < 1e-9
    assert outlook(STANDARD, 1, 1, small).loss_per_year < 1.1 * outlook(STANDARD, 1, 1, large).loss_per_year
    assert all(outlook(STANDARD, life_years, 1e-6, large).loss_per_year > 10 for life_years in (1e-2, 1e-3, 1e-5))


def test_a_region_that_vanishes_does_what_the_closed_form_says() -> None:
    world = World(repair_days=10, regions=6)  # one fragment in each
    told = outlook(Geometry(4, 2), 1, 10).loss_after_blow(1)
    assert Simulation(Geometry(4, 2), world, seed=1).loss_after_region(5_000) == pytest.approx(told, rel=0.2)


def test_absences_move_data_for_nothing_unless_silence_must_last() -> None:
    away = {"absences_per_year": 24, "absence_hours": 3}
    hasty, patient = (simulate(Geometry(4, 2), World(**away, patience_hours=hours), lives=500, batches=2) for hours in (0, 12))
    assert hasty.moved_per_lost > 3 * patient.moved_per_lost


def test_the_same_seed_gives_the_same_result() -> None:
    first, again, other = (simulate(Geometry(4, 2), World(), seed=seed, lives=200, batches=2) for seed in (5, 5, 6))
    assert first == again != other
