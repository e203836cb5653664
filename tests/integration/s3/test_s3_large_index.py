"""A server reads the parts of the index that its requests need, and never takes an unread part for an empty one."""

import asyncio
from asyncio import to_thread
from contextlib import asynccontextmanager, contextmanager

import pytest
from msgspec.structs import replace

from dds.client.buckets import layers, upkeep
from dds.client.buckets.loader import Loader
from dds.client.buckets.store import open_store
from dds.client.buckets.upkeep import Upkeep
from dds.primitives.units import KIB, MIB
from dds.protocol.buckets import frames
from dds.protocol.buckets.errors import Damaged
from dds.s3.hosting import Settings, hosting
from dds.wire.buckets import FORGOTTEN
from tests.integration.client.test_bucket_repair import lose
from tests.support.network.bucket_kit import get, noise, put, session
from tests.support.network.paid_network import paid_network
from tests.support.network.s3_kit import OPTIONS, Site, code, connect, machine, read
from tests.support.patience import HANG_S

N = 600


@pytest.fixture(autouse=True)
def small_frames(monkeypatch):
    monkeypatch.setattr(frames, "FRAME_BYTES", 8 * KIB)
    monkeypatch.setattr(layers, "WHOLE_BYTES_MAX", 16 * KIB)
    monkeypatch.setattr(upkeep, "COPY_PAUSE_S", 3600)
    monkeypatch.setattr(Upkeep, "run", lambda _: asyncio.sleep(0))


def name(number):
    return f"{number // 100:02}/{number:05}"


@asynccontextmanager
async def opened(paid, home, **how):
    async with session(paid, home) as client, open_store(client, options=OPTIONS, room_bytes=MIB, **how) as store:
        yield store


async def merge_all(store):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(layers, "packs_kept", lambda *_: 0)
        await store.maintain()
    await store.maintain()  # empties the log


@asynccontextmanager
async def filled(directory, count):
    async with paid_network(directory, 3) as paid:
        async with opened(paid, "filler", upkeep=False) as store:
            await store.create_bucket("media")
            for at in range(0, count, N):
                await asyncio.gather(*(put(store, name(number), b"%d" % number) for number in range(at, at + N)))
            await store.maintain()
            await put(store, name(0), b"0")  # in a pack of its own, since a read fetches its pack's list of blocks
            await merge_all(store)
        yield paid


@asynccontextmanager
async def restarted(paid, **how):
    async with session(paid, "filler") as client, hosting(client, Settings(options=OPTIONS, room_bytes=MIB, **how)) as hosted:
        yield hosted


def traffic(hosted):
    total = hosted.store._client.network.client.total()
    return total.requests, total.received_bytes


