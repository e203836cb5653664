"""A node behind a router is reached: a real miniupnpd in network namespaces."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.devnet_cli import wait_until
from tests.e2e.node_process import NETWORK, NodeProcess
from tests.support.network.namespaces import HOME, WAN, Home, home_behind_router, missing
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

SECONDS_THAT_SHOW_A_RESTART = 6.0  # RFC 6886 allows a router's count 2 s and an eighth
ASK = """
import asyncio, json, sys
from dds.primitives.ids import NodeID, parse_id
from dds.transport.client import PeerClient
from dds.wire.discovery import NODE, open_record

async def main(node, network, host, port, hang_s):
    async with PeerClient(None, network=network) as client:
        client.learn(NodeID(parse_id(node)), [(host, int(port))])
        raw = await client.get(NodeID(parse_id(node)), "/v1/node", max_bytes=4096, timeout_s=float(hang_s))
        print(json.dumps(open_record(raw, NODE, network).addresses))

asyncio.run(main(*sys.argv[1:]))
"""

KEEP = """
import asyncio, sys
from dds.node.peers import port_keeper

port_keeper.LOOK_S = port_keeper.RENEW_S_MIN = 0.5
ports = [port_keeper.Port("TCP", 4433), port_keeper.Port("UDP", 4434)]
asyncio.run(port_keeper.PortKeeper(ports, print, port_keeper.default_routers()).run())
"""


@pytest.fixture(params=["NAT-PMP", "UPnP"])
def home(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Home]:
    if reason := missing():
        pytest.skip(f"a router cannot be set up: {reason}")
    with home_behind_router(tmp_path, natpmp=request.param == "NAT-PMP", upnp=request.param == "UPnP") as made:
        yield made


def test_a_node_at_home_is_dialled_from_outside_and_takes_its_mapping_back(home: Home, tmp_path: Path) -> None:
    with NodeProcess(tmp_path / "node", via=home.inside("home"), host=HOME, nat="auto") as node:
        port, node_id = node.state.address.rpartition(":")[2], node.state.id
        wait_until(lambda: f"dport {port}" in home.rules())
        mapped = f"{WAN}:{port}"

        def told_outside() -> list[str]:
            asked = home.run("outside", sys.executable, "-c", ASK, node_id, NETWORK, WAN, port, HANG_S)
            addresses: list[str] = json.loads(asked)
            return addresses

        wait_until(lambda: told_outside() == [mapped, f"{HOME}:{port}"])
        assert node.stop() == 0
        assert f"dport {port}" not in home.rules()


def test_a_router_that_was_restarted_maps_the_ports_again(home: Home) -> None:
    with subprocess.Popen(home.inside("home", sys.executable, "-c", KEEP)) as keeper:
        try:
            wait_until(lambda: "dport 4433" in home.rules() and "dport 4434" in home.rules())
            wait_until(lambda: home.up_s > SECONDS_THAT_SHOW_A_RESTART)
            home.reboot_router()
            wait_until(lambda: "dport 4433" in home.rules() and "dport 4434" in home.rules())
        finally:
            keeper.kill()
