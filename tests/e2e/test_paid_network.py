"""The manual's network on one machine, built by its very commands: every node is paid, and vetted after its audits."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from dds.runtime.ports import free_ports
from tests.e2e.devnet_cli import Program, wait_until, write_random
from tests.e2e.warm_dds import shell_function
from tests.support.pages import REPOSITORY, shell_blocks
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

PAGE = REPOSITORY / "docs" / "manual" / "devnet.md"
PORT = "4001"  # on the page; others may have it here
UNPAID = "not yet: the node holds no paid shares"
# Linux shares the cores by session, and other tests' nodes have one each.
OWN_SESSIONS = 'dds() { if [ "$4" = run ]; then setsid dds "$@"; else warm "$@"; fi; }\n'


@contextmanager
def network_of_the_manual(directory: Path) -> Iterator[list[Program]]:
    """The page's script, as it stands there; all that it started is gone afterwards."""
    (script,) = (block.script for block in shell_blocks(PAGE))
    assert script.count(PORT) == 2
    warm, descriptors = shell_function()
    script = OWN_SESSIONS + warm.replace("dds()", "warm()") + "\n" + script.replace(PORT, str(free_ports(1)[0]))
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    output = directory / "output"
    with output.open("wb") as file:
        shell = subprocess.Popen(
            ["bash", "-eu", "-c", script],
            cwd=directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            start_new_session=True,
            pass_fds=descriptors,
        )
    try:
        assert shell.wait(HANG_S) == 0, output.read_text()
        yield [Program(directory / f"node-{number}") for number in range(1, 5)]
    finally:
        left = [
            each for each in psutil.process_iter(["cwd"]) if Path(each.info["cwd"] or "/").is_relative_to(directory.resolve())
        ]
        for process in left:
            with suppress(psutil.NoSuchProcess):
                process.kill()  # a clean stop waits for requests that wait for the ledger
        psutil.wait_procs(left, HANG_S)
    assert len(left) >= 5  # the ledger and the nodes were found


def is_reachable(told: dict[str, Any]) -> bool:
    return any("reachable" in check["found"] for check in told["checks"] if check["name"] == "outside")


def test_every_node_of_the_manuals_network_earns(tmp_path: Path) -> None:
    """A busy machine misses epochs of one second, and its nodes say so until the next one is judged: all is waited for."""
    with network_of_the_manual(tmp_path) as nodes:
        first, last = nodes[0], nodes[-1]
        for node in nodes:
            wait_until((node.home / "node" / "state.json").exists)
            node.json_when(lambda told: told["paid"]["number"] is not None, "node", "status")
        first.json_when(lambda told: told["paid"]["standing"].startswith(UNPAID), "node", "status")
        first.json_when(lambda told: told["health"]["peers"] == 3, "node", "status")  # whom the home can ask, and be told of
        file = write_random(tmp_path / "file", 300_000, seed=1)
        first.run("put", "--class", "custom", "-k", "2", "-m", "2", "--yes", file)
        for node in nodes:
            node.json_when(lambda told: told["paid"]["earns"], "node", "status")
            storing = node.json("node", "earnings", "--collect")["storing"]
            assert storing["pay"] > 0, storing
        wait_until(lambda: last.json("stake", "show")["registered"][0]["vetting"] == "vetted")
        last.json_when(is_reachable, "doctor", "--node", last.home / "node")
