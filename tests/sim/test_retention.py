"""How long nodes keep what nobody pays for, with production parameters, on the real programs in virtual time."""

import asyncio
from random import Random

from dds.client.session import open_client
from dds.primitives.cid import parse_cid
from dds.protocol import verdict
from dds.storage.fragments.fragment_store import FragmentStore
from harness.sim.tester.world import DAY_S, HOUR_S
from tests.sim.test_erasure import is_readable, put
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

COPIES = "--class", "custom", "-k", 1, "-m", 2
LARGE = 600_000


def disks_with(world, seed):
    sample = Random(seed).randbytes(1024)[-32:]
    files = ([path for path in host.home.node.store_dir.rglob("*") if path.is_file()] for host in world.nodes)
    return sum(any(sample in path.read_bytes() for path in each) for each in files)


async def pass_days(world, *steps):
    for days in steps:
        await world.leap(days * DAY_S)


async def stop_paying(it):
    for contract in (await it.dds(it.home, "contract list"))["contracts"]:
        await it.dds(it.home, "contract set", contract["contract"], "--no-renew")
        await it.world.dds(it.home, "contract withdraw", contract["contract"], "all")


async def sixty_days(world):
    it = await village(world, 3, with_content=False)
    wanted, _, erased = [await put(it, seed, *COPIES, "--term", "1d") for seed in (1, 2, 3)]
    site = await it.dds(it.home, "publish", it.users.write({"a": b"a"}, "site"), "--name", "blog", "--term", "1d", "--yes")
    await stop_paying(it)
    await pass_days(world, 1.2, 0.8)
    date_ms = (await it.dds(it.home, "rm", erased, "--erase", "--yes"))["gone_by_ms"]
    await pass_days(world, 14.5, 0.5, 7, 7, 1)
    assert world.now_ms() < date_ms and (left := [disks_with(world, seed) for seed in (1, 2, 3)]) == [3, 3, 0], left
    await pass_days(world, 14, 14)
    home = await it.users.restore(it.owner)
    await it.dds(home, "renew", wanted, "--term", "1y", "--yes")
    await it.dds(home, "site renew", "blog", "--term", "1y", "--yes")
    rows = (await it.dds(it.home, "list"))["contents"]
    assert any(0 < (row["held_until_ms"] or 0) - world.now_ms() < 2000 * DAY_S for row in rows), rows
    await pass_days(world, 2.5, 7.1, 7.1, 7.1, 1)
    assert await is_readable(world, it, wanted) and await is_readable(world, it, site["address"])
    assert not disks_with(world, 2)


async def one_has_ended(world):
    it = await village(world, 3, with_content=False)
    ended = await put(it, 1, *COPIES, "--term", "1d")
    running = await put(it, 2, *COPIES, "--term", "30d")
    await stop_paying(it)
    await pass_days(world, 1.2, 0.8)
    quotes = []

    async def renew():
        async with open_client(it.home.home) as client:
            return await client.renew([*map(parse_cid, (ended, running))], "1y", confirm=lambda offer: not quotes.append(offer))

    paid = await world.embed(it.home, "renewal").call(renew())
    (quote,) = quotes
    assert len(quote.contents) == 2 and all(each.after_ms > world.now_ms() + 364_000 * DAY_S for each in paid.contents)
    assert 0 < paid.rent + paid.fee + paid.reserve <= quote.total


def test_a_revival_and_a_renewal_have_one_quote(tmp_path):
    play(one_has_ended, tmp_path)


def test_expired_content_can_be_revived_on_day_59_unless_it_was_erased(tmp_path):
    play(sixty_days, tmp_path)


async def one_delay(world):
    it = await village(world, 3, with_content=False)
    removed = await put(it, 1, *COPIES, "--term", "1y", size=LARGE)
    erased = await put(it, 2, *COPIES, "--term", "1y")
    await world.pass_epochs(1)
    world.power_off(world.nodes[2])
    await it.dds(it.home, "rm", removed, "--yes")
    date_ms = (await it.dds(it.home, "rm", erased, "--erase", "--yes"))["gone_by_ms"]
    await pass_days(world, 13.9)
    assert disks_with(world, 1) == 3
    await pass_days(world, 0.5, 0.3, 0.1)
    assert disks_with(world, 1) == 1
    await pass_days(world, 14, 2)
    await world.start(world.nodes[2]).started()
    await pass_days(world, 0.3, 0.3, 0.3, 0.1)
    assert world.now_ms() < date_ms and not disks_with(world, 1) and not disks_with(world, 2)


def test_released_shares_go_when_their_notice_ends_even_from_a_node_that_was_off(tmp_path):
    play(one_delay, tmp_path)


async def full_of_expired(world):
    it = await village(world, 3, with_content=False)
    for seed in range(4):
        await put(it, seed, *COPIES, "--term", "1d", size=LARGE)
    await stop_paying(it)
    await pass_days(world, 2, 0.5)
    verdict.FULL_BYTES = LARGE
    FragmentStore.device_free_bytes = lambda store: 2_550_000 - sum(size for _, size in store.files.listing())
    await world.leap(6 * HOUR_S)
    await asyncio.sleep(70)
    assert [disks_with(world, seed) for seed in range(4)] == [3] * 4
    await put(it, 4, *COPIES, size=LARGE)
    assert sorted(disks_with(world, seed) for seed in range(5)) == [0, 3, 3, 3, 3]


def test_nodes_that_are_full_of_expired_shares_take_an_upload_and_give_up_the_same_object(tmp_path):
    play(full_of_expired, tmp_path)
