"""The manual's network on one machine, built by its very commands: every node is paid, and vetted after its audits."""

from __future__ import annotations

import os
import re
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
from tests.patience import HANG_S

pytestmark = pytest.mark.e2e

PAGE = Path(__file__).parents[2] / "docs" / "manual" / "node.md"
PORT = "4001"  # on the page; others may have it here
OWN_SESSIONS = 'dds() { setsid dds "$@"; }\n'  # Linux shares the cores by session, and other tests' nodes have one each


@contextmanager
def network_of_the_manual(directory: Path) -> Iterator[list[Program]]:
    """The page's script, as it stands there; all that it started is gone afterwards."""
    (script,) = re.findall(r"^```bash\n(.*?)^```$", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    assert script.count(PORT) == 2
    script = OWN_SESSIONS + script.replace(PORT, str(free_ports(1)[0]))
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


def paid(node: Program) -> dict[str, Any]:
    """What `dds node status` says of its pay."""
    told: dict[str, Any] = node.json("node", "status")["paid"]
    return told


def test_every_node_of_the_manuals_network_earns(tmp_path: Path) -> None:
    with network_of_the_manual(tmp_path) as nodes:
        for node in nodes:
            wait_until((node.home / "node" / "state.json").exists)
            wait_until(lambda node=node: paid(node)["number"] is not None)
        assert paid(nodes[0])["standing"].startswith("not yet: it holds nothing")
        wait_until(lambda: nodes[0].json("node", "status")["health"]["peers"] == 3)  # whom the home can ask, and be told of
        file = write_random(tmp_path / "file", 300_000, seed=1)
        nodes[0].run("put", "--class", "custom", "-k", "2", "-m", "2", "--yes", file)
        for node in nodes:
            wait_until(lambda node=node: paid(node)["earns"])
            storing = node.json("node", "earnings", "--collect")["storing"]
            assert storing["pay"] > 0, storing
        last = nodes[-1]
        wait_until(lambda: last.json("stake", "show")["registered"][0]["vetting"] == "vetted")
        told = last.json("doctor", "--node", last.home / "node")
        assert told["ok"] and any("reachable" in check["found"] for check in told["checks"] if check["name"] == "outside"), told
