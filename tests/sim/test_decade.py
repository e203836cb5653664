"""A short decade with every event in it: it passes with the real product, and fails where the product is wrong."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

import pytest

from dds.apps.cli.common import exits
from harness import decade
from harness.sim.decade import health, publishers
from harness.sim.decade.decade import play
from harness.sim.decade.scenario import EVENTS, Scenario


def test_a_short_decade_loses_nothing_and_is_plotted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert decade.main(["--years", "0.1", "--plot", str(tmp_path / "plot.svg")]) == exits.OK
    said = capsys.readouterr().out
    assert "108 nodes" in said and "shares repaired" in said and "segments registered again" in said
    assert float(said.split("% at most")[0].split()[-1]) > 60, "the disks fill up"
    assert "seed 1: nothing funded was lost or unfindable" in said
    assert "30+20: " in said and "rooms of 10+10: " in said and "shares above its limit" in said
    assert set(EVENTS) <= set(ElementTree.parse(tmp_path / "plot.svg").getroot().itertext())


def test_content_ends_at_the_default_price_limit_without_a_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publishers, "BUDGET_LEVEL", 1)
    assert "the ledger has ended a segment" in play(1, Scenario(years=0.1, operators=12, segments=2)).broken


def test_a_segment_close_to_its_limit_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "MARGIN_SHARES", 19)
    assert "close to its limit" in play(1, Scenario(years=0.1, operators=5, segments=2)).broken


@pytest.mark.parametrize(
    "wrong",
    [
        *(["--years", "0"], ["--years", "nan"], ["--plot", "/no/such/plot.svg"]),
        *(["--disks", each] for each in ("1,2", "1,2,0", "1,2,nan", "1,2,x", "1,2,101")),
        ["--disks", "1,2,3", "--nodes", "3"],
    ],
)
def test_bad_options_are_refused_before_the_run(wrong: list[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        decade.main(wrong)
    assert ended.value.code == exits.BAD_INPUT


def test_ten_nodes_of_three_operators_repair_on_slow_links_without_their_witnesses(capsys: pytest.CaptureFixture[str]) -> None:
    assert decade.main(["--years", "0.25", "--nodes", "10", "--operators", "3", "--link", "20 Mbit/s"]) == exits.OK
    said = capsys.readouterr().out
    assert "shares repaired without a quorum" in said and "rooms of 3+6: " in said


def test_seven_nodes_that_lose_four_at_once_wait_for_new_ones_without_futile_requests() -> None:
    report = play(1, Scenario(years=0.25, operators=7, node_count=7, disks=(16, 8, 4, 2, 2, 2, 2)))
    assert not report.broken and report.due_epochs_max > 100
    assert report.refusals.total() < report.counts["shares repaired"], report.refusals
