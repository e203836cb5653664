"""A whole region, then a whole operator, is gone at once, then six nodes for good, and six more after a repair: every object
reads, byte for byte."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from dds.harness.outages import bytes_of, put_all, read_all
from dds.primitives.cid import cid_text
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import Program, running_devnet
from tests.support.network.slow_nodes import wait_for_slow_nodes

pytestmark = pytest.mark.e2e

OBJECTS = 8  # `make outages` reads more, and without every region and operator
SHAPE = ("--nodes", "22", "--regions", "6", "--operators", "11", "--capacity", "1GiB")


def out(dds: Program, *argv: str) -> set[str]:
    """The names of those that an outage took down, or brought back."""
    return {row["name"] for row in dds.json("devnet", "outage", *argv)["nodes"]}


def test_every_object_reads_while_a_whole_region_and_then_a_whole_operator_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_for_slow_nodes(monkeypatch)
    with running_devnet(tmp_path / "home", *SHAPE) as dds:
        home = Home.open(dds.home)
        stored = asyncio.run(put_all(home, ["standard"] * OBJECTS))
        assert len({each.content for each in stored}) == OBJECTS
        assert max(len(bytes_of(each.number)) for each in stored) >= 3_000_000

        gone = out(dds, "--region", "region-2")
        assert gone == {f"node-{number:02}" for number in range(2, 22, 6)}
        assert asyncio.run(read_all(home, stored)) == []

        assert out(dds, "--restore") == gone
        gone = out(dds, "--operator", "operator-7")
        assert gone == set(dds.names("stopped")) == {"node-07", "node-18"}
        assert asyncio.run(read_all(home, stored)) == []

        out(dds, "--restore")
        large = next(cid_text(each.content) for each in stored if len(bytes_of(each.number)) >= 3_000_000)
        (segment,) = dds.json("stat", large)["segments"]
        names = {row["id"]: row["name"] for row in dds.nodes()}
        first = [names[holder["node"]] for holder in segment["holders"]]
        dds.run("devnet", "kill", *first[:6])
        (row,) = dds.json("repair", large)["contents"]
        assert (row["state"], row["made"], row["live"], row["fragments"]) == ("repaired", 6, 16, 16)
        told = dds.json("repair", "--all")
        assert {row["state"] for row in told["contents"]} <= {"repaired", "whole"} and not told["hopeless"]
        dds.run("devnet", "kill", *first[6:12])
        assert asyncio.run(read_all(home, stored)) == []
