"""Accepting a price accepts no weaker parity. A backup or server stores what it can, and fails or alerts."""

import pytest

from dds import Client, PartlyStoredError
from dds.client.alerts.notices import read_notices
from dds.client.buckets.store import open_store
from dds.client.session import open_client
from dds.primitives.errors import InputError
from harness.sim.tester.disks import use_small_disks
from harness.sim.tester.small_segments import use_small_segments
from tests.sim.test_full_network import chunks
from tests.sim.test_space_quotes import MB, disks, geometries
from tests.support.virtual_time import play

WEAKER = "too little space"


async def unequal(world):
    use_small_segments(world.history)
    use_small_disks()
    v = await disks(world, [200 * MB] * 4 + [3 * MB] * 3)
    v.alerts = lambda: [each.code for each in read_notices(v.home.home, world.now_ms())]
    return v


async def scripts(world):
    v = await unequal(world)
    photos = v.photos(20, "photos")
    for words in (
        ("put", photos),
        ("put", photos, "--private", "--name", "secret"),
        ("publish", photos, "--name", "a", "--public"),
    ):
        refused = await world.dds(v.home, *words, "--yes")
        assert refused.status == 2 and WEAKER in refused.stderr and "--allow-degraded" in refused.stderr, refused

    async def script():
        async with Client(v.home.home.root) as client:
            with pytest.raises(InputError, match=WEAKER):
                await client.put(photos, private=False, max_cost="1")
            assert not any(v.promised())
            return await client.put(photos, private=False, max_cost="1", allow_degraded=True)

    stored = await world.embed(v.home, "script").call(script())
    assert await geometries(v, {"content": stored.content}) != {(2, 6)} and not v.alerts()


async def backups(world):
    v = await unequal(world)
    done = await world.dds(v.home, "backup", photos := v.photos(20, "photos"), "--max-cost", 1, "--quiet")
    assert done.status == 1 and WEAKER in done.results[0]["degraded"][0] and v.alerts() == ["weak-parity"]
    refused = await world.dds(v.home, "share", photos.name, "--yes")
    assert refused.status == 2 and "--allow-degraded" in refused.stderr, refused
    await v.dds(v.home, "get", photos.name, "-o", out := world.root / "out")
    assert (out / "7.jpg").read_bytes() == (photos / "7.jpg").read_bytes()

    async def script():
        async with Client(v.home.home.root) as client:
            with pytest.raises(PartlyStoredError, match=WEAKER):
                await client.backup(v.photos(20, "more"), max_cost="1")

    await world.embed(v.home, "script").call(script())
    await v.dds(v.home, "backup", v.photos(20, "chosen"), "--class", "custom", "-k", 1, "-m", 2, "--yes")


async def servers(world):
    async def serve():
        async with open_client(v.home.home) as client, open_store(client, room_bytes=1 << 18) as store:
            await store.create_bucket("photos")
            assert not v.alerts()
            await store.put("photos", "film", await store.receive(chunks(v.users.random.randbytes(16 * MB))))

    v = await unequal(world)
    await world.embed(v.home, "server").call(serve())
    assert v.alerts() == ["weak-parity"]


async def uploads_after_a_rollback(world):
    v = await unequal(world)
    await v.dds(v.home, "put", v.photos(1, "first"), "--yes")
    snapshot = world.snapshot(world.ledger)
    put = await v.dds(v.home, "put", v.photos(20, "photos"), "--yes", "--allow-degraded")
    for host in world.nodes:
        await host.daemon.stop()
    world.restore_ledger(world.ledger, snapshot)
    for host in (world.ledger, *world.nodes):
        await world.start(host).started()
    await world.leap(3600)
    before = v.promised()
    refused = await world.dds(v.home, "recover", "--upload", "--yes")
    assert refused.status == 1 and "--allow-degraded" in str(refused.results) and v.promised() == before, refused
    rows = (await v.dds(v.home, "recover", "--upload", "--yes", "--allow-degraded"))["contents"]
    assert [row["content"] for row in rows] == [put["content"]] and not v.alerts()


async def accepted_shares(world):
    v = await unequal(world)
    await v.dds(v.home, "put", photos := v.photos(20, "photos"), "--private", "--yes", "--allow-degraded")
    await v.dds(v.home, "share", photos.name, "--yes", "--allow-degraded")
    assert not v.alerts()


async def moves(world):
    use_small_segments(world.history)
    use_small_disks()
    v = await disks(world, [12 * MB] * 4)
    put = await v.dds(v.home, "put", v.photos(9, "photos"), "--class", "custom", "-k", 3, "-m", 1, "--yes")
    await world.pass_epochs(2)
    words = ("tier move", put["content"], "--to", "custom", "-k", 1, "-m", 2, "--yes")
    refused = await world.dds(v.home, *words)
    assert refused.status == 2 and "kept for repairs" in refused.stderr, refused
    assert (await v.dds(v.home, *words, "--allow-degraded"))["moved"]


async def moves_to_the_archive(world):
    use_small_segments(world.history)
    world.archives = 12
    v = await disks(world, [200 * MB] * 11 + [2 * MB] * 5)
    put = await v.dds(v.home, "put", v.photos(20, "photos"), "--yes")
    await world.pass_epochs(2)
    refused = await world.dds(v.home, "tier move", put["content"], "--to", "archive", "--yes")
    assert refused.status == 2 and "lack the space" in refused.stderr, refused


@pytest.mark.parametrize(
    "story", [scripts, backups, servers, uploads_after_a_rollback, accepted_shares, moves, moves_to_the_archive]
)
def test_less_parity_is_never_silent(story, tmp_path):
    play(story, tmp_path)
