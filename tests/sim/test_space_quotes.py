"""What a put's quote says about space, on the real programs in virtual time. Megabytes stand for terabytes."""

import asyncio
import io
import shutil
from random import Random
from unittest.mock import patch

import pytest

from dds.client.payment.offers import NoSpace
from dds.client.payment.registry import NodeCounts
from dds.client.payment.space import SpaceCheck
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.ledger.records import NODES, number_key
from harness.sim.tester.small_segments import use_small_segments
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

MB = 10**6
TB = 10**12


async def disks(world, sizes, **named):
    world.capacities = dict(enumerate(sizes))
    v = await village(world, len(sizes), with_content=False, capacity_bytes_min=MB, **named)
    v.photos = lambda count, seed: v.users.write(
        {f"{each}.jpg": Random(f"{seed}{each}").randbytes(MB // 2) for each in range(2 * count)}, "photos"
    )
    v.promised = lambda: [v.ledger._replica.find(NODES, number_key(each)).promised_bytes for each in range(len(sizes))]
    return v


async def geometries(v, put):
    return {(each["k"], each["n"]) for each in (await v.dds(v.home, "stat", put["content"]))["segments"] if each["k"] > 1} or {
        (1, each["n"]) for each in (await v.dds(v.home, "stat", put["content"]))["segments"]
    }


def says(result, words):
    return any(words in each for each in result["notes"])


async def small_disks_beside_large_ones(world, is_owner_away):
    use_small_segments(world.history)
    v = await disks(world, [200 * MB] * 4 + [3 * MB] * 3)
    await v.dds(v.home, "renew", "--auto", 1, "--yes")
    first = await v.dds(v.home, "put", v.photos(1, "first"), "--yes")
    assert await geometries(v, first) == {(2, 6)} and not says(first, "too little space")

    archive = v.photos(16, "archive")
    explained = await v.dds(v.home, "put", archive, "--explain")
    asked = await world.dds(v.home, "put", archive, "--yes")
    assert (explained["k"], explained["m"]) == (1, 2) and "too little space" in explained["warning"]
    assert not asked.ok and "too little space" in asked.stderr
    put = await v.dds(v.home, "put", archive, "--yes", "--allow-degraded")
    assert await geometries(v, put) == {(1, 3)} and says(put, "at its usual 2+4 fragments, so it is stored at 1+2")

    # The small disks have some room left, but less than a stream reserves.
    with patch("sys.stdin", io.TextIOWrapper(io.BytesIO(Random(1).randbytes(MB)))):
        assert says(await v.dds(v.home, "put", "-", "--yes", "--allow-degraded"), "stored at 1+2")

    for host in world.nodes[4:]:
        await v.dds(host, "node set", "--capacity", "200MB")
    await world.pass_epochs(4 if is_owner_away else 2)
    if not is_owner_away:
        await v.dds(v.home, "tier upgrade", "--yes")
    assert await geometries(v, put) == {(2, 6)}
    await v.dds(v.home, "get", put["content"], "-o", out := world.root / "out")
    assert (out / "7.jpg").read_bytes() == (archive / "7.jpg").read_bytes()


@pytest.mark.parametrize("is_owner_away", [False, True])
def test_a_put_takes_a_weaker_geometry_where_only_that_fits_and_widens_when_there_is_room(tmp_path, is_owner_away):
    play(small_disks_beside_large_ones, tmp_path, is_owner_away)


async def a_network_fills_up(world):
    use_small_segments(world.history)
    v = await disks(world, [12 * MB] * 4)
    balance = (await v.dds(v.home, "wallet show"))["balance"]
    huge = v.photos(17, "huge")
    for options, where in ((), "on the network"), (("--class", "custom", "-k", 1, "-m", 3), "in class custom (1+3)"):
        refused = await world.dds(v.home, "put", huge, "--yes", *options)
        assert refused.status == 4 and "would fit " + where in refused.stderr, refused.stderr
    assert "would fit" in (await v.dds(v.home, "put", huge, "--explain"))["no_offer"]
    assert says(await v.dds(v.home, "market quote", "17MB"), "would fit")
    assert not any(v.promised()) and (await v.dds(v.home, "wallet show"))["balance"] == balance

    archive = v.photos(9, "archive")
    assert not says(await v.dds(v.home, "put", archive, "--yes"), "kept for repairs")
    stream = io.TextIOWrapper(io.BytesIO(Random(1).randbytes(3 * MB)))
    with patch("sys.stdin", stream), patch("dds.protocol.quote.STRIPES_PER_SEGMENT_MAX", 2):  # it reserves whole segments
        streamed = await world.dds(v.home, "put", "-", "--yes")
    assert streamed.status == 1 and says(streamed.results[0], "kept for repairs")
    more = v.photos(1, "more")
    asked = await world.dds(v.home, "put", more, "--yes")
    assert not asked.ok and "kept for repairs" in asked.stderr
    assert says(await v.dds(v.home, "put", more, "--yes", "--allow-degraded"), "kept for repairs")

    # Only what is new needs space, even if the folder has another name by now.
    await asyncio.to_thread(shutil.move, archive, moved := world.root / "moved")
    (moved / "caption.txt").write_text("At the lake")
    await v.dds(v.home, "put", moved, "--yes", "--allow-degraded")


def test_a_put_that_cannot_fit_pays_nothing_and_one_that_takes_the_room_for_repair_says_so(tmp_path):
    play(a_network_fills_up, tmp_path)


async def large_disks(world):
    v = await disks(world, [4 * TB] * 10)
    put = await v.dds(v.home, "put", v.photos(2, "first"), "--yes")
    assert await geometries(v, put) == {(3, 9)}
    default = (await v.dds(v.home, "plan"))["default"]
    assert (default["k"], default["nodes"]) == (3, 9)
    await v.dds(v.home, "publish", v.users.write({"index.html": b"Hello"}, "site"), "--name", "blog", "--yes")
    await v.dds(v.home, "renew", put["content"], "--term", "60d", "--yes")
    await v.dds(v.home, "catalog sync")
    await v.dds(world.founder, "get", put["content"], "-o", world.root / "out")


def test_large_disks_get_more_parity(tmp_path):
    play(large_disks, tmp_path)


async def after_a_refused_share(world):
    v = await disks(world, [2 * MB] + [200 * MB] * 4)

    async def check():
        async with open_client(v.home.home) as client:
            counts = NodeCounts(client.network.now_ms)
            await counts.offered(client.ledger(), "ssn")
            counts.note_too_large(3 * MB)
            space = SpaceCheck(client.network, client.ledger(), counts, PutOptions(class_name="custom", k=2, m=3))
            assert await space.check(30_000) == ""
            with pytest.raises(NoSpace):
                await space.check(6 * MB)

    await world.embed(v.home, "check").call(check())


def test_a_disk_that_lacked_room_for_a_large_share_still_counts_for_a_small_put(tmp_path):
    play(after_a_refused_share, tmp_path)
