"""`dds plan`: which class is sure enough, and what it says where none is."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.content.plan import odds, parse_nines
from dds.apps.cli.main import run
from dds.erasure.geometry import STANDARD
from dds.primitives.errors import InputError
from dds.protocol.plan import Wish, cheapest, option, options, sooner, wider
from tests.support.ledger.ledger_desk import ledger_desk

Capture = pytest.CaptureFixture[str]
TB = 10**12


def wish(**other: Any) -> Wish:
    given = {"size_bytes": TB, "years": 1, "nines": 9, "node_life_years": 1, "repair_days": 1, "regions": 5, "nodes_max": 32}
    return Wish(**(given | other))


def planned(capsys: Capture, home: Path, *argv: str) -> dict[str, Any]:
    assert run(["plan", *argv, "--home", str(home), "--json"]) == exits.OK
    made = json.loads(capsys.readouterr().out)
    assert isinstance(made, dict)
    return made


def test_fourteen_nines_for_five_years_take_class_archive(tmp_path: Path, capsys: Capture) -> None:
    found = planned(capsys, tmp_path, "--nines", "14", "--for", "5y", "--size", "100GB")
    assert found["recommended"]["command"] == "dds put --class archive PATH"
    assert found["recommended"]["nines"] >= 14 > max(each["nines"] for each in found["options"][:2])
    assert found["would_do"] == [] and found["recommended"]["price_month"] is None


@pytest.mark.parametrize("other", [["--for", "5"], ["--years", "5 years"], ["--for", "60 months"]])
def test_times_are_typed_in_many_ways(other: list[str], tmp_path: Path, capsys: Capture) -> None:
    assert planned(capsys, tmp_path, *other)["years"] == pytest.approx(5, rel=1e-3)


def test_people_read_the_class_and_one_line_of_assumptions(tmp_path: Path, capsys: Capture) -> None:
    assert run(["plan", "--nines", "3", "--repair-within", "12h", "--home", str(tmp_path)]) == exits.OK
    lines = capsys.readouterr().out.splitlines()
    assert "cheapest: dds put --class standard PATH" in lines
    (assumed,) = [line for line in lines if line.startswith("assumed: ")]
    assert "a repair takes 12 h" in assumed and "nodes stay 1 y" in assumed


def test_no_speed_of_repair_makes_up_for_the_wait_of_the_rules(tmp_path: Path, capsys: Capture) -> None:
    found = planned(capsys, tmp_path, "--size", "1MiB", "--repair-within", "1min")
    assert found["waits"]["wait_days"] == pytest.approx(30 / 24) and 1e-10 < found["options"][0]["loss"] < 1e-9


@pytest.mark.parametrize(("nines", "repair_days", "advice"), [("25", 1, "nodes per segment:"), ("3", 700, "repairs within")])
def test_where_no_class_is_enough_it_says_what_would_be(
    nines: str, repair_days: int, advice: str, tmp_path: Path, capsys: Capture
) -> None:
    asked = ["--nines", nines, "--nodes", "16", "--repair-within", str(repair_days), "--home", str(tmp_path)]
    assert run(["plan", *asked]) == exits.OK
    told = capsys.readouterr().out
    assert f"no class reaches {nines} nines" in told and advice in told
    found = planned(capsys, tmp_path, *asked[:-2])
    assert found["recommended"] is None
    for way in found["would_do"]:
        days, nodes = way.get("repair_days", repair_days), str(way.get("nodes_max", 16))
        own = ["-k", str(way["k"]), "-m", str(way["m"])]
        flags = {"small": [], "custom": ["--class custom", *own]}.get(way["class_name"], ["--class", way["class_name"]])
        assert way["command"] == " ".join(["dds put", *flags, "PATH"])
        again = planned(capsys, tmp_path, "--nines", nines, "--repair-within", f"{days:.9f}", "--nodes", nodes)
        assert again["recommended"] is not None


def test_prices_come_from_the_ledger_that_the_home_knows(tmp_path: Path, capsys: Capture) -> None:
    with ledger_desk(tmp_path) as desk:
        found = planned(capsys, desk.home.root, "--nines", "3", "--nodes", "32")
        few = planned(capsys, desk.home.root, "--nines", "1", "--repair-within", "1h")
        assert run(["market", "quote", "1TiB", "--class", "standard", "--home", str(desk.home.root), "--json"]) == exits.OK
    quoted = json.loads(capsys.readouterr().out)["total"]
    assert few["archive_nodes_max"] == 0 and not few["options"][2]["is_enough"], "no archive node is there"
    assert found["no_price"] is None and found["options"][0]["price_month"] == quoted
    assert found["recommended"]["price_month"] == min(each["price_month"] for each in found["options"] if each["is_enough"])


def test_a_terabyte_at_the_default_has_nine_nines_on_70_nodes(tmp_path: Path, capsys: Capture) -> None:
    found = planned(capsys, tmp_path, "--size", "1TB", "--nodes", "70")
    default = found["default"]
    assert default["nines"] >= 9 and default["loss_after_region"] < 0.01 and default["expansion"] <= 1.7
    assert (found["options"][-1]["class_name"], found["options"][-1]["k"]) == ("wide", default["k"])
    assert planned(capsys, tmp_path, "--nodes", "20")["default"]["class_name"] == "standard"


def test_a_class_that_needs_more_nodes_than_there_are_is_not_enough() -> None:
    few = options(wish(nines=1, nodes_max=12))
    assert not any(each.is_enough for each in few if each.geometry.n > 12)
    best = cheapest(few, lambda each: each.geometry.expansion)
    assert best is not None and best.geometry.n <= 12


def test_a_network_without_nodes_has_no_class_that_is_enough() -> None:
    assert not any(each.is_enough for each in options(wish(nines=1, nodes_max=0, archive_nodes_max=0)))


def test_what_would_be_enough_is_no_more_than_that() -> None:
    hard = wish(nines=16, nodes_max=16)
    found = sooner(hard, [option(hard, "standard", STANDARD)])
    assert found is not None and found[0].is_enough and found[0].nines == pytest.approx(16, abs=0.01)
    wide = wider(hard)
    assert wide is not None and wide.is_enough
    assert not option(wish(nines=16, nodes_max=128), "custom", type(STANDARD)(wide.k - 1, wide.m - 1)).is_enough


@pytest.mark.parametrize(("text", "nines"), [("11", 11), (" 2.5 ", 2.5), ("11 nines", 11), ("99.999%", 5), ("99.9999999 %", 9)])
def test_nines_are_a_number_or_a_percentage(text: str, nines: float) -> None:
    assert parse_nines(text) == pytest.approx(nines)


@pytest.mark.parametrize(
    "text", ["99.999", "", "%", "nan", "nan%", "inf", "-3", "0", "100%", "101%", "5%", "many", "1e400", "٣"]
)
def test_what_are_no_nines_is_refused(text: str) -> None:
    with pytest.raises(InputError, match="--nines"):
        parse_nines(text)


@pytest.mark.parametrize("flag", ["--for", "--node-life", "--repair-within"])
@pytest.mark.parametrize("text", ["0", "-1", "2000y", "soon"])
def test_times_that_cannot_be_are_refused(flag: str, text: str, tmp_path: Path, capsys: Capture) -> None:
    assert run(["plan", f"{flag}={text}", "--home", str(tmp_path)]) == exits.BAD_INPUT
    assert capsys.readouterr().out == ""


def test_chances_are_told_with_two_digits() -> None:
    told = {
        1.0: "almost certain",
        0.25: "25 %",
        0.0004: "1 in 2,500",
        2.4e-7: "1 in 4.2 million",
        1e-20: "less than 1 in 10^15",
    }
    assert {chance: odds(chance) for chance in told} == told


def test_the_default_wins_a_tie_and_a_link_needs_its_unit(tmp_path: Path, capsys: Capture) -> None:
    found = planned(capsys, tmp_path, "--size", "1TB", "--nodes", "7", "--nines", "6")
    assert found["recommended"]["command"] == "dds put PATH"
    assert run(["plan", "--link", "2M", "--home", str(tmp_path)]) != exits.OK and "bits or bytes" in capsys.readouterr().err
