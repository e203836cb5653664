"""A paid network repairs itself: nobody's home is awake, and who repairs is killed in the middle of it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from dds.devnet.layout import DevnetLayout
from dds.devnet.shape import Shape
from dds.primitives.units import GIB
from dds.storage.homes.home import Home
from dds.storage.node_state.repair_state import RepairNotes, load_repair_notes
from tests.e2e.devnet_cli import Program, running_devnet, wait_until, write_random
from tests.support.network.slow_nodes import wait_for_slow_nodes

pytestmark = pytest.mark.e2e

SHAPE = Shape(nodes=6, regions=3, operators=6, epoch_ms=3000)  # four witnesses judge while two are dead


@pytest.fixture
def dds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Program]:
    """Its ledger lets others take a node's place after the fewest epochs, and not only after 20 s."""
    monkeypatch.setattr("dds.ledger.params.DEVNET_AWAY_MS", 0)
    wait_for_slow_nodes(monkeypatch)
    DevnetLayout(Home.open(tmp_path / "home")).create(SHAPE, GIB)
    with running_devnet(tmp_path / "home") as program:
        yield program


def notes(dds: Program) -> dict[str, RepairNotes]:
    """By node, what it noted of its repairs."""
    found = {each.name: load_repair_notes(each / "repairs") for each in (dds.home / "devnet" / "nodes").iterdir()}
    return {name: each for name, each in found.items() if each is not None}


def holders(dds: Program, content: str) -> list[str]:
    (segment,) = dds.json("stat", content)["segments"]
    names = {row["id"]: row["name"] for row in dds.nodes()}
    return [names[holder["node"]] for holder in segment["holders"]]


def health(dds: Program, content: str) -> str:
    (told,) = dds.json("repair", "explain", content)["segments"]
    return str(told["health"])


def test_nodes_make_whole_again_what_a_killed_node_held(dds: Program, tmp_path: Path) -> None:
    file = write_random(tmp_path / "file", 8_000_000, seed=7)
    content = dds.json("put", "--class", "custom", "-k", "2", "-m", "2", "--yes", file)["content"]
    first = holders(dds, content)
    dds.run("devnet", "kill", first[0])

    def at_work() -> list[str]:
        """Or done already, where a whole repair fell between two looks."""
        return [name for name, each in notes(dds).items() if (each.queued or each.outcomes) and name != first[0]]

    repairer = wait_until(at_work)[0]
    dds.run("devnet", "kill", repairer)
    dds.run("devnet", "start", repairer)

    # Whoever did it: the node that was killed may have been done but for its note.
    wait_until(lambda: first[0] not in holders(dds, content) and health(dds, content) == "whole")
    (row,) = dds.json("repair", "run", content)["contents"]
    assert (row["state"], row["live"], row["fragments"]) == ("whole", 4, 4)
    dds.run("devnet", "kill", *first[1:3])  # two of the first holders are left out of three: the new one is needed
    dds.run("get", content, "-o", tmp_path / "out")
    assert (tmp_path / "out").read_bytes() == file.read_bytes()
