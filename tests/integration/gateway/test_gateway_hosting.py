"""The gateway of a home, over real servers and stores in one process: parts by their own CIDs, and as the role of a node."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Sequence
from pathlib import Path

import aiohttp

from dds.apps.cli.main import run
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.gateway.hosting import Settings, hosting
from dds.node.node import open_node
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.storage.homes.home import ClientConfig, Home, NodeConfig, private_directory, write_client_config
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.trees.source import compute_cid
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.gateway_kit import Browser
from tests.support.network.node_sites import Site, put, reader, sites
from tests.support.patience import HANG_S

OPTIONS = PutOptions(class_name="custom", k=2, m=3)


def home_of(nodes: Sequence[Site], path: Path) -> Home:
    home = Home.open(path)
    write_client_config(home.config_file, ClientConfig(NETWORK, (f"{id_text(nodes[0].node_id)}@{nodes[0].address}",)))
    return home


async def test_a_part_of_what_the_home_has_put_is_found_by_its_own_cid(tmp_path: Path) -> None:
    inner, film = tmp_path / "tree" / "inner", random.Random(1).randbytes(MIB + 5)
    inner.mkdir(parents=True)
    (inner / "film").write_bytes(film)
    async with sites(tmp_path, 5) as nodes, aiohttp.ClientSession() as session:
        own, other = home_of(nodes, tmp_path / "own"), home_of(nodes, tmp_path / "other")
        async with open_client(own) as client, hosting(client, own, Settings()) as port:
            browser, leaf = Browser(session, port), cid_text(cid_of(film[MIB:]))
            assert (await browser.get(f"/ipfs/{leaf}")).status == 404
            await client.put(inner.parent, OPTIONS)
            (inner / "note").write_bytes(b"in another segment")
            content = cid_text((await client.put(inner.parent, OPTIONS)).content)
            part = cid_text(compute_cid(inner))
            assert json.loads((await browser.get(f"/routing/v1/providers/{leaf}")).body)["Providers"]
            assert (await browser.get(f"/ipfs/{leaf}?format=raw")).body == film[MIB:]
            assert (await browser.get(f"/ipfs/{part}/film")).body == film
            assert (await browser.get(f"/ipfs/{part}/note")).body == b"in another segment"
            assert await asyncio.to_thread(run, ["--home", str(own.root), "gateway", "refuse", content]) == 0  # it has no node
            for path in (f"{content}/inner/note", f"{part}/note", f"{part}?format=car", f"{leaf}?format=raw"):
                assert (await browser.get(f"/ipfs/{path}")).status == 410
            assert (await browser.get(f"/page/blocks/{part}/{part}")).status == 410
            assert not json.loads((await browser.get(f"/routing/v1/providers/{part}")).body)["Providers"]
        async with open_client(other) as client, hosting(client, other, Settings()) as port:
            browser = Browser(session, port)
            assert (await browser.get(f"/ipfs/{part}/note")).status == 404
            await browser.get(f"/ipfs/{content}?format=car&dag-scope=block")
            assert (await browser.get(f"/ipfs/{part}/note")).status == 200, "of others' once a link to it was seen"
            DenylistFile.of_home(other).add([content])
            assert (await browser.get(f"/ipfs/{part}/note")).status == 410


async def test_a_node_with_the_role_serves_its_homes_gateway(tmp_path: Path) -> None:
    (tmp_path / "page").write_bytes(b"a page")
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network, aiohttp.ClientSession() as session:
        content = cid_text((await put(network, tmp_path / "other", tmp_path / "page", OPTIONS)).content)
        home = home_of(nodes, tmp_path / "home")
        private_directory(home.node.root)
        (private_directory(home.names_dir) / "page.test").write_text(content)
        config = NodeConfig(
            "node", NETWORK, roles=("gateway",), gateway_port=0, gateway_domains=("GW.test",), gateway_trusted_proxies=()
        )
        async with open_node(config, home.node) as node:
            async with asyncio.timeout(HANG_S):
                while not (said := node.health()["gateway"])["serving"]:
                    await asyncio.sleep(0.02)
            browser = Browser(session, said["port"])
            for host in (f"{content}.ipfs.gw.test", "page.test"):
                assert (await browser.get("/", host=host)).body == b"a page"
            assert (await browser.get("/", X_Forwarded_Host="page.test")).body != b"a page"
            node.refused.add([content])
            assert (await browser.get("/", host="page.test")).status == 410
        assert node.health()["gateway"] == {"serving": False, "port": 0}
