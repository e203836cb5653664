"""The home's daemon as its owner meets it: started, killed, started again, and gone with the network."""

from __future__ import annotations

import asyncio
import os
import signal
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.common import exits
from dds.primitives.errors import PeerRefused
from dds.primitives.ids import NodeID, parse_id
from dds.primitives.keys import SigningKey
from dds.runtime import processes
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home, load_node_config, write_client_config
from dds.transport.client import PeerClient
from dds.wire.workers import WORKERS_BYTES_MAX, WORKERS_PATH
from tests.e2e.devnet_cli import running_devnet, wait_until, write_random
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e]


def test_a_home_is_looked_after_from_one_command_on(tmp_path: Path) -> None:
    with running_devnet(tmp_path / "home", "--nodes", "5", "--epoch", "3600") as dds:
        file = write_random(tmp_path / "site", 100_000, seed=1)
        content = dds.text("put", "--class", "custom", "-k", "2", "-m", "3", file)
        dds.run("daemon", "status", code=exits.UNAVAILABLE)
        pid = dds.json("daemon", "start")["pid"]
        wait_until(lambda: dds.json("daemon", "status")["watched"] == 1)
        wait_until((dds.home / "known-nodes").exists)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: dds.attempt("daemon", "status") == exits.UNAVAILABLE)
        again = dds.json("daemon", "start")["pid"]
        assert again != pid and dds.json("daemon", "start")["pid"] == again
        dds.run("devnet", "pause", *dds.names()[:3])  # whom config.toml names first
        dds.run("get", content, "-o", tmp_path / "copy")
        assert (tmp_path / "copy").read_bytes() == file.read_bytes()
        dds.run("devnet", "down")
        assert processes.find([dds.home / "node"]) == {}


def test_the_daemon_lists_its_workers_and_their_errors_to_its_owner_only(tmp_path: Path) -> None:
    def by_name(listed: Any) -> dict[str, Any]:
        return {each["name"]: each for each in listed["workers"]}

    async def refusal(key: SigningKey | None) -> int:
        node = Home(dds.home).node
        state = node.read_state()
        assert state is not None
        async with PeerClient(key, network=load_node_config(node.config_file).network) as client:
            client.learn(NodeID(parse_id(state.id)), [parse_host_port(state.address)])
            with pytest.raises(PeerRefused) as refused:
                await client.get(NodeID(parse_id(state.id)), WORKERS_PATH, max_bytes=WORKERS_BYTES_MAX, timeout_s=HANG_S)
        return refused.value.status

    with running_devnet(tmp_path / "home", "--nodes", "5", "--epoch", "3600") as dds:
        dds.run("put", "--class", "custom", "-k", "2", "-m", "3", write_random(tmp_path / "site", 100_000, seed=1))
        dds.run("devnet", "kill", *dds.names())
        home = Home(dds.home)
        write_client_config(home.config_file, replace(home.client_config(), auto_compact=False))  # so that its job succeeds
        dds.run("daemon", "start")
        listed = dds.json_when(lambda listed: by_name(listed)["home-watch"]["errors"], "daemon", "workers")
        assert by_name(listed)["home-watch"]["last_error"] in dds.text("node", "workers")
        listed = dds.json_when(lambda listed: by_name(listed)["home-compact"]["next_run_ms"], "node", "workers")
        compact = by_name(listed)["home-compact"]
        assert compact["state"] == "idle" and compact["next_run_ms"] - compact["last_run_ms"] > 12 * 3_600_000
        assert not [each for each in listed["workers"] if each["state"] == "done"]
        print(dds.text("node", "workers"))
        assert asyncio.run(refusal(None)) == 401 and asyncio.run(refusal(SigningKey(bytes(32)))) == 403
        dds.run("daemon", "stop")
        dds.run("node", "workers", code=exits.UNAVAILABLE)
