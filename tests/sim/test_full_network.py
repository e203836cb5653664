"""A full network frees what failed puts have left, still removes and renews, and says what it cannot repair."""

import asyncio
import io
from random import Random

import pytest

from dds.apps.cli.content.stat import describe
from dds.client.buckets import bodies
from dds.client.buckets.store import open_store
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.undo.watch import POLL_S, watching
from dds.erasure.segment_builder import SegmentBuilder
from dds.ledger.params import HOUR_MS
from dds.ledger.records import NODES, SEGMENTS, Course, contract_id, number_key
from dds.primitives.cid import cid_text, parse_cid
from dds.primitives.errors import DDSError, LedgerRefused
from dds.primitives.money import TOKEN
from dds.protocol import quote
from dds.storage.client_state.drafts import NO_JOB
from dds.wire import ledger as wire
from harness.sim.tester import world as world_module
from harness.sim.tester.users import Users, require
from harness.sim.virtual.system import patch
from tests.sim.test_restore import now
from tests.support.virtual_time import play

MB = 10**6
CAPACITY = 16 * MB


class Broken(io.BytesIO):
    """A stream that fails instead of ending."""

    def read(self, size=-1):
        if data := super().read(size):
            return data
        raise OSError("the pipe broke")

    read1 = read

    def readinto(self, buffer):
        data = self.read(len(buffer))
        buffer[: len(data)] = data
        return len(data)


