"""A revocation destroys nothing, whatever time its owner names: on the real programs in virtual time, without a thief."""

import re
import shlex
from unittest.mock import patch

import pytest

from dds.client.keys import procedure
from dds.client.keys.later_copies import LaterCopies
from dds.client.maintenance.estate import Estate
from dds.client.stores.catalog.sync import CatalogSync
from dds.primitives.errors import InputError, NotEnoughNodes, UnavailableError
from dds.storage.client_state.catalog import Catalog
from harness.sim.tester.leaps import delete_expired_in_leaps
from harness.sim.tester.users import account_of
from harness.sim.tester.world import HOUR_S
from tests.sim.test_carrying_over import begin, copies, say
from tests.sim.test_erasure import is_readable
from tests.sim.test_inherited_manifests import put_folder
from tests.sim.test_own_terms import days
from tests.sim.test_protected_sites import publish, shown
from tests.sim.test_restore import data, now, wait_days
from tests.sim.test_working_keys import back_up, protect
from tests.support.virtual_time import play


async def revoke(it, me, since, backup, *words):
    """On a new machine."""
    it.home = me.home = it.world.new_host(f"laptop-{len(it.world.network.machines)}")
    done = await it.dds(it.home, "key revoke laptop --since", since, *backup, *words, "--yes")
    assert done["cost"] <= done["quote"]
    return done


def said(done):
    found = {}
    for each in done["differences"]:
        found[each["name"]] = f"{found.get(each['name'], '')}{each['aspect']}: {each['text']}\n"
    return found


async def the_time_is_weeks_too_early(world):
    it, me = await begin(world)
    delete_expired_in_leaps(world)
    await me.put("album", data(1), "--private", "--term", "5y")
    backup = await protect(it)
    await me.put("diary", data(2), "--private", "--term", "5y")
    await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
    blog = await publish(it, "0", "--keep", 2, "--term", "5y")
    since = await now(world)
    for number in range(1, 5):
        await wait_days(world, 2)
        await me.put(f"note{number}", data(10 + number), "--private", "--term", "5y")
        await publish(it, str(number))
    await wait_days(world, 20)
    await wait_days(world, 20)
    done = await revoke(it, me, since, backup)
    files = {"album": data(1), "diary": data(2), **{f"note{number}": data(10 + number) for number in range(1, 5)}}
    assert {name: await me.get(name) for name in await me.names()} == files
    assert "nodes no longer have version 1" in said(done)["the site blog"]
    assert await shown(it, blog) == "3"
    await it.dds(it.home, *shlex.split(re.search(r"dds (site rollback.*)", said(done)["the site blog"])[1]), "--yes")
    await wait_days(world, 20)
    assert await shown(it, blog) == "4"
    await it.dds(it.home, "catalog check")


def test_an_early_time_keeps_sites_online_and_private_objects_readable(tmp_path):
    play(the_time_is_weeks_too_early, tmp_path)


async def a_build_key_is_revoked_weeks_too_early(world):
    it, _ = await begin(world, 3)
    delete_expired_in_leaps(world)
    blog = await publish(it, "0", "--keep", 1, "--term", "1y")
    backup = await protect(it)
    server = world.new_host("server")
    await it.dds(it.home, "site key blog --budget 1 --out", server.home.root, *backup)
    await publish(it, "1", home=server)
    since = await now(world)
    await publish(it, "2", home=server)
    await wait_days(world, 20)
    await wait_days(world, 20)
    done = await it.dds(it.home, "key revoke blog --since", since, *backup, "--yes")
    assert "nodes no longer have version 2" in said(done)["the site blog"]
    assert await shown(it, blog) == "2"


def test_an_early_time_points_no_site_at_a_build_keys_deleted_version(tmp_path):
    play(a_build_key_is_revoked_weeks_too_early, tmp_path)