async def costs(directory, count):
    @contextmanager
    def measuring(what, hosted):
        before = traffic(hosted)
        yield
        found[what] = [after - earlier for after, earlier in zip(traffic(hosted), before, strict=True)]

    found = {}
    directory.mkdir()
    async with filled(directory, count) as paid, restarted(paid, reads_on_demand=True) as writer:
        found["start"] = traffic(writer)
        with measuring("upkeep", writer):
            await writer.store._upkeep.round()
        async with machine(paid, "replica", is_replica=True) as replica:
            found["start of a replica"] = traffic(replica)
            s3 = connect(replica.port, writer.default_key)
            with measuring("head", replica):
                await to_thread(s3.head_object, Bucket="media", Key=name(7))
            with measuring("page", replica):
                assert (await to_thread(s3.list_objects_v2, Bucket="media", Prefix="03/"))["KeyCount"] == 100
            with measuring("get", replica):
                assert await to_thread(read, s3, "media", name(0)) == b"0"
            for number in range(count // N):
                await put(writer.store, f"in the log/{number}", noise(number, 30_000))
            await replica.catch_up()
            with measuring("overwrite", writer):
                await put(writer.store, name(7), b"new")
            with measuring("following a commit", replica):
                await replica.catch_up()
            await writer.store.maintain()
            with measuring("following a checkpoint", replica):
                await replica.catch_up()
            assert await to_thread(read, s3, "media", name(7)) == b"new"
    return found


async def test_ten_times_the_objects_cost_about_the_same_requests_and_bytes(tmp_path):
    few = await costs(tmp_path / "few", N)
    many = await costs(tmp_path / "many", 10 * N)
    for what, (requests, received_bytes) in few.items():
        assert many[what][0] <= requests + 20, what  # more packs, and hedged requests
        assert many[what][1] <= received_bytes + 9 * N * 6, what  # the index has about 100 bytes an object


async def test_a_program_that_embeds_a_server_needs_no_loader(tmp_path):
    async with filled(tmp_path, N) as paid, restarted(paid) as hosted:
        assert await get(hosted.store, name(1)) == b"1"


async def test_a_new_writer_changes_and_merges_rows_that_it_has_not_read(tmp_path):
    async with filled(tmp_path, 2 * N) as paid:
        async with machine(paid, "writer") as writer:
            s3 = connect(writer.port, writer.default_key)
            assert await to_thread(code, s3.put_object, Bucket="media", Key=name(200), IfNoneMatch="*") == "PreconditionFailed"
            await to_thread(s3.copy_object, Bucket="media", Key=name(400), CopySource=f"media/{name(600)}")
            await to_thread(s3.put_object_acl, Bucket="media", Key=name(800), ACL="public-read")
            await to_thread(s3.delete_object, Bucket="media", Key=name(600))
            assert await to_thread(code, s3.delete_bucket, Bucket="media") == "BucketNotEmpty"
            assert writer.store._index.unread
            await writer.store.commit(lambda change: change.changes.update({FORGOTTEN: b"\1"}))
            await merge_all(writer.store)
        async with machine(paid, "compactor") as writer:
            assert writer.store.history.forgotten_ms() == 1  # pruning needs it
            await writer.store.delete("media", [*map(name, range(N, 2 * N))])
            await writer.store.maintain()
            assert not [each for each in writer.store.status().warnings if "failed" in each]
        async with opened(paid, "reader", read_only=True) as store:
            assert [key for key, _ in store.list("media").items] == [*map(name, range(N))]
            assert sum(1 for _ in store.pieces()) == store.totals().objects == N
            assert await get(store, name(400)) == b"600"
            assert len(store.history.versions("media", name(800))) == 2


async def test_an_unreadable_frame_is_no_404_and_stops_releases_and_takeovers(tmp_path):
    # A smaller layer would come with its manifest.
    async with filled(tmp_path, 3 * N) as paid, machine(paid, "writer") as writer:
        store = writer.store
        s3 = connect(writer.port, writer.default_key)
        await put(store, "large", noise("large", 100_000))
        await store.delete("media", ["large"])
        listed = await store._packs.listed()
        async with session(paid, "filler") as client:
            lose(paid, client, store.layers[0], shares=(0, 2))
            async with session(paid, "rival") as rival:
                with pytest.raises(Damaged):
                    await open_store(rival, room_bytes=MIB, preload=[]).__aenter__()
            lose(paid, client, store.layers[0])
        await store._upkeep.round()
        assert await store._packs.listed() == listed, "before any request has met the damage"
        assert (await to_thread(Site(writer, None, None, paid).fetch, "/_health"))[0].status == 503
        for call in s3.get_object, s3.put_object, s3.delete_object:
            assert await to_thread(code, call, Bucket="media", Key=name(1)) == "ServiceUnavailable"
        assert await to_thread(code, s3.list_objects_v2, Bucket="media") == "ServiceUnavailable"
        await store._upkeep.round()
        assert await store._packs.listed() == listed
        assert any("dds s3 repair" in each for each in store.status().warnings)


async def test_a_layer_without_a_directory_is_read_whole_and_rewritten_once(tmp_path):
    async with filled(tmp_path, N) as paid:
        async with opened(paid, "filler") as store:  # as an older writer leaves the root
            cut = await store._journal.cut()
            await store._journal.truncate(cut._replace(position=store._journal.start), replace(cut.root, directories={}))
        async with machine(paid, "writer") as writer:
            assert await get(writer.store, name(1)) == b"1"
            await writer.store._upkeep.round()
            rewritten = writer.store.layers
            await writer.store._upkeep.round()
            assert [*writer.store._journal.root.directories] == rewritten == writer.store.layers


async def test_a_read_survives_the_snapshot_that_it_began_in(tmp_path, monkeypatch):
    async def overtaken(*arguments):
        monkeypatch.setattr(Loader, "_read", real)
        await replica.catch_up()
        return await real(*arguments)

    real = Loader._read
    async with filled(tmp_path, N) as paid, machine(paid, "writer") as writer, machine(paid, "r", is_replica=True) as replica:
        await put(writer.store, name(1), b"new")
        await writer.store.maintain()
        monkeypatch.setattr(Loader, "_read", overtaken)
        assert await to_thread(read, connect(replica.port, writer.default_key), "media", name(1)) == b"new"


async def test_a_writer_copies_its_index_and_then_outlasts_a_lost_layer(tmp_path, monkeypatch):
    monkeypatch.setattr(upkeep, "COPY_PAUSE_S", 0)
    async with filled(tmp_path, 3 * N) as paid:
        async with restarted(paid, reads_on_demand=True) as writer:
            await asyncio.wait(writer.store._tasks[-1:], timeout=HANG_S)
            lose(paid, writer.store._client, writer.store.layers[0])
            await merge_all(writer.store)
        async with opened(paid, "reader", read_only=True) as store:
            assert await get(store, name(N)) == b"%d" % N
