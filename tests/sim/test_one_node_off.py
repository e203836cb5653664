"""Writes go on while any one node is off, and a session waits for a silent node once. All bounds are in virtual time."""

import asyncio

import pytest

from dds import Client
from dds.primitives.cid import parse_cid
from dds.storage.client_state.catalog import Catalog
from harness.sim.tester.uploads import KEYS
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

FIRST_S_MAX = 7  # the wait for a late holder, and a straggler's
LATER_S_MAX = 1
REMOVAL_S_MAX = 2
POST_BYTES, PHOTO_BYTES = 500, 600_000
PUBLIC = {"max_cost": "1", "private": False}


class Blog:
    """A Python client, a gateway and an S3 server in one home."""

    def __init__(self, world, v):
        self.world, self.v, self.uploads = world, v, v.reading._uploads
        self.stored, self.count = {}, 0

    async def start(self):
        self.app = self.world.embed(self.v.home, "app")
        self.client = await self.app.call(Client(self.v.home.home.root).__aenter__())

    async def stop(self):
        await self.app.call(self.client.__aexit__(None, None, None))
        await self.uploads.stop()
        await self.v.buckets.stop()

    async def put(self, size_or_data):
        data = self.v.users.random.randbytes(size_or_data) if isinstance(size_or_data, int) else size_or_data
        self.count += 1
        result = await self.app.call(self.client.put(data, name=f"object-{self.count}", **PUBLIC))
        self.stored[result.content] = data
        return result

    async def is_logged(self):
        """Put a post."""
        content = parse_cid((await self.put(POST_BYTES)).content)
        with Catalog(self.v.home.home.catalog_file) as catalog:
            return catalog.posts.get(content) is not None

    async def publish(self, name):
        self.count += 1
        await self.app.call(self.client.publish({"index.html": str(self.count)}, name, max_cost="1"))

    async def remove(self):
        del self.stored[content := (await self.put(PHOTO_BYTES)).content]
        await self.app.call(self.client.remove(content))

    async def serve(self, kind, size):
        counts, name = self.world.history.counts, f"acknowledged {kind} requests"
        before = counts[name]
        if kind == "S3":
            await self.v.buckets.put((size,))
        else:
            await self.uploads.upload_blob(KEYS[0], self.v.users.random.randbytes(size))
        assert counts[name] == before + 1

    async def within(self, seconds, work):
        began_ms = self.world.now_ms()
        result = await work
        assert self.world.now_ms() - began_ms < seconds * 1000, (work, self.world.now_ms() - began_ms)
        return result

    async def write_everything(self):
        async def first():
            assert await self.is_logged()
            await self.publish("blog")

        async def served(kind):
            for size in POST_BYTES, PHOTO_BYTES:
                await self.serve(kind, size)

        await self.within(FIRST_S_MAX, first())
        for kind in "gateway", "S3":
            await self.within(FIRST_S_MAX + LATER_S_MAX, served(kind))
        await self.world.leap(90)  # longer than other memories of a failure
        await asyncio.sleep(1)
        for size in POST_BYTES, PHOTO_BYTES, PHOTO_BYTES:
            await self.within(LATER_S_MAX, self.put(size))
        await self.within(LATER_S_MAX, self.put(next(data for data in self.stored.values() if len(data) == PHOTO_BYTES)))
        await self.within(LATER_S_MAX, self.publish("blog"))
        await self.within(LATER_S_MAX, self.publish(f"site-{self.count}"))
        await self.within(REMOVAL_S_MAX, self.remove())
        for kind in "gateway", "S3":
            await self.within(LATER_S_MAX, served(kind))

    def logs(self):
        """The holders that a survey of each log needs, and the losses that it survives."""
        rooms = [each for each in self.v.ledger.segments() if each.room and each.room.room.log_bytes]
        return [(each.stripes[0].k, each.loss_tolerance) for each in rooms]

    async def maintain(self):
        await self.uploads.maintain()
        assert not self.uploads._gateway.hosted.keeper.current.store.status().warnings


async def blog_on(world, nodes, off=None):
    blog = Blog(world, await village(world, nodes, with_content=False))
    if off is not None:
        world.power_off(world.nodes[off])
    await blog.start()
    await blog.serve("gateway", POST_BYTES)  # which pays for the log of posts
    await blog.serve("S3", POST_BYTES)
    await blog.put(POST_BYTES)
    await blog.put(PHOTO_BYTES)
    await blog.publish("blog")
    return blog


async def each_node_in_turn(world, nodes, ways):
    blog = await blog_on(world, nodes)
    for host, how in zip(world.nodes, ways, strict=False):
        if how == "killed":
            world.power_off(host)
        elif how == "frozen":
            host.daemon.process.pause()
        else:
            host.machine.is_connected = False
        if host is world.nodes[1]:
            await blog.stop()
            await blog.start()
        await blog.write_everything()
        host.daemon.process.resume()
        world.network.reconnect(host.machine)
        await world.start(host).started()
        await asyncio.sleep(10)
    (parity,) = {each.loss_tolerance for each in blog.v.ledger.segments()}
    assert parity == {4: 2, 7: 4}[nodes]
    await blog.stop()
    for host in world.nodes[:parity]:
        world.power_off(host)
    world.connect(reader := world.new_host("reader"))
    for content, data in blog.stored.items():
        await blog.v.dds(reader, "get", content, "-o", out := blog.v.users.write({}, "out"))
        assert out.read_bytes() == data


@pytest.mark.parametrize(("nodes", "ways"), [(4, ("frozen", "cut off", "killed", "cut off")), (7, ("cut off", "frozen"))])
def test_a_session_waits_once_and_keeps_the_parity(tmp_path, nodes, ways):
    play(each_node_in_turn, tmp_path, nodes, ways)


async def logs_follow_the_nodes(world):
    blog = await blog_on(world, 4, off=3)
    assert blog.logs() == [(1, 2)] * 3
    await world.pass_epochs(1)
    await blog.maintain()
    assert blog.logs() == [(1, 2)] * 3
    await world.start(world.nodes[3]).started()

    world.nodes[0].daemon.process.pause()
    assert not await blog.is_logged()
    await world.leap(90)
    await blog.within(LATER_S_MAX, blog.put(POST_BYTES))
    world.nodes[0].daemon.process.resume()

    await world.pass_epochs(2)
    await blog.maintain()
    assert blog.logs() == [(2, 2)] * 3
    await asyncio.sleep(10)
    world.power_off(world.nodes[0])
    assert await blog.is_logged()
    await blog.serve("gateway", POST_BYTES)
    await blog.serve("S3", POST_BYTES)

    await blog.v.disasters.lose(world.nodes[0])
    await blog.maintain()
    assert blog.logs() == [(1, 2)] * 3, "no node is left for a repair"
    await blog.serve("gateway", POST_BYTES)
    assert not await blog.v.buckets.check(blog.v.buckets.server) and not await blog.uploads.check(blog.v.home)
    blog.v.ledger.check_sums()


def test_a_log_gains_a_fourth_holder_when_a_node_returns_and_drops_it_when_one_is_lost(tmp_path):
    play(logs_follow_the_nodes, tmp_path)
