"""On one LAN (here the loopback): a home that knows no address at all reads what a devnet stores."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import IO

import pytest

from dds.storage.homes.home import ClientConfig, NodeHome, load_node_config, private_directory, write_client_config
from tests.e2e.devnet_cli import Program, running_devnet
from tests.e2e.node_process import NodeProcess
from tests.support.network.lan_multicast import LOOPBACK, need_multicast
from tests.support.network.namespaces import HOME, LAN, home_behind_router, missing

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("lan")]  # they would hear each other


LISTEN = """
import asyncio, sys
from dds.primitives.ids import NodeID
from dds.transport import lan

lan.WATCH_S = 0.2

async def main(interface, *own):
    service = lan.LanService(NodeID(bytes(32)), int(own[0])) if own else None
    speaker = lan.Lan("lan-test", interface, lambda find: print(find.addresses, flush=True), service)
    await speaker.start()
    print("ready", flush=True)
    await asyncio.Event().wait()

asyncio.run(main(*sys.argv[1:]))
"""


def test_a_node_that_is_up_before_its_network_is_found_when_that_comes(tmp_path: Path) -> None:
    if reason := missing():
        pytest.skip(f"a network cannot be set up: {reason}")
    with ExitStack() as stack:
        home = stack.enter_context(home_behind_router(tmp_path, natpmp=True, upnp=False))
        home.run("home", "ip", "address", "del", f"{HOME}/24", "dev", "eth0")

        def started(part: str, *arguments: object) -> IO[str]:
            argv = home.inside(part, sys.executable, "-c", LISTEN, *arguments)
            process = stack.enter_context(subprocess.Popen(argv, stdout=subprocess.PIPE, text=True))
            stack.callback(process.kill)
            assert process.stdout is not None
            assert process.stdout.readline() == "ready\n"
            return process.stdout

        heard = started("router", LAN)
        started("home", "", 4001)
        home.run("home", "ip", "address", "add", f"{HOME}/24", "dev", "eth0")
        assert heard.readline() == f"(('{HOME}', 4001),)\n"


def test_get_on_the_lan_needs_no_bootstrap(tmp_path: Path) -> None:
    need_multicast()
    content = bytes(range(256)) * 500
    (tmp_path / "file").write_bytes(content)
    with running_devnet(tmp_path / "home", "--nodes", "8", "--epoch", "3600") as program:
        cid = program.text("put", tmp_path / "file").split()[0]
        known = load_node_config(NodeHome(next(iter((tmp_path / "home" / "devnet" / "nodes").iterdir()))).config_file)
        shared = {"network": known.network, "bootstrap": known.bootstrap, "dht_bootstrap": known.dht_bootstrap}
        with NodeProcess(tmp_path / "found", lan=True, **shared) as node:
            home = private_directory(tmp_path / "reader")
            write_client_config(home / "config.toml", ClientConfig(known.network, lan=True, lan_host=LOOPBACK))
            reader = Program(home)
            reader.run("get", cid, "-o", tmp_path / "copy")
            assert (tmp_path / "copy").read_bytes() == content
            (check,) = [each for each in reader.json("doctor")["checks"] if each["name"] == "lan"]
            assert check["grade"] == "ok"
            assert "1 of 1 discovered nodes respond" in check["found"]
            assert node.stop() == 0
