"""The notice period of a release, with production parameters, on the real programs in virtual time."""

import shutil
from random import Random

import pytest

from dds.ledger import machine
from dds.ledger.rules import witnesses
from dds.primitives.cid import parse_cid
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from harness.sim.tester.erasure import Erased, Erasures
from harness.sim.tester.world import DAY_S
from tests.sim.test_erasure import is_readable, put
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

DAY_MS = 1000 * DAY_S


async def chosen_period(world):
    it = await village(world, 4, with_content=False, renews=False)
    assert (await it.dds(it.home, "wallet notice"))["notice_ms"] == 14 * DAY_MS
    for period in "2y", "soon", "0":
        assert not (await world.dds(it.home, "wallet notice", period, "--yes")).ok
    await it.dds(it.home, "wallet notice", "30d", "--yes")
    told = await it.dds(it.home, "wallet notice", "1d", "--yes")
    assert (told["notice_ms"], told["next_notice_ms"]) == (30 * DAY_MS, DAY_MS)
    content = await put(it, 1, "--term", "90d", size=3_000_000)
    removed = await it.dds(it.home, "rm", content, "--yes")
    await world.leap(29 * DAY_S)
    plan = await it.dds(it.home, "restore", content, "--dry-run")
    assert [row["content"] for row in plan["restored"]] == [content] and not plan["problems"]
    before = (await it.dds(it.home, "wallet show"))["balance"]
    await world.leap(2 * DAY_S)
    refund = (await it.dds(it.home, "wallet show"))["balance"] - before
    assert abs(refund - removed["refund"]) < refund // 50, (refund, removed)
    assert (await it.dds(it.home, "wallet notice"))["notice_ms"] == DAY_MS


def test_the_stated_refund_arrives_after_the_chosen_period(tmp_path):
    play(chosen_period, tmp_path)


async def erased_in_time(world, is_new_home):
    it = await village(world, 4, with_content=False, renews=False)
    await it.dds(it.home, "wallet notice", "200d", "--yes")
    expired = await put(it, 0, "--term", "1d")
    await world.leap(3 * DAY_S)
    ending = await put(it, 1, "--term", "1d")
    prepaid = await put(it, 2, "--term", "1y")
    posts = [await put(it, seed, "--append-log") for seed in (3, 4, 5)]
    await it.dds(it.home, "compact", "--yes")
    await it.dds(it.home, "rm", posts[1], "--yes")
    pack = (await it.dds(it.home, "compact", "--purge", "--yes"))["segments_before"]
    assert pack == 1, "so an earlier segment has the first post too"
    await it.dds(it.home, "catalog sync")
    home = await it.users.restore(it.owner) if is_new_home else it.home  # a new one has not seen the repack
    await it.dds(home, "list")
    with Catalog(home.home.catalog_file) as catalog:  # nodes name the earlier segment too, but only while they answer
        (entry,) = SyncState(catalog.database).entries([parse_cid(posts[0])]).values()
    assert entry.former
    erased = []
    for seed, content in enumerate([expired, ending, prepaid, posts[0]]):
        told = await it.dds(home, "rm", content, "--erase", "--yes")
        date_ms, purge = told["gone_by_ms"], told["purge_by_ms"] and (home, told["purge_by_ms"])
        assert date_ms <= world.now_ms() + 33 * DAY_MS
        erased.append(Erased(it.owner, parse_cid(content), Random(seed).randbytes(2000), date_ms, purge))
    assert [bool(each.purge) for each in erased] == [False, False, False, True]
    await Erasures(it.users, it.faults, None)._purge_at_last(erased)
    for each in erased:
        await Erasures(it.users, it.faults, None)._check_disks(each)


@pytest.mark.parametrize("is_new_home", [False, True])
def test_an_erasure_keeps_its_date_after_an_expiry_a_repack_or_with_a_long_notice(tmp_path, is_new_home):
    play(erased_in_time, tmp_path, is_new_home)


async def erased_without_verdicts(world):
    it = await village(world, 4, with_content=False)
    secret, removed = [await put(it, seed, "--term", "1y", size=300_000) for seed in range(2)]
    await it.dds(it.home, "rm", removed, "--yes")
    date_ms = (await it.dds(it.home, "rm", secret, "--erase", "--yes"))["gone_by_ms"]
    machine.EPOCH_STEPS = (witnesses.close_epoch, *machine.EPOCH_STEPS[1:])  # as in production, a pause has no verdicts
    erased = Erased(it.owner, parse_cid(secret), Random(0).randbytes(300_000), date_ms)
    await Erasures(it.users, it.faults, None)._check_disks(erased)
    await it.dds(it.home, "restore", removed, "--yes")
    assert await is_readable(world, it, removed), "so the rent clock has stood"


def test_an_erasure_keeps_its_date_while_the_rent_clock_stands(tmp_path):
    play(erased_without_verdicts, tmp_path)


async def released_elsewhere(world):
    it = await village(world, 4, with_content=False)
    posts = [await put(it, seed, "--append-log") for seed in range(2)]
    await it.dds(it.home, "compact", "--yes")
    world.connect(other := world.new_host("other"))
    shutil.copy(it.home.home.identity_file, other.home.identity_file)
    await it.dds(other, "rm", await put(it, 2, "--term", "1y", home=other), "--yes")
    told = await it.dds(it.home, "rm", posts[0], "--erase", "--yes")
    assert told["gone_by_ms"] and told["purge_by_ms"], told
    await world.leap(DAY_S)
    assert "without removed data cost" in (await world.dds(it.home, "list")).stderr
    await it.dds(it.home, "catalog check")


def test_what_another_home_has_released_delays_no_erasure(tmp_path):
    play(released_elsewhere, tmp_path)
