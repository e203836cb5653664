"""Release 0.4 paid for a share like any object, so automatic renewal would keep it for ever."""

from unittest.mock import patch

from harness.sim.tester.world import DAY_S
from tests.sim.test_share_terms import SHARE, opens, require_a_week, share_for_a_week, shared
from tests.support.virtual_time import play


def as_release_0_4():
    return patch("dds.client.write.storing.origin_of", lambda name: "")


def without_ending_shares():
    return patch("dds.client.overdue_work.due_shares", return_value=[])


async def an_earlier_share(world):
    it, me = await shared(world)
    with as_release_0_4(), without_ending_shares():
        old = await share_for_a_week(it)
        assert {row["name"]: row["renews"] for row in await me.rows()}[SHARE]
    await it.dds(it.home, "list")
    await require_a_week(it, me)
    await it.dds(it.home, "catalog check --repair --yes")  # it must not take the first contract's leaving for a mistake
    await world.leap(6 * DAY_S)
    await world.pass_epochs(1)
    assert await opens(it, old["link"], "friend")
    await world.leap(1.3 * DAY_S)
    await world.pass_epochs(1)
    await it.dds(it.home, "list")
    assert await me.names() == ["photos"] and not await opens(it, old["link"], "finder")
    await it.dds(it.home, "restore", old["content"], "--yes")
    assert await opens(it, old["link"], "friend")
    assert not {row["name"]: row["renews"] for row in await me.rows()}[SHARE]


def test_a_share_of_release_0_4_ends_with_the_term_that_is_paid(tmp_path):
    play(an_earlier_share, tmp_path)


async def it_is_also_an_object(world):
    it, me = await shared(world)
    with as_release_0_4(), without_ending_shares():
        old = await share_for_a_week(it)
        await it.dds(it.home, "export", old["content"], "-o", car := world.root / "kept.car")
        await it.dds(it.home, "import", car, "--term", "7d", "--yes")
    await it.dds(it.home, "list")
    assert all(row["renews"] for row in await me.rows())


def test_what_another_name_needs_of_such_a_share_is_still_renewed(tmp_path):
    play(it_is_also_an_object, tmp_path)
