"""Rebuilding 4 TB over a home line, on the ledger's real rules with production parameters. Eight shares stand for all."""

import pytest

from dds.ledger.params import Params
from dds.ledger.records import NodeStatus
from dds.ledger.rules.holding import promise
from dds.ledger.rules.rates import earned
from dds.ledger.rules.standing import standing_of
from dds.primitives.units import MIB
from dds.wire.ledger import DeclareRebuild, LossFound, Redraw, StripeRun, WitnessReport
from tests.sim.test_ledger_attackers import HONEST
from tests.sim.test_ledger_volunteers import DAY, MINE, announce, fines, is_selectable, shares, stay_off
from tests.support.ledger import ledger_arena
from tests.support.ledger.ledger_arena import PRICE, Arena

DISK_BYTES = 4 * 10**12


def hours_at(mbit):
    return 10 * DISK_BYTES * 8 // (mbit * 10**6 * 3600)


@pytest.fixture
def arena(monkeypatch):
    monkeypatch.setattr(ledger_arena, "STRIPES", (StripeRun(2, 2, 3, MIB // 2),))
    monkeypatch.setattr(ledger_arena, "WIDTH", 5)
    arena = Arena(6, params=Params(price_start=PRICE), capacity=dict.fromkeys(range(10), 2 * DISK_BYTES))
    arena.tick()
    arena.open(HONEST, term=3000)
    while len(shares(arena)) < 8:
        arena.store(HONEST)
    arena.turn(4)
    return arena


def declare(arena, *, is_finished=False, held_bytes=DISK_BYTES):
    promise(arena.state, MINE, 0, held_bytes)
    arena.state.keep()
    result = arena.do(arena.node_key(MINE), DeclareRebuild(MINE, is_finished))
    promise(arena.state, MINE, 0, -held_bytes)
    arena.state.keep()
    return result


def audit(arena, lacking):
    """An epoch in which the witnesses find these shares missing."""
    arena.down.add(MINE)
    report = WitnessReport(arena.epoch, arena.passed(), [LossFound(MINE, *each) for each in sorted(lacking)], b"", b"")
    for number in arena.seats():
        arena.ok(arena.node_key(number), report)
    arena.tick()
    arena.down.clear()


@pytest.mark.parametrize("is_declared", [False, True])
def test_audits_fine_a_rebuild_only_if_it_is_not_declared(arena, is_declared):
    assert not is_declared or declare(arena).ok
    audit(arena, shares(arena))
    assert bool(fines(arena)) != is_declared


def test_a_rebuild_of_five_weeks_costs_only_pay_and_segments_wait_for_two(arena):
    stay_off(arena, 20)  # until the new disk is there
    moved, *held = shares(arena)
    passed = standing_of(arena.state, MINE).passed
    assert declare(arena).ok and standing_of(arena.state, MINE).absence.rebuild_limit > arena.epoch + hours_at(20)
    for hour in range(hours_at(100)):
        assert hour % DAY or declare(arena).ok
        audit(arena, held[len(held) * hour // hours_at(100) :][:1])
        if hour in (13 * DAY, 14 * DAY):
            assert arena.do(HONEST, Redraw(moved[0], [moved[1]])).ok == (hour == 14 * DAY)
    assert standing_of(arena.state, MINE).passed == passed and declare(arena, is_finished=True).ok
    arena.turn(4)
    assert shares(arena) == held and not fines(arena) and is_selectable(arena)
    assert arena.state.node(MINE).status == NodeStatus.ACTIVE
    arena.assert_sound()


def test_a_node_that_passes_audits_keeps_no_lost_share_from_repair(arena):
    lost, *held = shares(arena)
    assert declare(arena).ok
    arena.turn(2 * DAY)
    audit(arena, [lost])
    assert arena.do(HONEST, Redraw(lost[0], [lost[1]])).ok
    assert shares(arena) == held and not fines(arena)
    arena.assert_sound()


def test_a_healthy_node_earns_nothing_until_it_ends_its_declaration(arena):
    assert declare(arena).ok
    arena.turn(3)
    before = earned(arena.state, MINE)
    arena.turn(DAY)
    assert earned(arena.state, MINE) == before and declare(arena, is_finished=True).ok
    arena.turn(3)
    assert earned(arena.state, MINE) > before
    arena.assert_sound()


def test_a_node_that_declares_and_vanishes_pays_as_without(arena):
    due = arena.state.node(MINE).pool_locked // 4
    assert declare(arena).ok
    stay_off(arena, 9 * DAY)
    assert fines(arena) >= due > 0


def test_a_rebuild_cannot_be_stretched_or_declared_for_another(arena):
    assert arena.do(HONEST, DeclareRebuild(MINE, False)).code == "not-the-operator"
    assert declare(arena, is_finished=True).code == "no-absence"
    for _ in range(3):
        for _ in range(2):
            assert declare(arena, held_bytes=0).ok and announce(arena, DAY).code == "rebuilding"
            arena.turn(7 * DAY)
        assert declare(arena).code == "absence-too-long"
        arena.turn(4)
    assert declare(arena).code == "absence-too-long"
