"""Every removal takes its objects offline at once, can be undone, and spares what somebody else still needs."""

import asyncio
from unittest.mock import patch

import pytest

from dds.api.client import Client
from dds.client.objects.withdrawing import Withdrawal
from dds.client.session import ClientSession
from harness.sim.tester.objects import Objects
from harness.sim.tester.world import DAY_S, HOUR_S
from tests.sim.test_carrying_over import say
from tests.sim.test_erasure import is_readable
from tests.sim.test_names import begin
from tests.sim.test_own_terms import publish
from tests.sim.test_restore import data, wait_days
from tests.support.virtual_time import play

ON_EVERY_NODE = "--class", "custom", "-k", 1, "-m", 3


async def readable(me, *links):
    return [await is_readable(me.world, me, link) for link in links]


async def every_kind(world):
    me = await begin(world)

    async def check(words, *links):
        assert all(await readable(me, *links))
        removal = await me.rm(*words)
        assert not any(await readable(me, *links)) and not removal["still_readable"]
        assert "--erased" not in removal["undo"]
        await me.dds(me.home, "restore", words[0], "--yes")
        assert all(await readable(me, *links))

    photo = (await me.put("photo", data(1)))["content"]
    assert "goes offline at once" in await say(me, "rm", "photo", status=2)
    await me.dds(me.home, "catalog sync")  # which would finish a withdrawal that the declined removal had left queued
    await check(["photo"], photo)
    await check(["photo"], photo)

    posts = [(await me.put(f"post{number}", data(number, 900), "--append-log"))["content"] for number in range(3)]
    await check(["post0"], posts[0])
    await check(["post1"], posts[1])  # packed with the third by now
    assert await readable(me, posts[2]) == [True]

    await me.put("diary", data(4), "--private")
    await check(["share/diary"], (await me.dds(me.home, "share diary --yes"))["link"])

    site = await publish(me, 6)
    await check(["blog", "--force"], site["address"], site["content"])


def test_a_removal_takes_every_kind_offline_and_a_plain_restore_undoes_it(tmp_path):
    play(every_kind, tmp_path)


async def from_python(world):
    me = await begin(world)
    await me.dds(me.home, "wallet notice 60d --yes")
    photo = (await me.put("photo", data(1), "--term", "1y"))["content"]

    async def remove():
        async with Client(me.home.home.root) as client:
            assert not (await client.remove(photo)).still_readable

    await world.embed(me.home, "script").call(remove())
    assert await readable(me, photo) == [False]
    await me.dds(me.home, "catalog sync")
    await world.leap(59 * DAY_S)  # an erasure would have ended the notice after 14 days
    await world.pass_epochs(2)
    await me.dds(laptop := me.other_home("laptop"), "catalog sync")
    await me.dds(laptop, "restore", "photo", "--yes")
    assert await readable(me, photo) == [True]


def test_a_removal_in_python_keeps_its_full_notice_and_another_home_undoes_it(tmp_path):
    play(from_python, tmp_path)


async def after_its_term(world):
    me = await begin(world)
    photo = (await me.put("photo", data(1), "--term", "7d"))["content"]
    await wait_days(world, 20)
    assert await readable(me, photo) == [True]
    await me.rm("photo")
    assert await readable(me, photo) == [False]
    await me.dds(me.home, "restore", "photo", "--yes")
    assert await readable(me, photo) == [True]


def test_an_expired_object_that_nodes_still_have_goes_offline_and_comes_back(tmp_path):
    play(after_its_term, tmp_path)


async def others_need_it(world):
    me = await begin(world)
    names = "renewed", "endowed", "elsewhere", "first"
    contents = [(await me.put(name, data(seed), "--term", "1y"))["content"] for seed, name in enumerate(names)]
    await me.dds(world.founder, "renew", contents[0], "--term", "2y", "--yes")
    await me.dds(world.founder, "endow", contents[1], "0.001", "--yes")
    await me.put("copy", data(2), home=(laptop := me.other_home("laptop")))
    await me.put("second", data(3))
    for content, why in zip(contents, ("another publisher", "endowment", "another home"), strict=False):
        assert why in (await me.rm(content))["still_readable"][content]
    assert "stays stored as second, and readable" in await say(me, "rm", "first", "--yes")
    assert all(await readable(me, *contents))
    assert await me.get("copy", laptop) == data(2)


def test_what_others_need_stays_readable_and_the_removal_says_so(tmp_path):
    play(others_need_it, tmp_path)


