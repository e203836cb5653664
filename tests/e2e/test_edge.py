"""An edge in its own process, on a devnet of other regions: the second read of an object is served by it, checked and near."""

from __future__ import annotations

import re
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dds.node.node import open_node
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.errors import PeerRefused
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import Home, NodeHome, load_client_config, load_node_config, write_client_config, write_node_config
from dds.transport.client import PeerClient
from dds.wire.metrics import read_page
from dds.wire.retrieval import PopularityReply, PopularityRequest
from tests.e2e.devnet_cli import Program, remind_until, running_devnet, same_file, wait_until, write_random
from tests.e2e.node_process import SMALL_NODE
from tests.integration.client.test_edge_reading import stored
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import Site, sites
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e]

MIB = 1 << 20
HERE = "here"
RTT_MS = 80
ATTEMPTS_MAX = 100


@pytest.fixture(scope="module")
def dds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Program]:
    with running_devnet(
        tmp_path_factory.mktemp("edge") / "home", "--nodes", "6", "--operators", "6", "--epoch", "3600"
    ) as program:
        yield program


@contextmanager
def running_edge(dds: Program, home: Path) -> Iterator[Program]:
    """A node with the role ecn and nothing else, in the region `here`."""
    home.mkdir(mode=0o700)
    config = replace(load_client_config(dds.home / "config.toml"), simulated_rtt_ms=RTT_MS)
    write_client_config(home / "config.toml", config)
    edge = Program(home)
    edge.run("node", "init", "--role", "ecn", "--region", HERE)
    file = Home(home).node.config_file
    write_node_config(file, replace(load_node_config(file), simulated_rtt_ms=RTT_MS))
    with edge.start("node", "run") as process:
        try:
            wait_until((home / "node" / "state.json").exists)
            yield edge
        finally:
            process.terminate()
            assert process.wait(HANG_S) == 0


def status(edge: Program) -> dict[str, Any]:
    said: dict[str, Any] = edge.json("node", "status")["health"]["edge"]
    return said


def cached(home: Path) -> list[Path]:
    return list((home / "node" / "edge").glob("*/ba*"))


def served_by(addresses: list[str]) -> int:
    """Requests for content, metadata included, that the storing nodes have answered."""
    trusting = ssl.create_default_context()
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
    total = 0
    for address in addresses:
        with urllib.request.urlopen(f"https://{address}/metrics", context=trusting, timeout=HANG_S) as page:
            text = page.read().decode()
        for route in ("/v1/content", "/v1/segments", "/v1/fragments", "/v1/read", "/v1/leaves"):
            found = re.findall(rf'^dds_requests_total{{route="[A-Z ]*{route}[^"]*".*}} (\d+)\.0$', text, re.MULTILINE)
            total += sum(map(int, found))
    return total


def test_an_object_read_twice_from_another_region_comes_from_the_edge(dds: Program, tmp_path: Path) -> None:
    with running_edge(dds, tmp_path / "edge") as edge:
        source = write_random(tmp_path / "source", 3 * MIB + 5, seed=1)
        content = dds.text("put", "--class", "custom", "-k", "2", "-m", "2", source)

        def read() -> dict[str, Any]:
            (tmp_path / "out").unlink(missing_ok=True)
            got: dict[str, Any] = edge.json("get", content, "--region", HERE, "-o", tmp_path / "out", "--force")
            assert same_file(source, tmp_path / "out")
            return got

        assert read()["edge_bytes"] == 0
        remind_until(lambda: len(cached(edge.home)) == 5, read)  # the root and four chunks; a late edge is not asked for them
        elsewhere = [node["address"] for node in dds.nodes()]
        before = served_by(elsewhere)
        assert before > 0  # the first read
        for _ in range(ATTEMPTS_MAX):  # on a machine that stands still, a reader does not wait for the edge
            second = read()
            if (after := served_by(elsewhere)) == before:
                break
            before = after
        assert after == before
        assert second["edge_bytes"] > 3 * MIB
        assert second["culprits"] == []
        assert status(edge)["hit_bytes"] >= second["edge_bytes"]

        for path in cached(edge.home):
            path.write_bytes(b"rotten")
        assert read()["edge_bytes"] == 0


async def test_a_node_may_store_and_be_an_edge(tmp_path: Path) -> None:
    async with sites(tmp_path, 4) as holders:
        (source := tmp_path / "source").write_bytes(b"a block that readers ask for")
        await stored(holders, tmp_path, source)
        await _serves_what_others_hold(tmp_path, holders, source.read_bytes())


async def _serves_what_others_hold(tmp_path: Path, holders: list[Site], block: bytes) -> None:
    files = NodeHome(tmp_path / "node")
    files.root.mkdir(mode=0o700)
    cid = cid_of(block)
    write_node_config(files.config_file, replace(SMALL_NODE, network=NETWORK, roles=("ssn", "ecn")))
    async with open_node(load_node_config(files.config_file), files) as node, PeerClient(None, network=NETWORK) as client:
        client.learn(node.node_id, [parse_host_port(node.addresses[0])])
        path = f"/v1/blocks/{cid_text(cid)}"
        with pytest.raises(PeerRefused):
            await client.get(node.node_id, path, max_bytes=MIB, timeout_s=HANG_S)
        assert node.edge is not None
        node.edge._parts.network().learn([each.record() for each in holders])
        await node.edge.keep([(cid, block)])
        assert await client.get(node.node_id, path, max_bytes=MIB, timeout_s=HANG_S) == block
        page = await node.metrics_page()
        assert read_page(page)["dds_edge_hits_total"] == 1
        assert read_page(page)["dds_edge_misses_total"] == 1
        assert read_page(page)["dds_edge_bytes"] == len(block)
        node.edge.popularity.served(cid, 1000)
        said = await client.call(
            node.node_id,
            "/v1/popularity",
            PopularityRequest([bytes(32)], [cid]),
            PopularityReply,
            max_bytes=MIB,
            timeout_s=HANG_S,
        )
        assert said == PopularityReply([0], [1000])
    async with open_node(load_node_config(files.config_file), files) as node:  # it knows what it has
        assert node.edge is not None
        node.edge._parts.network().learn([each.record() for each in holders])
        assert await node.edge.block(cid) == block
        assert 990 <= node.edge.popularity.served_bytes([cid])[0] <= 1000
        (tmp_path / "node" / "edge" / f"{cid[4]:02x}" / cid_text(cid)).write_bytes(b"rotten")
        assert await node.edge.block(cid) is None


def test_a_region_that_is_none_is_refused(dds: Program, tmp_path: Path) -> None:
    content = dds.text("cid", Path(__file__))
    error = dds.error("get", content, "--region", "no such place", "-o", tmp_path / "out", code=2)
    assert "invalid region" in error["message"]