async def the_owner_has_worked_since(world, choice):
    it, me = await begin(world)
    backup = await protect(it)
    await it.dds(it.home, "renew --auto off")
    names = "untouched", "restored", "removed", "erased", "renewed", "marked", "copied"
    stored = {name: await me.put(name, data(name), "--term", "1y") for name in names}
    site = await publish(it, "one", "--term", "1y")
    await me.rm("restored")
    await wait_days(world, 2)
    await it.dds(it.home, "catalog sync")
    since = await now(world)
    await it.dds(it.home, "restore restored --yes")
    await me.rm("removed")
    await me.rm("erased", "--erase")
    await it.dds(it.home, "renew renewed --term 5y --yes")
    await it.dds(it.home, "renew marked --keep --yes")
    await it.dds(it.home, "renew --auto 7")
    await it.dds(it.home, "wallet notice 60d --yes")
    await me.put("copy", data("copied"))
    await me.put("new", data("new"), "--private", "--term", "3y")
    await me.put("post", data("post", 900), "--append-log")
    await me.rm("blog", "--erase", "--force")
    before = {row["content"]: row["paid_until_ms"] for row in await me.rows() if not row["room"]}
    limit = (await it.dds(it.home, "list"))["renew_limit"]
    undecided = await world.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    assert undecided.status == 2 and "--no-erased" in undecided.stderr
    done = await revoke(it, me, since, backup, *choice)
    is_back = "--no-erased" not in choice
    assert done["erased"] == ["blog.site.head", "erased", "site/blog"]
    expected = {
        "restored": "restored or stored again; it is kept",
        "removed": "was removed on .*; it is back",
        "erased": "visibility: was erased on .*; it is back" if is_back else "stays erased",
        "renewed": "date: is now listed until",
        "marked": "setting: was marked for renewal",
        "copied": "has also been stored as copy",
        "new": "private; it is kept",
        "post": "public; it is kept",
        "automatic renewal": "it is on",
        "the notice period": "changed to 60 d, and is 14 d again",
    } | ({"the site blog": "online again"} if is_back else {})
    assert said(done).keys() == expected.keys()
    assert [name for name, pattern in expected.items() if not re.search(pattern, said(done)[name])] == [], said(done)
    assert (await it.dds(it.home, "list"))["renew_limit"] == limit
    after = {row["content"]: row["paid_until_ms"] for row in await me.rows()}
    assert [content for content, end_ms in before.items() if after[content] < end_ms - 86_400_000] == []
    with Catalog(it.home.home.catalog_file) as catalog:
        assert "marked" in [catalog.content(each).name for each in catalog.care.kept()]
    assert [await is_readable(world, it, each) for each in (stored["erased"]["content"], site["content"])] == [is_back] * 2
    await it.dds(it.home, "catalog check")
    await wait_days(world, 20)
    assert await me.names() == sorted({*names, "copy", "new", "post"} - (set() if is_back else {"erased"}))
    assert [await me.get(name) for name in ("restored", "removed", "new")] == [*map(data, ("restored", "removed", "new"))]
    assert await is_readable(world, it, site["address"]) == is_back
    hint = re.search(r"dds (wallet notice.*)", said(done)["the notice period"])[1]
    assert (await it.dds(it.home, *shlex.split(hint), "--yes"))["notice_ms"] == 60 * 86_400_000


@pytest.mark.parametrize("choice", [("--erased",), ("--no-erased",)])
def test_each_later_change_is_kept_and_named_and_the_owner_decides_on_erasures(tmp_path, choice):
    play(the_owner_has_worked_since, tmp_path, choice)


async def an_object_was_repacked_and_renewed_since(world):
    it, me = await begin(world, renews=False)
    backup = await protect(it)
    first = await put_folder(it, {"a": data(1), "secret": data(2, 900_000)}, "first")
    second = await put_folder(it, {"a": data(1), "b": data(3)}, "second")
    await wait_days(world, 2)
    await it.dds(it.home, "catalog sync")
    since = await now(world)
    await me.rm(first["content"], "--erase")
    await it.dds(it.home, "compact --purge --yes")
    await it.dds(it.home, "renew", second["content"], "--term", "9y", "--yes")
    await revoke(it, me, since, backup, "--no-erased")
    assert await days(it, second) > 3600
    await it.dds(it.home, "catalog check")
    await wait_days(world, 20)
    assert await is_readable(world, it, second["content"]) and not await is_readable(world, it, first["content"])
    assert (await it.dds(it.home, "list"))["paid_bytes"] < 900_000


def test_a_later_copy_passes_its_date_on_and_erased_bytes_do_not_stay(tmp_path):
    play(an_object_was_repacked_and_renewed_since, tmp_path)