async def another_home_has_an_unsent_put(world, is_shared):
    me = await begin(world)
    part = data(1, 1_100_000)
    folder = me.users.write({"a": part, "b": data(2)}, "album")
    album = (await me.dds(me.home, "put", folder, "--yes"))["content"]
    photo = (await me.put("photo", data(3)))["content"]
    await me.dds(me.home, "catalog sync")
    await me.dds(laptop := me.other_home("laptop"), "catalog sync")
    await me.dds(laptop, "catalog off")
    assert (await me.put("part", part, home=laptop))["reused_bytes"]
    await me.put("copy", data(3), home=laptop)
    if not is_shared:
        await me.dds(me.home, "catalog off")
    assert (await me.dds(me.home, "rm", album, photo, "--yes"))["still_readable"].keys() == {album, photo}
    assert "and 1 more: removed, but may still be online" in await say(me, "status", "--verbose")
    await me.dds(me.home, "catalog sync")
    assert await readable(me, album, photo) == [True, True]
    await me.dds(laptop, "catalog sync")
    await me.dds(me.home, "catalog sync")
    assert await readable(me, album, photo) == [False, True]
    assert [await me.get("part", laptop), await me.get("copy", laptop)] == [part, data(3)]
    assert "still be online" not in await say(me, "status", "--verbose")


@pytest.mark.parametrize("is_shared", [True, False])
def test_an_object_goes_offline_once_the_catalog_shows_that_no_other_home_needs_it(tmp_path, is_shared):
    play(another_home_has_an_unsent_put, tmp_path, is_shared)


async def a_late_withdrawal(world):
    me = await begin(world)
    photo = (await me.put("photo", data(1), *ON_EVERY_NODE))["content"]
    world.power_off(world.nodes[3])
    assert "1 holder did not answer" in await say(me, "rm", "photo", "--yes")
    await world.start(world.nodes[3]).started()
    await asyncio.sleep(10)
    await me.dds(me.home, "restore", "photo", "--yes")
    await world.leap(HOUR_S / 4)  # the others pass the withdrawal on
    await asyncio.sleep(10)
    assert await readable(me, photo) == [True]


def test_a_withdrawal_that_reaches_a_holder_after_the_restore_does_not_undo_it(tmp_path):
    play(a_late_withdrawal, tmp_path)


async def nodes_fail_after_the_release(world):
    me = await begin(world)
    photo = (await me.put("photo", data(1)))["content"]
    run = Withdrawal.run

    async def in_an_outage(self):
        for node in world.nodes:
            world.power_off(node)
        await run(self)

    async def open_and_close():
        async with Client(me.home.home.root):
            pass

    with patch.object(Withdrawal, "run", in_an_outage):
        assert "removed, but not offline yet" in (await world.dds(me.home, "rm", "photo", "--yes")).error
    for node in world.nodes:
        world.start(node)
    await world.all_started()
    await asyncio.sleep(60)
    assert await readable(me, photo) == [True]
    await world.leap(HOUR_S / 4)
    await world.embed(me.home, "script").call(open_and_close())
    assert await readable(me, photo) == [False]


def test_a_removal_that_cannot_withdraw_fails_and_is_finished_later(tmp_path):
    play(nodes_fail_after_the_release, tmp_path)


async def killed_after_the_release(world):
    me = await begin(world)
    photo = (await me.put("photo", data(1)))["content"]
    await me.put("other", data(2))
    remove = ClientSession.remove

    async def hanging(self, *contents, **options):
        await remove(self, *contents, **options)
        await asyncio.Event().wait()

    with patch.object(ClientSession, "remove", hanging):
        assert not (await world.dds(me.home, "rm", "photo", "--yes", kill_after_s=60)).ok
    assert await readable(me, photo) == [True]
    assert await me.names() == ["other"] and await readable(me, photo) == [False]


def test_a_removal_that_is_killed_after_its_release_is_finished_by_the_next(tmp_path):
    play(killed_after_the_release, tmp_path)


async def a_put_that_never_left(world):
    me = await begin(world)
    assert await Objects(me.users).start_daemon(me.home)
    for node in world.nodes[1:]:
        world.power_off(node)
    await me.put("draft", data(1), "--ack", "local")
    text = await say(me, "rm", "draft", "--yes")
    assert "removed baf" in text and "offline" not in text


def test_a_put_that_no_node_has_got_is_removed_without_them(tmp_path):
    play(a_put_that_never_left, tmp_path)
