"""An operator looks after one real node: its alerts, its disks and its unit."""

import shutil
import subprocess
from pathlib import Path

import pytest

from dds.primitives.units import GIB, MIB
from dds.runtime import processes
from dds.runtime.services import ledger_service
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import COMMAND, Program, wait_until

pytestmark = pytest.mark.e2e


@pytest.fixture
def dds(tmp_path):
    program = Program(tmp_path / "home")
    program.run("ledger", "init", "--network", "net", "--fund", "identity=1000")
    program.run("service", "start")
    program.run("node", "init", "--capacity", "2GiB")
    ledger = ledger_service(Home(program.home)).process()
    with (program.home / "node/node.toml").open("a") as file:
        file.write("trash_window_s = 4\n")  # it then sweeps every second
    yield program
    processes.kill([ledger])


@pytest.fixture
def node(dds):
    """As under the unit of an earlier release."""
    if not shutil.which("setpriv"):
        pytest.skip("needs setpriv")
    command = "setpriv", "--no-new-privs", *COMMAND, "node", "run"
    with subprocess.Popen(command, env=dds.environment | {"SENDER": "the node"}) as process:
        try:
            wait_until((dds.home / "node/state.json").exists)
            yield process
        finally:
            process.terminate()


def test_the_running_node_sends_the_test_and_tells_when_its_whole_home_is_gone(tmp_path, dds, node):
    done = dds.run("node", "alerts", "--command", 'echo "no queue for $SENDER" >&2; exit 75', "--test", code=4)
    assert b"status 75; answer: no queue for the node" in done.stdout and b"NoNewPrivileges" in done.stderr
    assert dds.json("node", "alerts", "--command", f"cat > {tmp_path}/told", "--test")["from_node"]
    dds.home.rename(tmp_path / "unplugged")
    wait_until(node.poll)
    assert f"the node has stopped: the store {dds.home}/node/store disappeared" in (tmp_path / "told").read_text()


def test_a_disk_is_added_resized_and_removed_and_the_capacity_and_the_unit_follow(tmp_path, dds, node):
    def unit():
        return Path(dds.json("service", "install", "--system", "--force", "--dir", tmp_path)["units"][-1])

    (disk := tmp_path / "my usb-1").mkdir()
    dds.run("node", "add-disk", disk, "--limit", "100MiB", "--capacity", 2 * GIB + 100 * MIB)
    text = (path := unit()).read_text()
    assert text.count(r"-my\x20usb\x2d1.mount") == 2 and "NoNewPrivileges" not in text
    if analyze := shutil.which("systemd-analyze"):
        assert path.name not in subprocess.run([analyze, "verify", path], capture_output=True, text=True, check=True).stderr
    for wrong in ("resize-disk", disk, 500), ("resize-disk", disk, 0), ("remove-disk", ""), ("remove-disk", dds.home / "node"):
        dds.error("node", *wrong, code=2)
    assert dds.json("node", "resize-disk", disk, "300MiB")["capacity_bytes"] == 2 * GIB + 300 * MIB
    assert [each["limit_bytes"] for each in dds.json_when(bool, "node", "status")["disks"]] == [None, 300 * MIB]
    assert [dds.json("node", "remove-disk", disk)["capacity_bytes"] for _ in range(2)] == [2 * GIB] * 2
    wait_until(lambda: not any(disk.iterdir()))
    assert ".mount" not in unit().read_text()


def test_a_capacity_beyond_the_limits_of_the_disks_draws_a_warning(dds, node):
    store = dds.home / "node/store"
    dds.run("node", "resize-disk", store, "3GiB")
    assert b"limited" not in dds.run("node", "set", "--capacity", "3GiB").stderr
    assert b"limited to 3.0 GiB in all" in dds.run("node", "set", "--capacity", "4GiB").stderr
    assert b"node set --capacity SIZE" in dds.run("node", "resize-disk", store, "none").stderr
    done = dds.run("node", "set", "--capacity", "5GiB", "--traffic", "500B")
    assert b"limited to" not in done.stderr and b"traffic: 500 B a month" in done.stdout
