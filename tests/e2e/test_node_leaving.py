"""A node leaves a paid network while its content is read, and is killed in the middle of it."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from dds.apps.cli.admin.doctor import check_network
from dds.storage.homes.home import Home, write_client_config
from tests.e2e.devnet_cli import Program, running_devnet, wait_until, write_random

pytestmark = pytest.mark.e2e

SHAPE = ("--nodes", "5", "--regions", "5", "--operators", "5", "--ledger", "embedded", "--epoch", "3", "--capacity", "1GiB")


def test_a_killed_node_goes_on_leaving_and_its_stake_is_free(tmp_path: Path) -> None:
    with running_devnet(tmp_path / "home", *SHAPE) as dds, ThreadPoolExecutor(4) as pool:
        file = write_random(tmp_path / "file", 6_000_000, seed=5)
        files = [file, *(write_random(tmp_path / f"small-{number}", 300_000, seed=number) for number in range(3))]
        contents = [dds.json("put", "--class", "custom", "-k", "2", "-m", "2", "--yes", each)["content"] for each in files]
        (segment,) = dds.json("stat", file.name)["segments"]
        name = next(row["name"] for row in dds.nodes() if row["id"] == segment["holders"][0]["node"])
        node = Program(dds.home / "devnet" / "nodes" / name)

        dds.run("devnet", "kill", name)
        assert node.error("node", "leave", "--yes", code=4)["message"].endswith("the node is not running")
        dds.run("devnet", "start", name)
        wait_until((node.home / "leaving-notes").exists)
        dds.run("devnet", "kill", name)
        dds.run("devnet", "start", name)
        while not (found := node.json("node", "leave", "--status"))["empty"]:
            (tmp_path / "out").unlink(missing_ok=True)
            dds.run("get", contents[0], "-o", tmp_path / "out", "--force")
            assert (tmp_path / "out").read_bytes() == file.read_bytes()
        assert (found["shares"], found["stake"]["collateral_locked"]) == (0, 0)

        wallet = f"--wallet=operator-{int(name.removeprefix('node-'))}"
        drained = dds.json("stake", "drain", found["stake"]["node"], "all", wallet)
        assert drained["amount"] == found["stake"]["collateral_free"] > 0
        assert dds.json("stake", "unbond", "all", wallet)["amount"] == found["stake"]["bond"]
        dds.run("devnet", "kill", name)
        every = tuple(f"{row['id']}@{row['address']}" for row in dds.nodes())
        write_client_config(Home(dds.home).config_file, replace(Home(dds.home).client_config(), bootstrap=every))
        checks = list(check_network(Home(dds.home)))
        assert {each.grade for each in checks if each.name in ("nodes", "bootstrap")} == {"ok"}, checks
        whole = partial(dds.json_when, lambda told: told["segments"][0]["live"] == 4, "stat")
        for told in pool.map(whole, contents):  # each waits for the dead node in the DHT
            (segment,) = told["segments"]
            assert all(holder["live"] for holder in segment["holders"])
