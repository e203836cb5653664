"""Whole lives of content under faults, seeded: every promise holds after every step, and a seed plays the same life again."""

from __future__ import annotations

import pytest

from dds.apps.cli.common import exits
from dds.harness import simulate
from dds.harness.sim.life.envelope import EPOCH_S, Envelope
from dds.harness.sim.life.life import Life, play

SHORT = Envelope(epochs=12)


@pytest.mark.seeds(6)
def test_a_life_keeps_every_promise(seed: int) -> None:
    report = play(seed)
    assert not report.broken, "\n".join((report.broken, *report.trace))


@pytest.mark.parametrize(
    "rare",
    [
        pytest.param(443, id="no archive node is free"),
        pytest.param(6549, id="a failed audit, nothing to prove, silence"),
        pytest.param(6204, id="a leave whose answer is lost"),
    ],
)
def test_a_rare_life_keeps_every_promise(rare: int) -> None:
    assert not play(rare).broken


def test_a_simulated_ledger_that_was_silent_first_ends_the_epochs_that_are_over() -> None:
    life = Life(1, Envelope())
    weather, world = life.weather, life.world
    world.ledger_is_up = False
    world.clock.after(3.5 * EPOCH_S, weather._ledger_returns)
    assert world.clock.run(lambda: world.ledger_is_up, 4 * EPOCH_S)
    assert world.books.epoch == 3


@pytest.mark.seeds(2)
def test_a_seed_replays_a_life_exactly(seed: int) -> None:
    assert play(seed, SHORT) == play(seed, SHORT)


def test_one_seed_is_told_with_what_happened_in_it(capsys: pytest.CaptureFixture[str]) -> None:
    assert simulate.main(["--seed", "3"]) == exits.OK
    said = capsys.readouterr().out
    assert "faults stop" in said
    assert "seed 3: every promise held" in said


def test_many_seeds_run_from_the_first_one_on(capsys: pytest.CaptureFixture[str]) -> None:
    assert simulate.main(["--seed", "7", "--runs", "2"]) == exits.OK
    assert "2 of 2 seeds kept every promise" in capsys.readouterr().out


def test_a_broken_promise_is_named_and_fails_the_command(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.harness.sim.life.sites.matches_record", lambda record, fragment: True)
    codes = {simulate.main(["--seed", str(seed)]) for seed in range(3)}
    assert exits.FAILED in codes
    assert "a reader was given other bytes" in capsys.readouterr().out


@pytest.mark.parametrize("wrong", [["--runs", "0"], ["--seed", "-1"], ["--seed", "x"]])
def test_what_is_no_count_and_no_seed_is_refused(wrong: list[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        simulate.main(wrong)
    assert ended.value.code == exits.BAD_INPUT
