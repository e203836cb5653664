"""Measured upload speeds: when nodes are probed, which are slow, who stands in for them, and what the nines use."""

from __future__ import annotations

from collections import Counter
from functools import partial
from pathlib import Path

from dds.erasure.geometry import Geometry
from dds.primitives.ids import NodeID
from dds.primitives.units import MIB
from dds.protocol.neighbours import Row
from dds.protocol.nines import nines_text, stated_nines
from dds.protocol.repair.checker import Checker
from dds.protocol.speeds import APART_MS, FRESH_MS, KEPT_MS, SourceLoads, SpeedMeter, agreed_speeds, repair_speed, slow_nodes
from dds.storage.node_state.speeds import load_samples, save_samples
from tests.unit.protocol.test_repair_checker import PARAMS, Network, node_id, segment

HOME = 2_500_000
HOUR_MS = 3_600_000
NODES = [node_id(number) for number in range(6)]
A, B, C = NODES[:3]


def speeds(*rates: int) -> dict[NodeID, int]:
    return dict(zip(NODES, rates, strict=False))


def measured(*rates: int) -> SpeedMeter:
    meter = SpeedMeter()
    for at_ms in (0, HOUR_MS):
        for node, rate in speeds(*rates).items():
            meter.probed(node, 10 * rate, 10, at_ms)
    return meter


