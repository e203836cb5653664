"""Sites keep their addresses through `dds key protect` and `revoke`, on the real programs in virtual time."""

from unittest.mock import patch

import pytest

from dds.client.session import open_client
from dds.client.stores.catalog.sync import CatalogSync
from harness.sim.tester.theft import sites as thief
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_restore import now, wait_days
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play

YEAR_MS = 365 * 86_400_000


def page(it, text):
    return it.users.write({"a": text.encode()}, "site")


async def publish(it, text, *words, name="blog", home=None):
    return await it.dds(home or it.home, "publish", page(it, text), "--name", name, "--yes", *words)


async def shown(it, site):
    it.world.connect(reader := it.world.new_host(f"reader-{len(it.world.network.machines)}"))
    await it.dds(reader, "get", site["address"] + "/a", "-o", out := it.users.write({}, "out"))
    return out.read_text()


async def misuse(it, home, *names):
    async def run():
        async with open_client(home.home) as client:
            await thief.attack(client, names)

    await it.world.embed(home, "script").call(run())


async def years(it):
    """For how long each site's anchors and live version are prepaid."""
    rows = (await it.dds(it.home, "list"))["contents"]
    found = {}
    for name in (each["name"] for each in (await it.dds(it.home, "site list"))["sites"]):
        live = (await it.dds(it.home, "site history", name))["content"]
        ends = [each["paid_until_ms"] for each in rows if each["content"] == live or each["name"] == f"{name}.site.head"]
        assert len(ends) == 3
        found[name] = round((min(ends) - it.world.now_ms()) / YEAR_MS)
    return found


async def daily_work(world):
    it, _ = await begin(world)
    blog = await publish(it, "one", "--term", "5y")
    gone = await publish(it, "gone", "--term", "1y", name="gone")
    await it.dds(it.home, "rm gone --force --yes")
    backup = await protect(it)
    assert await years(it) == {"blog": 5}
    await it.dds(it.home, "restore gone --yes")
    second = await publish(it, "two")
    assert (second["address"], second["version"], second["build_key"]) == (blog["address"], 2, False)
    await it.dds(it.home, "site rollback blog --yes")
    await it.dds(it.home, "site renew blog --term 1y --yes")
    new = await publish(it, "new", "--term", "2y", name="new")
    await it.dds(it.home, "rm", new["address"], "--erase", "--force", "--yes")
    await it.dds(it.home, "restore new --erased --yes")
    await it.dds(it.home, "endow new 0.0002 --yes")
    await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
    more = await publish(it, "more", "--term", "1y", name="more")
    await wait_days(world, 15)
    assert [await shown(it, each) for each in (blog, gone, new, more)] == ["one", "gone", "new", "more"]
    assert await years(it) == {"blog": 6, "gone": 1, "new": 2, "more": 1}
    assert blog["address"] in str(await it.dds(it.home, "site list"))
    await it.dds(it.home, "catalog check")


def test_a_working_home_manages_old_removed_and_new_sites(tmp_path):
    play(daily_work, tmp_path)


async def theft(world):
    it, _ = await begin(world)
    blog = await publish(it, "one", "--term", "5y")
    backup = await protect(it)
    await publish(it, "two")
    await publish(it, "three")
    await it.dds(it.home, "site rollback blog --yes")
    new = await publish(it, "new", "--term", "2y", name="new")
    since = await now(world)
    await misuse(it, it.home)
    erased = await world.dds(it.home, "rm blog new --erase --force --yes")
    assert erased.results[0]["erased"] and "may stay readable" in erased.stderr  # the thief has spoiled the sites' records
    await wait_days(world, 13)
    it.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--erased", "--yes")
    await wait_days(world, 2)
    assert [await shown(it, each) for each in (blog, new)] == ["two", "new"]
    assert await years(it) == {"blog": 5, "new": 2}
    await it.dds(it.home, "site rollback blog --to 3 --yes")
    await publish(it, "newer", name="new")
    assert [await shown(it, each) for each in (blog, new)] == ["three", "newer"]


def test_a_stolen_keys_sites_return_to_their_last_publication(tmp_path):
    play(theft, tmp_path)


