"""What is removed leaves edges and other people's gateways within minutes, and its files go offline with it."""

import asyncio
from contextlib import suppress

import pytest

from dds.client.session import open_client
from dds.primitives.cid import cid_of, cid_text, parse_cid
from dds.primitives.errors import PeerRefused
from dds.primitives.ids import NodeID
from dds.storage.homes.keyfile import load_or_create_key
from dds.wire.api import decode_frames
from dds.wire.codec import encode
from dds.wire.retrieval import EDGE_REPLY_BYTES_MAX, EdgeReadRequest
from harness.sim.tester.erasure import Erasures
from tests.sim.test_removed_at_home import MINUTE_S, Servers
from tests.sim.test_restore import begin, data
from tests.support.virtual_time import play


async def from_the_edge(world, edge_host, within, block):
    """Whether the edge serves the block to a reader of `within`, and by its CID alone."""

    async def ask():
        edge, limits = NodeID(load_or_create_key(edge_host.home.node.key_file).public), {"timeout_s": 20}
        async with open_client(world.founder.home) as client:
            peers, alone = client.network.client, None
            asked = encode(EdgeReadRequest(within, [block]))
            reply = await peers.post(edge, "/v1/edge/read", asked, max_bytes=EDGE_REPLY_BYTES_MAX, **limits)
            with suppress(PeerRefused):
                alone = await peers.get(edge, f"/v1/blocks/{cid_text(block)}", max_bytes=EDGE_REPLY_BYTES_MAX, **limits)
            return decode_frames(reply, max_frame_bytes=EDGE_REPLY_BYTES_MAX)[0] is not None, alone is not None

    return await world.embed(world.founder, "reader").call(ask())


async def warm_caches(world):
    it, me = await begin(world, 4)
    caches, files = Erasures(it.users, it.faults, it.reading._uploads), {"a": data(1), "b": data(2)}
    folder = parse_cid((await me.dds(me.home, "put", it.users.write(files, "album"), "--yes"))["content"])
    other = parse_cid((await me.dds(me.home, "put", it.users.write({"a": data(3)}, "other"), "--yes"))["content"])
    for each in folder, other:
        await caches.cache(each)
    edge, file = caches._caches[0], cid_of(files["a"])
    assert await from_the_edge(world, edge, folder, folder) == (True, True)
    assert (await from_the_edge(world, edge, folder, file))[0]

    await me.rm(cid_text(folder))
    await asyncio.sleep(MINUTE_S)
    for within, block in (folder, folder), (folder, file), (file, file), (other, file), (other, folder):
        assert await from_the_edge(world, edge, within, block) == (False, False)
    assert await from_the_edge(world, edge, other, other) == (True, True)
    await me.dds(me.home, "restore", cid_text(folder), "--yes")
    await asyncio.sleep(MINUTE_S)
    assert await from_the_edge(world, edge, folder, folder) == (True, True)

    await me.rm(cid_text(other))
    await world.leap(10 * MINUTE_S)
    await asyncio.sleep(5)
    assert "an edge" not in (servers := await caches._servers(other)) and "a gateway" not in servers
    for node in world.nodes:
        world.power_off(node)
    await asyncio.sleep(MINUTE_S)
    assert await from_the_edge(world, edge, other, other) == (False, False), "an outage must not bring it back"


def test_an_edge_stops_within_a_minute_and_a_strangers_gateway_within_ten(tmp_path):
    play(warm_caches, tmp_path)


async def a_version_is_removed(world, options):
    it, me = await begin(world, 4)
    files = {"kept": data(1), "secret": data(2, 900)}
    first = await me.dds(me.home, "put", it.users.write(files, "first"), "--yes")
    await me.dds(me.home, "put", it.users.write({"kept": files["kept"], "new": data(3)}, "second"), "--yes")
    kept, secret = ({"content": (cid := cid_text(cid_of(each))), "link": cid} for each in files.values())
    servers = await Servers().start(it, me)
    assert await servers.serving(secret) == ["gateway", "python"]
    await me.rm(first["content"], *options)
    await asyncio.sleep(10)
    assert await servers.serving(secret) == []
    assert not (await world.dds(me.home, "get", secret["link"], "-o", world.root / "out")).ok
    assert await servers.serving(kept) == ["gateway", "python"]
    if not options:
        await me.dds(me.home, "restore", first["content"], "--yes")
        assert await servers.serving(secret) == ["gateway", "python"]


@pytest.mark.parametrize("options", [(), ("--erase",)], ids=["plain", "erased"])
def test_a_file_goes_offline_with_its_folder_although_their_segment_stays(tmp_path, options):
    play(a_version_is_removed, tmp_path, options)