class Owner:
    """A home with a shared catalog, on small nodes and with small segments."""

    async def begin(self, world, nodes=4, capacity=CAPACITY, **params):
        self.world, self.users, self.noise = world, Users(world), Random(1).randbytes
        self.capacity = capacity
        SegmentBuilder.__init__.__kwdefaults__["stripes_max"] = 3
        patch(quote, STRIPES_PER_SEGMENT_MAX=3)
        patch(world_module, CAPACITY_BYTES=capacity)
        world.network.distance_s = 0.001
        await world.found(nodes, capacity_bytes_min=MB, **params)
        world.connect(host := world.new_host("owner"))
        self.host, self.user = host, await self.users.add("owner", host)
        self.backup = self.users.backup_options(self.user)
        await asyncio.sleep(1)
        require(await world.pay(self.user.account))
        return self

    async def dds(self, *words):
        return require(await self.world.dds(self.host, *words)).results[0]

    def file(self, name, size):
        (self.world.root / name).write_bytes(self.noise(size))
        return self.world.root / name

    async def script(self, work):
        async def run():
            async with open_client(self.host.home) as client:
                return await work(client)

        program = self.world.embed(self.host, "script")
        try:
            return await program.call(run())
        finally:
            program.process.end()

    async def promised(self):
        numbers = [(NODES, number_key(each)) for each in range(len(self.world.nodes))]
        return [each.promised_bytes for each in await self.script(lambda client: client.ledger().find_many(numbers))]

    def on_disks(self):
        return sum(
            path.stat().st_blocks * 512 for each in self.world.nodes for path in each.home.node.store_dir.rglob("*.frag")
        )

    async def stream(self, source, **options):
        return await self.script(lambda client: client.put(source, PutOptions(**options)))

    async def entries(self, contents):
        async def look(client):
            segments = [(SEGMENTS, at) for needs in client.catalog.terms.needs(contents).values() for at in needs]
            return await client.ledger().find_many(segments)

        return await self.script(look)

    async def drafts(self, contents):
        return [bool(each.draft_of) for each in await self.entries(contents)]

    async def interrupted(self, path, done_bytes=MB):
        """A put that has stored some segments, and is still running."""
        put = self.world.launch(self.host, "put", path, "--yes", "--limit-rate", "2MB/s")
        while not any(job["done_bytes"] > done_bytes for job in (await self.dds("job list"))["jobs"]):
            assert put.is_alive, self.world.answer_of(put).error
            await asyncio.sleep(0.5)
        return put

    async def fill(self):
        """To the last byte, as clients without a check for space would."""

        async def reserve():
            async with open_client(self.world.founder.home) as client:
                ledger, key = client.ledger(), client.network.key
                await ledger.submit(key, wire.OpenContract("standard", 2, 1, 1, TOKEN, 0))
                size = 1 << 24
                while size:
                    purchase = wire.Reserve(contract_id(key.public, "standard"), 1, 1, 0, size)
                    try:
                        await ledger.submit(key, wire.Pay(purchase, TOKEN, 0, term_epochs=1))
                    except LedgerRefused:
                        size //= 2

        await self.world.embed(self.world.founder, "filler").call(reserve())
        assert set(await self.promised()) == {self.capacity * 99 // 100}


async def failed_puts_are_freed_within_a_day(world):
    it = await Owner().begin(world)
    await it.dds("key protect", *it.backup, "--yes")
    kept = await it.dds("put", it.file("kept", 2_500_000), "--yes")
    assert set(await it.drafts([parse_cid(kept["content"])])) == {False}
    before = await it.promised()
    path = it.file("long", 7 * MB)
    for done_bytes in (MB, 3 * MB):  # the second goes on from the first
        (await it.interrupted(path, done_bytes)).process.end()
    assert (await it.dds("job abandon", path, "--yes"))["released"]
    with pytest.raises(DDSError, match="enough space"):
        await it.stream(io.BytesIO(it.noise(30 * MB)))
    assert sum(await it.promised()) > 0.8 * 3 * CAPACITY  # the fourth disk is the room for repair
    full = it.on_disks()
    await world.pass_epochs(14)
    assert sum(await it.promised()) < sum(before) + MB
    assert it.on_disks() < full / 3
    await it.dds("put", it.file("next", 5 * MB), "--yes")


async def a_repeated_stream_takes_its_drafts_back(world):
    it = await Owner().begin(world, capacity=32 * MB)
    data = it.noise(14 * MB)
    with pytest.raises(OSError, match="pipe"):
        await it.stream(Broken(data), dedup="off")
    assert any(await it.promised())
    result = await it.stream(io.BytesIO(data))
    assert result.reused_bytes > MB
    assert set(await it.drafts([result.content])) == {False}
    assert {each.sponsors[0].course for each in await it.entries([result.content])} == {Course.PAID}


async def a_restored_home_keeps_the_put_that_was_finished_since(world, is_shared):
    it = await Owner().begin(world)
    if not is_shared:
        await it.dds("catalog off")
    put = await it.interrupted(path := it.file("long", 7 * MB))
    image = world.snapshot(it.host)
    require(await world.finish(put, None))
    world.restore(it.host, image)
    assert (await it.dds("job abandon", path, "--yes"))["released"] == 0


async def a_running_put_takes_back_what_a_copy_of_its_home_has_abandoned(world):
    it = await Owner().begin(world)
    put = await it.interrupted(path := it.file("long", 7 * MB))
    world.connect(copy := world.new_host("copy"))
    world.restore(copy, world.snapshot(it.host))
    assert require(await world.dds(copy, "job abandon", path, "--yes")).results[0]["released"]
    content = parse_cid(require(await world.finish(put, None)).results[0]["content"])
    assert {(each.sponsors[0].course, each.draft_of) for each in await it.entries([content])} == {(Course.PAID, b"")}


async def a_server_releases_what_a_killed_stream_has_left(world):
    async def stream():
        async with open_client(it.host.home) as client:
            await client.put(io.BytesIO(it.noise(30 * MB)), PutOptions(dedup="off"))

    async def drafts(client):
        return list(client.catalog.drafts.of(NO_JOB))

    async def serve(client):
        async with watching(client):
            await asyncio.sleep(1.5 * POLL_S)
        return [each for each in await client.ledger().find_many([(SEGMENTS, at) for at in left]) if each]

    it = await Owner().begin(world, capacity=64 * MB)
    program = world.embed(it.host, "stream")
    running = asyncio.create_task(program.call(stream()))
    while len(left := await it.script(drafts)) < 4:
        await asyncio.sleep(0.01)
    program.process.end()
    await asyncio.gather(running, return_exceptions=True)
    assert {each.sponsors[0].course for each in await it.script(serve)} == {Course.LEAVING}


async def chunks(data):
    yield data


async def only_unfinished_uploads_of_buckets_are_drafts(world):
    async def upload(client):
        async with open_store(client, room_bytes=1 << 20) as store:
            await store.create_bucket("photos")
            await store.put("photos", "whole", await store.receive(chunks(it.noise(MB))))
            for key in ("parts", "aborted"):
                made = await store.create_upload("photos", key)
                part = await store.put_part(
                    "photos", key, made.id, 1, await store.receive(chunks(it.noise(300_000)), is_part=True)
                )
                if key == "parts":
                    await store.complete_upload("photos", key, made.id, [(1, part.etag)])
            live = set(store.packs())
            before = sum(await it.promised())
            await store.abort_upload("photos", "aborted", made.id)
            with pytest.raises(DDSError, match="enough space"):
                await store.receive(chunks(it.noise(30 * MB)))
            live = [cid for cid in live if store.pack(cid).live]
            await store.maintain()
            assert store.status().warnings == []
            return live, before

    it = await Owner().begin(world, grace_ms=24 * HOUR_MS)  # a draft's notice is one epoch
    patch(bodies, PIECE_BYTES_MAX=700_000)
    live, before = await it.script(upload)
    assert len(live) == 3 and set(await it.drafts(live)) == {False}
    assert max(await it.promised()) > 0.8 * CAPACITY
    await world.pass_epochs(6)
    assert sum(await it.promised()) < before


async def a_network_that_streams_have_filled_still_removes_renews_and_changes_keys(world):
    it = await Owner().begin(world, capacity=24 * MB)
    site = world.root / "site"
    site.mkdir()
    (site / "index.html").write_bytes(it.noise(5000))
    await it.dds("publish", site, "--name", "blog", "--yes")
    old, kept = [(await it.dds("put", it.file(name, 200_000), "--yes"))["content"] for name in ("old", "kept")]
    with pytest.raises(DDSError, match="enough space"):
        await it.stream(io.BytesIO(it.noise(40 * MB)), dedup="off")
    await it.fill()
    assert not (await world.dds(it.host, "put", it.file("more", 100_000), "--yes")).ok
    await world.pass_epochs(1)
    for words in (
        ("rm", old, "--yes"),
        ("renew", kept, "--term", "2y", "--yes"),
        ("catalog sync", "--rebuild"),
        ("key protect", *it.backup, "--name", "laptop", "--yes"),
        ("rm", "blog", "--force", "--yes"),
        ("key revoke laptop --since", await now(world), *it.backup, "--yes"),
        ("catalog sync",),
    ):
        answer = require(await world.dds(it.host, *words))
        assert "may lack" not in answer.stderr
    listed = await world.dds(await it.users.restore(it.user), "list")
    assert {old, kept} & {each["content"] for each in require(listed).results[0]["contents"]} == {kept}


async def a_full_network_still_deletes_from_buckets(world):
    async def work(client):
        async with open_store(client, room_bytes=1 << 18) as store:
            await store.create_bucket("photos")
            keys = [f"{number}-{it.noise(400).hex()}" for number in range(700)]
            for at in range(0, len(keys), 50):
                await asyncio.gather(
                    *[store.put("photos", key, await store.receive(chunks(b""))) for key in keys[at : at + 50]]
                )
            await store.maintain()
            await store.put("photos", "logged", await store.receive(chunks(it.noise(5000))))
            await it.fill()
            layers = store.layers
            for at in range(0, len(keys), 10):
                await store.delete("photos", keys[at : at + 10])
            assert store.layers != layers

    it = await Owner().begin(world, capacity=300 * MB)
    await it.script(work)


async def stat_says_what_cannot_be_repaired_until_there_is_room(world):
    async def stats():
        return [await it.dds("stat", each) for each in contents]

    it = await Owner().begin(world, nodes=5, capacity=8 * MB, down_epochs=4)
    contents = [(await it.stream(io.BytesIO(it.noise(MB)), class_name="custom", k=2, m=2)).content for _ in range(17)]
    contents = [cid_text(each) for each in contents]
    assert sum(await it.promised()) > 0.85 * 5 * 8 * MB
    before = await stats()
    await world.pass_epochs(3)
    world.power_off(world.nodes[4])
    await world.pass_epochs(10, awake_s=2)
    stuck = [(old, new) for old, new in zip(before, await stats(), strict=True) if new["unrepairable_segments"]]
    assert stuck
    for old, new in stuck:
        assert new["unrepairable_segments"] == sum(each["live"] < each["n"] for each in new["segments"])
        assert "no node has room" in new["room_warning"] and new["nines"] < 1 < old["nines"]
    found = await it.script(lambda client: client.stat(parse_cid(stuck[0][1]["content"])))
    assert "NO ROOM      " + found.room_warning in describe(found, verbose=False)
    for host in world.nodes[:4]:
        require(await world.dds(host, "node set", "--capacity", "16MB"))
    await world.pass_epochs(4, awake_s=2)
    for each in await stats():
        assert all(segment["live"] == segment["n"] for segment in each["segments"])
        assert not each["unrepairable_segments"] and each["nines"] > 1


@pytest.mark.parametrize(
    "story",
    [
        failed_puts_are_freed_within_a_day,
        a_repeated_stream_takes_its_drafts_back,
        a_running_put_takes_back_what_a_copy_of_its_home_has_abandoned,
        a_server_releases_what_a_killed_stream_has_left,
        only_unfinished_uploads_of_buckets_are_drafts,
        a_network_that_streams_have_filled_still_removes_renews_and_changes_keys,
        a_full_network_still_deletes_from_buckets,
        stat_says_what_cannot_be_repaired_until_there_is_room,
    ],
)
def test_story(story, tmp_path):
    play(story, tmp_path)


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_restored_home_keeps_the_put_that_was_finished_since(is_shared, tmp_path):
    play(a_restored_home_keeps_the_put_that_was_finished_since, tmp_path, is_shared)
