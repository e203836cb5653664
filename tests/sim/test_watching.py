"""A reader on another home follows sites: on the real programs in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from dds import Client, InputError, NotFoundError
from dds.client.read.handles import ContentHandle
from dds.client.replicated.heads import watching
from dds.client.replicated.heads.updating import Update
from dds.node import heads
from dds.node.heads import HeadKeeper
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.protocol.heads import accepted
from dds.wire.heads import HEADS_PATH, WATCH_PATH, WATCH_S, HeadNews
from tests.sim.test_carrying_over import begin
from tests.sim.test_edits import PAID, program
from tests.sim.test_site_histories import stranger
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play


class Reader:
    """A program with one client, which notes each update with the time of its arrival."""

    def __init__(self, it):
        self.it, self.home = it, stranger(it)
        self.call = it.world.embed(self.home, "reader").call
        self.client, self.updates, self.tasks = Client(self.home.home.root), [], []

    async def follow(self, address, **options):
        async def run():
            async for update in self.client.watch(address, **options):
                self.updates.append((self.it.world.now_ms(), update))
                assert await self.client.resolve(address.partition("/posts")[0]) == update.content

        async def start():
            self.tasks.append(asyncio.create_task(run()))

        await self.call(start())
        await asyncio.sleep(5)

    async def last(self, site, within_s=1):
        """The changes of the only update since the last call."""
        since_ms = self.it.world.now_ms()
        await asyncio.sleep(within_s)
        ((at_ms, update),), self.updates = self.updates, []
        assert update.content == site["content"] and at_ms <= since_ms + 1000 * within_s
        return {each.path: each.change for each in update.changes} | ({"full": True} if update.is_full else {})


@asynccontextmanager
async def reading(it):
    reader = Reader(it)
    await reader.call(reader.client.__aenter__())
    yield reader

    async def close():
        await reader.client.__aexit__()
        await asyncio.gather(*reader.tasks)  # they end with the client

    await reader.call(close())


async def publish(it, files, *words, name="blog"):
    return await it.dds(it.home, "publish", it.users.write(files, "site"), "--name", name, "--yes", *words)


async def a_reader_follows_through_erasure_outage_and_revocation(world):
    it, _ = await begin(world)
    backup = await protect(it)
    first = await publish(it, {"a": b"1", "b": b"2"})
    async with reading(it) as reader:
        await reader.follow(first["address"])
        assert await reader.last(first) == {"a": "added", "b": "added", "full": True}
        second = await publish(it, {"a": b"3", "b": b"2"})
        assert await reader.last(second) == {"a": "changed"}

        peers = reader.client._core.network.client
        with patch.object(peers, "call", wraps=peers.call) as call:
            await asyncio.sleep(200)
        paths = [each.args[1] for each in call.call_args_list if each.args[1].startswith(HEADS_PATH)]
        assert set(paths) == {WATCH_PATH} and len(paths) <= len(world.nodes) * 200 / WATCH_S, paths

        world.network.split([reader.home.machine])
        await publish(it, {"a": b"3", "c": b"4"})
        third = await publish(it, {"a": b"3", "c": b"4", "d": b"5"}, "--keep", 1)
        await it.dds(it.home, "rm", second["content"], "--erase", "--yes")
        await asyncio.sleep(400)  # longer than a client serves an object from its cache
        world.network.split([])
        assert await reader.last(third, 60) == {"b": "removed", "c": "added", "d": "added"}

        await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
        fourth = await publish(it, {"a": b"3", "c": b"4"})
        assert await reader.last(fourth) == {"d": "removed"}

    async with reading(it) as reader:
        await reader.follow(first["address"], since=second["content"])
        assert await reader.last(fourth, 15) == {"a": "added", "c": "added", "full": True}
        with pytest.raises(NotFoundError):
            await reader.call(anext(reader.client.watch(key_text(ed25519_key(it.home.home.identity().public)))))
        with pytest.raises(InputError, match="never changes"):
            await reader.call(anext(reader.client.watch(first["content"])))


def test_a_reader_follows_through_erasure_outage_and_revocation(tmp_path):
    play(a_reader_follows_through_erasure_outage_and_revocation, tmp_path)


async def holders_lie_fail_or_are_old(world):
    real, lies = HeadKeeper._newer_than, []

    def newer_than(keeper, known):
        news = real(keeper, known)
        if news.records and not lies:
            lies.append(keeper)
            return HeadNews([(anchor, raw[:-1] + bytes([raw[-1] ^ 1])) for anchor, raw in news.records], [])
        return news

    it, _ = await begin(world)
    site = await publish(it, {"a": b"0"})
    async with reading(it) as reader:
        await reader.follow(site["address"], since=site["content"])
        with patch.object(HeadKeeper, "_newer_than", newer_than):
            assert await reader.last(await publish(it, {"a": b"1"})) == {"a": "changed"}
        assert lies
        with patch.object(heads, "READERS_MAX", 0):
            for text in b"2", b"3":
                assert await reader.last(await publish(it, {"a": text})) == {"a": "changed"}
        for node in world.nodes:
            await node.daemon.stop()
            world.start(node)
            await world.all_started()
        await asyncio.sleep(10)
        site = await publish(it, {"a": b"4"})
        assert await reader.last(site) == {"a": "changed"}
    with patch.object(watching, "WATCH_PATH", "/v1/unknown"):
        async with reading(it) as reader:
            await reader.follow(site["address"], since=site["content"])
            assert await reader.last(await publish(it, {"a": b"5"})) == {"a": "changed"}


def test_holders_that_lie_restart_are_crowded_or_lack_the_request_delay_nothing(tmp_path):
    play(holders_lie_fail_or_are_old, tmp_path)


async def a_sharded_directory_is_followed_and_paged(world):
    real, fetched = ContentHandle.fetch, set()

    async def fetch(handle, refs):
        fetched.update(ref.cid for ref in refs)
        return await real(handle, refs)

    async def page(**options):
        return [each async for each in reader.client.ls(f"{site['address']}/posts", **options)]

    def post(number):
        return f"{number:04}".ljust(240, "x")  # long names shard a small directory

    it, _ = await begin(world)
    files = {f"posts/{post(number)}": b"%d" % number for number in range(0, 2400, 2)}
    site = await publish(it, files)
    async with reading(it) as reader:
        await reader.follow(f"{site['address']}/posts", since=site["content"])
        whole = await reader.call(page())
        names = [each.name for each in whole]
        assert names != sorted(names)
        assert await reader.call(page(reverse=True)) == sorted(whole, key=lambda each: each.name, reverse=True)

        del files[f"posts/{post(8)}"]
        site = await publish(it, files | {f"posts/{post(7)}": b"new", "other": b""})
        with patch.object(ContentHandle, "fetch", fetch):
            assert await reader.last(site) == {f"posts/{post(7)}": "added", f"posts/{post(8)}": "removed"}
            older = await reader.call(page(after=post(10), limit=2, reverse=True))
            later = await reader.call(page(after="0005", limit=3))
        assert [each.name for each in older + later] == [*map(post, (7, 6, 6, 7, 10))]
        assert len(fetched) < 10
        assert await reader.call(reader.client.read(f"{site['content']}/{older[0].path}")) == b"new"
        assert older[1] in whole


def test_a_sharded_directory_is_followed_and_paged_by_what_has_changed(tmp_path):
    play(a_sharded_directory_is_followed_and_paged, tmp_path)


async def two_homes_compete_before_a_reader(world):
    it, owner = await begin(world)
    first = await program(it, lambda client: client.edit("feed", put={"first": b""}, private=False, **PAID))
    homes = it.home, owner.other_home("server")
    async with reading(it) as reader:
        await reader.follow(first.address)
        real, proposals = Update._round, []

        async def in_this_order(update, offer, judge, own):
            """Both writers get their promises. Then the first proposes its record, then the second."""
            if judge is not accepted or update._key.label != "feed.site" or len(proposals) == 2:
                return await real(update, offer, judge, own)
            proposals.append(own)
            await asyncio.sleep(10)
            outcome = await real(update, offer, judge, own)
            await asyncio.sleep(10)
            return outcome

        async def post(number):
            await asyncio.sleep(5 * number)
            await program(it, lambda client: client.edit("feed", put={f"{number}": b"a post"}, **PAID), homes[number])

        with patch.object(Update, "_round", in_this_order):
            await asyncio.gather(post(0), post(1))
        await asyncio.sleep(1)
        changes = sorted((each.path, each.change) for _, update in reader.updates for each in update.changes)
        assert changes == [("0", "added"), ("1", "added"), ("first", "added")]


def test_a_reader_does_not_see_an_update_that_has_lost(tmp_path):
    play(two_homes_compete_before_a_reader, tmp_path)