def test_a_node_is_slow_below_half_of_the_median() -> None:
    assert slow_nodes(speeds(HOME // 2 - 1, HOME // 2, HOME, HOME, HOME, 100 * HOME)) == {A}
    assert not slow_nodes(speeds(HOME, HOME, 100 * HOME, 100 * HOME))
    assert not slow_nodes(speeds(3 * HOME, 400 * HOME, 400 * HOME))
    assert not slow_nodes({})


def test_one_bad_moment_does_not_make_a_node_slow() -> None:
    meter = SpeedMeter()
    meter.probed(A, MIB, 10, 0)
    meter.probed(A, MIB, 10, APART_MS - 1)
    assert not meter.speeds()

    meter = measured(HOME, HOME, HOME)
    meter.probed(A, MIB, 8, FRESH_MS)
    assert meter.speeds()[A] == HOME
    assert meter.due([A, B, C], FRESH_MS + HOUR_MS) == [A]
    meter.probed(A, MIB, 8, FRESH_MS + HOUR_MS)
    assert slow_nodes(meter.speeds()) == {A}


def test_a_real_transfer_can_only_raise_a_speed() -> None:
    meter = measured(HOME // 10, HOME, HOME)
    for at_ms in (FRESH_MS, 2 * FRESH_MS):
        meter.carried(B, MIB, 60, at_ms)
        meter.carried(NODES[3], MIB, 60, at_ms)
        meter.carried(C, 1000, 1e-6, at_ms)
    meter.carried(A, HOME, 1, FRESH_MS)
    assert meter.speeds() == speeds(HOME, HOME, HOME)


def test_an_idle_node_makes_at_most_two_probes_a_day() -> None:
    for count, most in ((6, 6 * 10), (64, 2 * 70)):
        meter, nodes, probes = SpeedMeter(), [node_id(number) for number in range(count)], 0
        for hour in range(71 * 24):
            for node in meter.due(nodes, hour * HOUR_MS):
                meter.probed(node, HOME, 1, hour * HOUR_MS)
                probes += 1
        assert 2 * count < probes <= 2 * count + most


def test_slow_nodes_are_probed_daily_and_all_before_a_rebuild() -> None:
    meter = measured(HOME // 10, HOME, HOME)
    assert meter.due([A, B, C], FRESH_MS, is_rebuild_near=True) == []
    assert meter.due([A, B, C], 2 * FRESH_MS) == [A]
    assert meter.due([A, B, C], 2 * FRESH_MS, is_rebuild_near=True) == [A, B, C]


def test_measurements_outlast_a_restart_but_not_a_season(tmp_path: Path) -> None:
    save_samples(file := tmp_path / "speeds", measured(HOME, HOME // 10).samples)
    meter = SpeedMeter(load_samples(file))
    assert meter == measured(HOME, HOME // 10)
    meter.keep([B], FRESH_MS)
    assert meter.speeds() == {B: HOME // 10}
    meter.keep([B], 2 * KEPT_MS)
    assert not meter.speeds()
    file.write_bytes(b"damaged")
    assert load_samples(file) == {}


def test_neither_its_own_word_nor_one_friend_raises_a_speed() -> None:
    assert agreed_speeds({A: {A: 100 * HOME}, B: {A: 100 * HOME}}) == {}
    assert agreed_speeds({A: {A: 100 * HOME}, B: {A: 100 * HOME}, C: {A: HOME}}) == {A: HOME}
    assert agreed_speeds({B: {A: 1}, C: {A: HOME}, NODES[3]: {A: HOME}}) == {A: HOME}


def test_the_nines_use_the_speed_once_most_nodes_are_measured() -> None:
    assert repair_speed(speeds(HOME, HOME, HOME), 6) is None
    assert repair_speed(speeds(HOME // 10, HOME, HOME, HOME, 40 * HOME), 6) == HOME * 4 // 5

    def nines(speed: int | None) -> float:
        return stated_nines([(Geometry(2, 4), 6)] * 1000, None, 7, held_bytes=10**12, measured_bytes_per_s=speed) or 0

    assert nines(HOME // 10) < nines(None) == nines(HOME) < nines(10 * HOME)
    assert nines_text(6).endswith("at 20 Mbit/s")
    assert nines_text(6, 2_312_345).endswith("at 18 Mbit/s (measured)")


def test_reads_go_to_fast_holders_and_to_those_with_few_repairs() -> None:
    def uploads(repairs: dict[NodeID, int], rates: dict[NodeID, int]) -> list[int]:
        """Each holder reads one share from another for each of its repairs, and uploads one."""
        total = Counter(repairs)
        for own, count in repairs.items():
            (loads := SourceLoads(own)).restart(Counter(repairs))
            for _ in range(count):
                times = loads.finish_times([node for node in repairs if node != own], rates, 1)
                loads.count([source := min(times, key=times.__getitem__)], 1)
                total[source] += 1
        return [total[node] * HOME // rates[node] for node in repairs]

    assert max(uploads(speeds(180, 80, 80, 80, 80, 100), speeds(*[HOME] * 6))) < 1.1 * 200
    assert max(uploads(speeds(*[100] * 6), speeds(HOME * 6 // 10, *[HOME] * 5))) < 1.1 * 1200 / 5.6


def queues(rows: list[Row], *slow: NodeID) -> dict[NodeID, list[bytes]]:
    """What each of the holders 0 to 4 takes, in order, when holder 6 is gone."""
    network = Network(7)
    network.silence([6])
    network.pass_epochs(PARAMS.down_epochs)
    found = {}
    for node in NODES[:5]:
        checker = Checker(node, network.absences, slow=frozenset(slow) - {node})
        checker.check(rows, network.epoch, 0)
        assert checker.findings.repairs.total() == len(rows)
        found[node] = [entry.segment_id for entry in iter(partial(checker.queue.take, 0), None)]
    return found


ROWS = [Row(segment(number), 2, (0, 1, 2, 3, 4, 6)) for number in range(100)]


def test_fast_holders_stand_in_for_a_slow_one_after_their_own_work() -> None:
    usual, helped = queues(ROWS), queues(ROWS, A)
    assert helped[A] == usual[A], "its turns remain its own"
    assert all(helped[node][: len(usual[node])] == usual[node] for node in usual)
    assert {each for node in usual for each in helped[node][len(usual[node]) :]} == set(usual[A])

    helped = queues(ROWS, A, B)
    assert {each for node in NODES[2:5] for each in helped[node]} == {row.segment_id for row in ROWS}


def test_holders_with_little_to_do_relieve_a_busy_stand_in() -> None:
    usual = queues(ROWS)
    rows = [row for row in ROWS if row.segment_id in usual[A] + usual[B]]
    helped = queues(rows, A)
    assert set(helped[B]) & set(usual[A]), "it is the first stand-in of some"
    assert {each for node in NODES[2:5] for each in helped[node]} == set(usual[A])