async def the_plan_is_declined_and_the_command_repeated(world):
    it, me = await begin(world, 3)
    backup = await protect(it)
    await me.put("photo", data(1), "--term", "1y")
    since = await now(world)
    stolen = it.home
    revoking = procedure.revoke

    def declining(home, root, name, since_ms, options):
        return revoking(home, root, name, since_ms, procedure.Options(confirm=lambda plan: False))

    it.home = me.home = world.new_host("new-laptop")
    with patch.object(procedure, "revoke", declining):
        assert "repeat this command" in await say(it, "key revoke laptop --since", since, *backup, "--yes", status=2)
    assert "revoked" in (await world.dds(stolen, "put", it.users.write({"": data(2)}, "late"), "--yes")).stderr
    with patch.object(procedure, "_install", side_effect=InputError("killed")):
        await say(it, "key revoke laptop --since", since, *backup, "--yes", status=2)
    status = await it.dds(it.home, "key status", *backup)
    for _ in range(2):
        again = await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
        assert again["is_repeated"] and again["is_installed"] and (again["cost"], again["objects"]) == (0, 1)
    keys = (await it.dds(it.home, "key status"))["keys"]
    assert [(each["account"], each["balance"]) for each in keys] == [
        (each["account"], each["balance"]) for each in status["keys"]
    ]
    await wait_days(world, 1)
    hint = re.search(r"dds (key revoke.*) --backup FILE", again["notes"][0])[1]
    assert not (await it.dds(it.home, *shlex.split(hint), *backup, "--yes"))["is_repeated"]
    await me.put("later", data(3), "--term", "1y")
    await wait_days(world, 1)
    assert not (await revoke(it, me, since, backup))["is_repeated"]  # the new laptop is lost too
    unused = [await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes") for _ in range(2)]
    assert [each["is_repeated"] for each in unused] == [False, True] and unused[0]["account"] == unused[1]["account"]
    assert await me.get("photo") == data(1)


def test_a_declined_plan_leaves_the_key_frozen_and_a_finished_revocation_is_not_repeated(tmp_path):
    play(the_plan_is_declined_and_the_command_repeated, tmp_path)


async def newer_objects_are_out_of_reach(world):
    it, me = await begin(world, 3, renews=False)
    backup = await protect(it)
    since = await now(world)
    await world.pass_epochs(1)
    photo = await me.put("photo", data(1), "--term", "1y")
    with Catalog(it.home.home.catalog_file) as catalog:
        (segments,) = catalog.terms.needs([catalog.newest_named("photo").cid]).values()
    load = Estate._load

    async def offline(estate, at):
        if at in segments:
            estate.unread[at] = NotEnoughNodes("its holders are offline")
        else:
            await load(estate, at)

    it.home = me.home = world.new_host("new-laptop")
    with patch.object(Estate, "_load", offline):
        assert "photo: its holders" in (await world.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")).error
        await it.dds(it.home, "key revoke laptop --since", since, *backup, "--give-up-unreachable", "--yes")
    await wait_days(world, 20)
    assert await me.get("photo") == data(1) and await days(it, photo) > 340


def test_an_outage_does_not_make_a_newer_object_pass_for_gone(tmp_path):
    play(newer_objects_are_out_of_reach, tmp_path)


async def an_old_copy_of_the_home_follows(world, words):
    it, me = await begin(world, 3)
    backup = await back_up(it)
    if "revoke" in words:
        await it.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")
    await me.put("kept", data(1), "--term", "1y")
    with patch.object(CatalogSync, "sync", side_effect=UnavailableError("offline")):
        secret = await me.put("secret", data(2), "--term", "1y")
        await me.put("alias", data(1))
    image = world.snapshot(it.home)
    await me.rm("alias")
    await me.rm("secret", "--erase")
    if "revoke" not in words:
        await it.dds(it.home, "key protect", *backup, "--yes")
    await wait_days(world, 2)
    world.restore(it.home, image)
    done = await it.dds(it.home, words, *backup, "--yes")
    assert await me.names() == ["kept"], done
    assert not await is_readable(world, it, secret["content"])


@pytest.mark.parametrize("words", ["key protect", "key revoke laptop --unused", "key revoke laptop --since yesterday"])
def test_a_home_from_an_old_disk_image_undoes_no_erasure(tmp_path, words):
    play(an_old_copy_of_the_home_follows, tmp_path, words)


async def an_object_has_the_block_of_a_removed_one(world):
    it, me = await begin(world, 3, renews=False)
    backup = await protect(it)
    since = await now(world)
    await me.rm((await put_folder(it, {"a": data(1), "b": data(2)}, "first"))["content"])
    second = await put_folder(it, {"a": data(1), "c": data(3)}, "second")
    await it.dds(it.home, "renew", second["content"], "--term", "9y", "--yes")
    before = await days(it, second)
    await revoke(it, me, since, backup)
    assert await days(it, second) >= before - 1
    await wait_days(world, 20)
    await it.dds(it.home, "catalog check")


async def an_object_is_paid_under_a_further_contract(world):
    it, me = await begin(world, 3, renews=False)
    backup = await protect(it)
    await put_folder(it, {"a": data(1)}, "first")
    since = await now(world)
    await world.leap(2 * 3600)
    second = await put_folder(it, {"a": data(1), "b": data(2)}, "second", "--term", "5y", *copies(3))
    assert second["reused_bytes"]
    await revoke(it, me, since, backup)
    assert await days(it, second) > 1800


@pytest.mark.parametrize("story", [an_object_has_the_block_of_a_removed_one, an_object_is_paid_under_a_further_contract])
def test_a_date_from_after_the_chosen_time_is_kept(story, tmp_path):
    play(story, tmp_path)


async def a_tiny_object_has_a_block_of_a_large_segment(world, is_poor):
    it, me = await begin(world, 3, renews=False)
    backup = await back_up(it)
    if is_poor:
        await it.dds(it.home, "wallet send", account_of(world.founder), "199.998", "--yes")
    await it.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")
    since = await now(world)
    await it.dds(it.home, "put", it.users.write({"a": data(1, 900_000), "b": data(2, 300)}, "large"), "--term", "10d", "--yes")
    folder = it.users.write({"b": data(2, 300), "c": data(3, 300)}, "tiny")
    tiny = await it.dds(it.home, "put", folder, "--term", "3y", "--dedup", "off", "--yes")
    done = await revoke(it, me, since, backup)
    assert ("the kept one is not" in said(done)[folder.name], await days(it, tiny) < 1000) == (is_poor, is_poor)


@pytest.mark.parametrize("is_poor", [False, True])
def test_an_earlier_copy_is_extended_unless_the_heir_would_miss_the_money(tmp_path, is_poor):
    play(a_tiny_object_has_a_block_of_a_large_segment, tmp_path, is_poor)


async def a_revocation_is_interrupted_after_the_sites(world):
    it, me = await begin(world, 3)
    backup = await protect(it)
    blog = await publish(it, "old", "--keep", 3)
    await publish(it, "good", "--keep", 3, name="notes")
    await publish(it, "bad", name="notes")
    await it.dds(it.home, "site rollback notes --yes")
    since = await now(world)
    await publish(it, "new")
    with patch.object(LaterCopies, "run", side_effect=InputError("it ends here")):
        assert not (await world.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")).ok
    told = said(await revoke(it, me, since, backup))
    assert await shown(it, blog) == "old" and "the site notes" not in told
    await it.dds(it.home, *shlex.split(re.search(r"dds (site rollback.*)", told["the site blog"])[1]), "--yes")
    assert await shown(it, blog) == "new"


def test_a_repeated_revocation_says_that_a_site_shows_an_earlier_version(tmp_path):
    play(a_revocation_is_interrupted_after_the_sites, tmp_path)


async def the_owner_removes_before_the_theft(world):
    it, me = await begin(world, 3)
    backup = await protect(it)
    letter = await me.put("letter", data(1))
    await me.put("photo", data(2))
    await wait_days(world, 2)
    await me.put("diary", data(3))  # it writes the day's restore point
    await me.rm("letter")
    await world.leap(2 * HOUR_S)
    since = await now(world)
    await me.rm("photo")
    await revoke(it, me, since, backup)
    assert sorted(await me.names()) == ["diary", "photo"]
    assert not await is_readable(world, it, letter["content"])
    await it.dds(it.home, "restore letter --yes")
    assert await me.get("letter") == data(1)


def test_what_was_removed_before_the_given_time_stays_offline(tmp_path):
    play(the_owner_removes_before_the_theft, tmp_path)


async def the_owner_removes_a_version_before_the_theft(world, is_site):
    it, me = await begin(world, 3)
    backup = await protect(it)
    folder = it.users.write({"letter": data(1)}, "desk")
    old = await (publish(it, "withdrawn") if is_site else it.dds(it.home, "backup", folder, "--yes"))
    (folder / "letter").write_bytes(data(2))
    new = await (publish(it, "live") if is_site else it.dds(it.home, "backup", folder, "--yes"))
    await wait_days(world, 2)
    await me.put("diary", data(3))  # it writes the day's restore point
    await (publish(it, "live", "--keep", 1) if is_site else it.dds(it.home, "rm", old["content"], "--yes"))
    assert not await is_readable(world, it, old.get("link") or old["content"])
    await world.leap(2 * HOUR_S)
    await revoke(it, me, await now(world), backup)
    assert [await is_readable(world, it, each.get("link") or each["content"]) for each in (old, new)] == [False, True]


@pytest.mark.parametrize("is_site", [True, False])
def test_a_version_that_was_removed_before_the_given_time_stays_offline(tmp_path, is_site):
    play(the_owner_removes_a_version_before_the_theft, tmp_path, is_site)
