"""The home's daemon as its owner meets it: started, killed, started again, and gone with the network."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from dds.runtime import processes
from tests.e2e.devnet_cli import running_devnet, wait_until, write_random

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("home-daemon")]


def test_a_home_is_looked_after_from_one_command_on(tmp_path: Path) -> None:
    with running_devnet(tmp_path / "home", "--nodes", "5") as dds:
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
