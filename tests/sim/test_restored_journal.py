"""A node whose journal was restored from a backup, with production parameters, on the real programs in virtual time."""

import asyncio
import shutil

from dds.node.repair import taking_back
from dds.primitives.errors import UnavailableError
from dds.storage.fragments import storetime
from tests.sim.test_erasure import is_readable, put
from tests.sim.test_retention import COPIES, LARGE, disks_with, pass_days
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def restored_journal(world):
    storetime.STEP_MS_MAX = 1 << 60  # the nodes run through the leaps
    it = await village(world, 3, with_content=False)
    node, *others = reversed(world.nodes)
    store = node.home.node.store_dir
    backup = shutil.copytree(store, store.with_name("backup"))
    erased = await put(it, 1, *COPIES, "--term", "1y", size=LARGE)
    kept = [await put(it, seed, *COPIES, "--term", "1y", size=size) for seed, size in ((2, LARGE), (3, 1_060_000))]
    await world.pass_epochs(1)
    world.power_off(node)
    date_ms = (await it.dds(it.home, "rm", erased, "--erase", "--yes"))["gone_by_ms"]
    await pass_days(world, 14.4, 0.3)
    for path in (*store.glob("packs/*"), *store.glob("index.db*")):
        path.unlink()
    shutil.copytree(backup, store, dirs_exist_ok=True)
    files = set(store.rglob("*.frag"))
    await world.start(node).started()
    await asyncio.sleep(70)
    await world.pass_epochs(2)
    assert files <= set(store.rglob("*.frag")) and [disks_with(world, seed) for seed in (1, 2, 3)] == [1, 3, 3]
    await pass_days(world, 14.1, 1.1, 0.1)
    assert world.now_ms() < date_ms and [disks_with(world, seed) for seed in (1, 2, 3)] == [0, 3, 3]
    assert set(store.rglob("*.frag")) < files
    for other in others:
        world.power_off(other)
    assert all([await is_readable(world, it, content) for content in kept])


def test_a_node_takes_newer_shares_back_unasked_and_keeps_an_erasures_date(tmp_path):
    play(restored_journal, tmp_path)


async def nobody_tells_the_encoding(world):
    async def unanswered(*args, **options):
        raise UnavailableError("no holder answers")

    def expire(store):
        expiries.append(store)

    expiries = []
    it = await village(world, 3, with_content=False)
    store = (node := world.nodes[-1]).home.node.store_dir
    backup = shutil.copytree(store, store.with_name("backup"))
    await put(it, 1, *COPIES, "--term", "1y", size=LARGE)
    await world.pass_epochs(1)
    world.power_off(node)
    for path in (*store.glob("packs/*"), *store.glob("index.db*")):
        path.unlink()
    shutil.copytree(backup, store, dirs_exist_ok=True)
    taking_back.look_at = unanswered
    taking_back.unlisted.expire_step = expire
    taking_back.unlisted.has_unlisted = lambda each: each.home.path == store
    await world.start(node).started()
    await asyncio.sleep(70)
    await pass_days(world, 1.1, 1.1)
    assert not expiries


def test_unlisted_files_stay_while_a_paid_share_may_be_among_them(tmp_path):
    play(nobody_tells_the_encoding, tmp_path)
