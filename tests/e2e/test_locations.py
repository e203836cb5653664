"""Sixteen node processes on one subnet, each labelled with its own subnet, region and operator, beside five others."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dds.ledger.records import NODES, number_key
from dds.ledger_client.client import open_ledger
from dds.placement.subnet import UNOBSERVED
from dds.storage.homes.home import Home, load_node_config, write_node_config
from tests.e2e.devnet_cli import Program, running_devnet, same_file, wait_until, write_random
from tests.support.effort import IS_THOROUGH

pytestmark = [pytest.mark.e2e, pytest.mark.skipif(not IS_THOROUGH, reason="21 nodes; set DDS_THOROUGH=1")]

RACK, RACK_NODES, ALL_NODES = "127.0.0.0-24", 16, 21
CODED = ("--class", "custom", "-k", "2", "-m", "2", "--term", "500", "--segment")


def by_subnet(stat: dict[str, Any]) -> Counter[str]:
    (segment,) = stat["segments"]
    return Counter(holder["subnet"] for holder in segment["holders"])


async def subnets_on_ledger(dds: Program) -> set[str]:
    config = Home.open(dds.home).client_config()
    async with open_ledger(config.ledger, network=config.network) as ledger:
        nodes = await ledger.find_many([(NODES, number_key(number)) for number in range(ALL_NODES)])
    return {node.subnet for node in nodes}


def test_16_nodes_on_one_subnet_with_false_labels_get_one_fragment_of_a_segment(tmp_path: Path) -> None:
    shape = [word for option in ("--nodes", "--regions", "--operators") for word in (option, str(ALL_NODES))]
    with running_devnet(tmp_path / "home", *shape, "--epoch", "15", "--ledger", "embedded") as dds:
        honest = [dds.home / "devnet" / "nodes" / name for name in dds.names()[RACK_NODES:]]
        dds.run("devnet", "kill", *(each.name for each in honest))
        early = write_random(tmp_path / "early", 200_000, seed=0)
        content = dds.text("put", *CODED, early)
        assert by_subnet(dds.json_when(lambda stat: stat["subnets_observed"], "stat", content)) == {RACK: 4}
        print(dds.text("stat", content))

        for number, home in enumerate(honest, start=1):
            config = load_node_config(home / "node.toml")
            write_node_config(home / "node.toml", replace(config, host=f"127.0.{number}.1"))
        dds.heal()
        wait_until(lambda: len(asyncio.run(subnets_on_ledger(dds)) - {UNOBSERVED}) == 1 + len(honest))
        dds.json_when(lambda stat: stat["is_crowded"], "stat", content)

        for seed in range(1, 9):
            new = dds.text("put", *CODED, write_random(tmp_path / "new", 200_000, seed=seed))
            counts = by_subnet(dds.json_when(lambda stat: stat["nodes"] == 4, "stat", new))
            print(f"put {seed}: {dict(counts)}")
            assert counts[RACK] <= 1 and len(counts) == 4

        def is_spread() -> bool:
            dds.attempt("repair", content)
            return len(by_subnet(dds.json("stat", content))) == 4

        wait_until(is_spread)
        print(dds.text("stat", content))
        dds.run("devnet", "kill", *dds.names()[:RACK_NODES])
        dds.run("get", content, "--out", tmp_path / "back")
        assert same_file(early, tmp_path / "back")
