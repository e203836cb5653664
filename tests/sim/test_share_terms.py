"""A share ends with its term, while automatic renewal keeps the original. The real programs, in virtual time."""

import asyncio

from dds.client.ended_shares import remove_ended_shares
from dds.client.objects.shares import due_shares, shares_of
from dds.client.session import open_client
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from harness.sim.tester.objects import Objects
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_shares import archived, stranger
from tests.sim.test_working_keys import now, protect
from tests.support.virtual_time import play

DAY_MS = DAY_S * 1000
SHARE = "share/photos/trip/a.jpg"


async def shared(world):
    it, me = await begin(world)
    await it.dds(it.home, "renew --auto on")
    await archived(it)
    return it, me


async def share_for_a_week(it):
    return await it.dds(it.home, "share photos/trip/a.jpg --term 7d --yes")


async def require_a_week(it, me):
    rows = {row["name"]: row for row in await me.rows()}
    assert rows[SHARE]["stored_until_ms"] == rows[SHARE]["paid_until_ms"] < it.world.now_ms() + 8 * DAY_MS
    assert rows["photos"]["renews"]


async def opens(it, link, reader):
    return (await it.world.dds(stranger(it.world, reader), "get", link, "-o", it.users.write({}, "out"))).ok


async def the_owner_stays_away(world):
    it, me = await shared(world)
    said = await say(it, "share photos/trip/a.jpg --term 7d --yes")
    assert "stored until 20" in said and "renewals" not in said and "may end earlier" not in said
    await require_a_week(it, me)
    (made,) = (await it.dds(it.home, "share --list"))["shares"]
    assert await opens(it, made["link"], "friend")
    await world.leap(6.9 * DAY_S)
    assert await opens(it, made["link"], "latecomer")
    await world.leap(0.2 * DAY_S)
    await world.pass_epochs(6)
    assert not await opens(it, made["link"], "finder")


def test_a_share_expires_under_automatic_renewal_and_says_when(tmp_path):
    play(the_owner_stays_away, tmp_path)


async def listed_in_another_home(world):
    it, me = await shared(world)
    made = await share_for_a_week(it)
    (ends_ms,) = [row["paid_until_ms"] for row in await me.rows() if row["name"] == SHARE]
    assert made["ends_ms"] == ends_ms
    it.home = await it.users.restore(it.owner)
    assert date_text(ends_ms) in await say(it, "share --list")
    world.power_off(world.ledger)
    assert [each["ends_ms"] for each in (await it.dds(it.home, "share --list"))["shares"]] == [ends_ms]


def test_the_list_of_shares_has_their_ends(tmp_path):
    play(listed_in_another_home, tmp_path)


async def others_are_renewed_and_moved(world):
    it, me = await shared(world)
    made = await share_for_a_week(it)
    await it.dds(it.home, "renew --all --term 1y --yes")
    await it.dds(it.home, "renew --all --keep")
    assert "never renewed automatically" in (await world.dds(it.home, "renew --keep", made["content"])).error
    assert not (await it.dds(it.home, "renew --auto on"))["not_renewing"]
    await world.pass_epochs(2)
    await it.dds(it.home, "tier move", made["content"], "--to", "custom", "-k", 1, "-m", 3, "--yes")
    await require_a_week(it, me)
    await it.dds(it.home, "contract set shares --renew")
    await it.dds(it.home, "share photos/will.txt --yes")
    await require_a_week(it, me)


def test_nothing_that_is_meant_for_other_objects_extends_a_share(tmp_path):
    play(others_are_renewed_and_moved, tmp_path)


async def the_key_is_revoked(world):
    it, me = await shared(world)
    backup = await protect(it)
    since = await now(world)
    await share_for_a_week(it)
    await it.dds(it.home, "key revoke laptop --yes --since", since, *backup)
    await require_a_week(it, me)


def test_a_revocation_does_not_turn_the_renewal_of_shares_on(tmp_path):
    play(the_key_is_revoked, tmp_path)


async def the_owner_returns(world):
    it, me = await shared(world)
    ended = await share_for_a_week(it)
    extended = await it.dds(it.home, "share photos/will.txt --term 7d --yes")
    await it.dds(await it.users.restore(it.owner), "renew", extended["content"], "--term", "30d", "--yes")
    await world.leap(7.3 * DAY_S)
    await world.pass_epochs(1)

    async def remove_with_old_records():  # a listing or the daily check would first bring them up to date
        async with open_client(it.home.home) as client:
            assert len(due_shares(client.catalog, world.now_ms())) == 2
            await remove_ended_shares(client)

    await world.embed(it.home, "daemon").call(remove_with_old_records())
    assert await me.names() == ["photos", "share/photos/will.txt"]
    assert [await opens(it, ended["link"], "finder"), await opens(it, extended["link"], "friend")] == [False, True]


def test_an_ended_share_is_removed_unless_another_home_has_extended_it(tmp_path):
    play(the_owner_returns, tmp_path)


async def the_share_ends_between_two_daily_checks(world):
    it, me = await shared(world)
    made = await it.dds(it.home, "share photos/will.txt --term 2h --yes")
    await world.pass_epochs(7)  # the rent clock of a new network starts two epochs late
    assert await opens(it, made["link"], "friend")
    await it.dds(it.home, "list")
    assert await me.names() == ["photos"] and not await opens(it, made["link"], "finder")


def test_the_next_command_removes_an_ended_share(tmp_path):
    play(the_share_ends_between_two_daily_checks, tmp_path)


async def only_the_daemon_runs(world):
    it, me = await shared(world)
    made = await it.dds(it.home, "share photos/will.txt --term 2h --yes")
    assert await Objects(it.users).start_daemon(it.home)
    assert await opens(it, made["link"], "friend")
    await world.pass_epochs(8)
    await asyncio.sleep(30)
    with Catalog(it.home.home.catalog_file) as catalog:  # any command would remove it itself
        assert not shares_of(catalog)
    assert not await opens(it, made["link"], "finder")
    assert await me.names() == ["photos"]


def test_the_daemon_removes_an_ended_share(tmp_path):
    play(only_the_daemon_runs, tmp_path)