async def build_keys(world):
    it, _ = await begin(world)
    first, second = map(world.new_host, ("first", "second"))
    blog = await publish(it, "one", "--term", "5y")
    await it.dds(it.home, "site key blog --budget 1 --out", first.home.root)
    backup = await protect(it)
    await publish(it, "two", home=first)
    assert (await publish(it, "three"))["build_key"] and await shown(it, blog) == "three"
    await publish(it, "four", home=first)
    assert [each["name"] for each in (await it.dds(it.home, "key status"))["keys"]] == ["laptop", "blog"]
    since = await now(world)
    await misuse(it, first, "blog")
    assert "--backup" in await say(it, "site revoke blog --yes", status=2)
    limit = (await it.dds(it.home, "list"))["renew_limit"]
    assert (await it.dds(it.home, "key revoke blog --since", since, *backup, "--yes"))["returned"]
    assert (await it.dds(it.home, "list"))["renew_limit"] == limit
    assert await shown(it, blog) == "four"

    await it.dds(it.home, "site key blog --budget 1 --out", second.home.root, *backup)
    await publish(it, "five", home=second)
    since = await now(world)
    stolen = it.home
    it.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    assert not (await world.dds(second, "publish", page(it, "six"), "--name", "blog")).ok
    await misuse(it, stolen, "blog")
    assert await shown(it, blog) == "five"
    assert await years(it) == {"blog": 5}


def test_a_build_key_outlasts_protect_but_not_a_key_that_could_sign_for_it(tmp_path):
    play(build_keys, tmp_path)


async def the_root_has_published_beside_a_build_key(world):
    it, _ = await begin(world, 3)
    blog = await publish(it, "one", "--keep", 1)
    await it.dds(it.home, "site key blog --budget 1")
    await publish(it, "two")
    backup = await protect(it)
    await it.dds(it.home, "key revoke laptop --since", await now(world), *backup, "--yes")
    assert await shown(it, blog) == "two"


def test_a_revocation_keeps_the_version_that_was_live_when_the_home_was_protected(tmp_path):
    play(the_root_has_published_beside_a_build_key, tmp_path)


async def the_address_has_no_place_for_a_build_key(world):
    found = world.found
    with patch.object(world, "found", lambda nodes, **params: found(nodes, **params, segment_sponsors_max=2)):
        it, _ = await begin(world, 3)
    blog = await publish(it, "one")
    await it.dds(it.home, "site key blog --budget 1 --out", (first := world.new_host("first")).home.root)
    await publish(it, "two", home=first)
    await it.dds(it.home, "site revoke blog --yes")
    await it.dds(it.home, "site key blog --budget 1 --out", (second := world.new_host("second")).home.root)
    words = "publish", page(it, "three"), "--name", "blog", "--term", "1y", "--yes"
    assert "dds site renew blog" in (await world.dds(second, *words)).stderr
    await it.dds(it.home, "site renew blog --term 2y --yes")
    await it.dds(second, *words)
    assert await shown(it, blog) == "three"


def test_a_build_key_publishes_although_revoked_ones_fill_the_address(tmp_path):
    play(the_address_has_no_place_for_a_build_key, tmp_path)


async def an_erased_site_is_published_anew(world, is_protected, days):
    it, _ = await begin(world)
    if is_protected:
        await protect(it)
    first = await publish(it, "regretted")
    await it.dds(it.home, "rm blog --erase --force --yes")
    await wait_days(world, days)
    await publish(it, "better")
    await wait_days(world, 20)
    assert await shown(it, first) == "better"
    assert not (await world.dds(world.founder, "get", first["content"], "-o", world.root / "read")).ok


@pytest.mark.parametrize(("is_protected", "days"), [(False, 0), (True, 2)])
def test_an_erased_sites_name_can_be_published_again(tmp_path, is_protected, days):
    play(an_erased_site_is_published_anew, tmp_path, is_protected, days)


async def two_sites_share_a_version_that_no_catalog_lists(world):
    it, _ = await begin(world, 3)
    sites = [await publish(it, name, name=name) for name in ("blog", "shop")]
    backup = await protect(it)
    since = await now(world)
    with patch.object(CatalogSync, "_push", return_value=0):  # the home is lost before it has synchronized
        for name in "blog", "shop":
            await publish(it, "closed", name=name)
    it.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    await publish(it, "open", "--keep", 1)
    await it.dds(it.home, "site rollback shop --to 2 --yes")
    assert [await shown(it, each) for each in sites] == ["open", "closed"]


def test_a_revocation_lists_a_shared_version_for_each_site(tmp_path):
    play(two_sites_share_a_version_that_no_catalog_lists, tmp_path)
