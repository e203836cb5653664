"""A share that automatic renewal keeps, as it does those of release 0.4, outlasts a short lack of money."""

from unittest.mock import patch

from harness.sim.tester.world import DAY_S
from tests.sim.test_share_terms import SHARE, opens, share_for_a_week, shared
from tests.support.virtual_time import play


async def the_money_runs_out(world):
    it, me = await shared(world)
    with patch("dds.client.write.storing.origin_of", lambda name: ""):  # release 0.4 paid for it like any other object
        old = await share_for_a_week(it)
    await it.dds(it.home, "share photos/will.txt --term 7d --yes")
    await it.dds(it.home, "renew --auto 0.000000000001")
    await world.leap(7.3 * DAY_S)
    await world.pass_epochs(1)
    await it.dds(it.home, "list")
    assert {row["name"]: row["in_grace"] for row in await me.rows()} == {"photos": False, SHARE: True}
    await it.dds(it.home, "renew --auto on")
    await world.leap(30 * DAY_S)
    await world.pass_epochs(1)
    assert await me.names() == ["photos", SHARE] and await opens(it, old["link"], "friend")


def test_a_renewed_share_is_not_removed_in_its_grace_period(tmp_path):
    play(the_money_runs_out, tmp_path)
