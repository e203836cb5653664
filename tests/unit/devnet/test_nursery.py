"""Nodes that are started together are as good as started alone."""

import os
from pathlib import Path

import psutil
import pytest

from dds.devnet.fork_server import spawn_nodes
from dds.runtime import processes
from dds.storage.homes.home import NodeConfig, write_node_config
from tests.support.network.discovery_samples import stopped_ledger
from tests.support.patience import HANG_S


@pytest.fixture
def homes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """Of names of different lengths, the longest in the middle; started from a directory that must not be imported from."""
    (tmp_path / "random.py").write_text("raise SystemExit('imported from the working directory')")
    monkeypatch.chdir(tmp_path)
    roots = [tmp_path / name for name in ("a", "a-longer-name", "ab")]
    for root in roots:
        root.mkdir(mode=0o700)
        write_node_config(root / "node.toml", NodeConfig(root.name, "test", ledger=stopped_ledger()))
    return roots


def start(homes: list[Path]) -> dict[str, str]:
    """What went wrong, by name."""
    pipes = spawn_nodes({root: root / "console.log" for root in homes}, timeout_s=HANG_S)
    named = dict(zip([root.name for root in homes], pipes, strict=True))
    return processes.await_ready(named, timeout_s=HANG_S, on_ready=lambda _: None)


def test_each_has_a_command_line_a_session_and_a_home_of_its_own(homes: list[Path]) -> None:
    try:
        assert start(homes) == {}
        found = processes.find(homes)
        assert set(found) == set(homes)
        for root, node in found.items():
            assert [word for word in node.cmdline() if word][1:] == [
                "-P", "-m", "dds.node.daemon", "--home", str(root), "--ready-fd", str(processes.READY_FD)
            ]  # fmt: skip
            assert (os.getsid(node.pid), node.cwd()) == (node.pid, str(root))
            assert psutil.Process(node.pid).ppid() != os.getpid()
        processes.terminate([found[homes[1]]], grace_s=HANG_S)
        assert set(processes.find(homes)) == {homes[0], homes[2]}
    finally:
        processes.kill(processes.find(homes).values())


def test_one_that_cannot_start_says_why_on_its_own_console(homes: list[Path]) -> None:
    (homes[1] / "node.toml").write_text("name = 7")
    try:
        assert start(homes) == {homes[1].name: "exited before it was ready"}
        assert "node.toml" in processes.last_line(homes[1] / "console.log")
        assert processes.last_line(homes[0] / "console.log") == ""
    finally:
        processes.kill(processes.find(homes).values())
