"""`dds key protect`, `add` and `revoke`, on the real programs in virtual time."""

import asyncio
import shutil
from collections import Counter
from random import Random
from unittest.mock import patch

import pytest

from dds.client.keys import catalogs
from dds.client.replicated.log.logs import Logs
from dds.client.stores.catalog import points
from dds.client.stores.catalog.sync import CatalogSync
from dds.client.stores.posts.posts import Posts
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import parse_cid
from dds.primitives.errors import LogIncomplete, NotEnoughNodes, UnavailableError
from dds.primitives.money import TOKEN
from dds.protocol.references import Role, stated
from dds.storage.client_state.catalog import Catalog
from harness.sim.tester.leaps import delete_expired_in_leaps
from harness.sim.tester.theft import catalog, manifests
from harness.sim.tester.theft.story import with_client
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_own_terms import balance, days
from tests.sim.test_restore import data, now, release, wait_days
from tests.support.virtual_time import play


async def back_up(it):
    """Returns the options that open the backup."""
    folder = it.users.write({"passphrase": b"correct horse battery staple"}, "safe")
    await it.dds(it.home, "key backup", folder / "keys.age", "--passphrase-file", folder / "passphrase")
    return "--backup", folder / "keys.age", "--passphrase-file", folder / "passphrase"


async def protect(it):
    backup = await back_up(it)
    await it.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")
    return backup


def files_with(seed, directory):
    found = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    return [path for path, raw in found.items() if seed in raw or seed.hex().encode() in raw]


async def a_home_is_protected_and_its_key_replaced(world):
    it, me = await begin(world, renews=False)
    files = {"photo": data(1), "diary": data(2), "note": data(3, 900)}
    photo = await me.put("photo", files["photo"], "--term", "10y")
    diary = await me.put("diary", files["diary"], "--private", "--term", "1y")
    await me.put("note", files["note"], "--append-log", "--private")
    root = it.home.home.identity()
    backup = await protect(it)
    assert not files_with(root.seed, it.home.home.root)
    again = await me.put("diary", files["diary"], "--private")
    assert (again["link"], again["sent_bytes"]) == (diary["link"], 0)
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
    keys = (await it.dds(it.home, "key status"))["keys"]
    assert [(each["is_revoked"], each["is_here"], each["balance"] > 0) for each in keys] == [(1, 0, 0), (0, 1, 1)]
    await wait_days(world, 20)
    assert {name: await me.get(name) for name in await me.names()} == files
    assert (await it.dds(it.home, "key link diary"))["link"] == diary["link"]
    assert await days(it, photo) > 3600
    await it.dds(it.home, "catalog check")


def test_objects_links_and_dates_outlast_two_keys(tmp_path):
    play(a_home_is_protected_and_its_key_replaced, tmp_path)


async def killed_after_each_transaction(world, home, *words):
    """Each run gets one transaction further than the one before. Returns the number of kills."""
    submit_many = LedgerClient.submit_many
    seen = set()

    async def dying(ledger, key, bodies, **named):
        outcomes = await submit_many(ledger, key, bodies, **named)
        if world.scheduler.current is program.process and bodies:
            sent[kind := (key.public, type(bodies[0]))] += 1
            if (kind, sent[kind]) not in seen:
                seen.add((kind, sent[kind]))
                world.kernel.call_soon(program.process.end)
                await asyncio.Event().wait()
        return outcomes

    with patch.object(LedgerClient, "submit_many", dying):
        while True:
            sent = Counter()
            program = world.launch(home, *words)
            if (answer := await world.finish(program, None)).status is not None:
                assert answer.ok, answer
                return len(seen)


async def a_migration_is_killed_again_and_again(world):
    it, me = await begin(world, 3, renews=False)
    files = {"diary": data(2), "note": data(3, 900)}
    diary = await me.put("diary", files["diary"], "--private", "--term", "10y")
    await me.put("note", files["note"], "--append-log")
    root = it.home.home.identity()
    money = await balance(it)
    assert await killed_after_each_transaction(world, it.home, "key protect", *await back_up(it), "--yes") > 10
    assert not files_with(root.seed, it.home.home.root)
    status = await it.dds(it.home, "key status")
    (key,) = status["keys"]
    assert money * 0.899 < key["balance"] <= money * 0.9 and status["root_balance"] > money * 0.099
    await wait_days(world, 20)
    me.home = it.home = await it.users.restore(it.owner)
    assert not files_with(root.seed, it.home.home.root)
    assert {name: await me.get(name) for name in await me.names()} == files
    assert await days(it, diary) > 3600


def test_protecting_survives_a_kill_after_each_transaction(tmp_path):
    play(a_migration_is_killed_again_and_again, tmp_path)


async def two_homes_have_the_root(world):
    it, me = await begin(world)
    await me.put("shared", data(1), "--term", "1y")
    await me.put("unwanted", data(2), "--term", "1y")
    desktop = await it.users.restore(it.owner)
    await it.dds(desktop, "catalog off")
    await me.put("only here", data(3), "--private", "--term", "1y", home=desktop)
    backup = await protect(it)
    await me.rm("unwanted")
    refused = await world.dds(desktop, "put", it.users.write({"": data(4)}, "late"), "--yes")
    assert not refused.ok and "dds key protect" in refused.stderr
    await wait_days(world, 20)
    assert (await it.dds(desktop, "key protect", *backup, "--yes"))["name"] == "laptop"
    assert await me.names() == await me.names(desktop) == ["only here", "shared"]
    assert await me.get("only here") == data(3)
    former = it.users.write({"": (await it.dds(it.home, "key add laptop", *backup))["key"].encode()}, "key")
    await me.rm("shared", home=desktop)
    with patch.object(CatalogSync, "sync", side_effect=UnavailableError("offline")):
        await me.put("unsent", data(5), "--private", home=desktop)
    assert (await it.dds(it.home, "key revoke laptop --unused --budget 7", *backup, "--yes"))["balance"] == 7 * TOKEN
    refused = await world.dds(desktop, "put", it.users.write({"": data(4)}, "late"), "--yes")
    assert not refused.ok and "revoked" in refused.stderr
    line = (await it.dds(it.home, "key add Laptop", *backup))["key"]
    await it.dds(desktop, "key use", it.users.write({"": f"{line}\r\n".encode("utf-16")}, "key"))
    assert {name: await me.get(name, desktop) for name in await me.names(desktop)} == {"only here": data(3), "unsent": data(5)}
    assert "later generation" in (await world.dds(desktop, "key use", former)).error


def test_a_further_home_follows_with_what_only_it_has_listed(tmp_path):
    play(two_homes_have_the_root, tmp_path)


async def a_path_keeps_its_key(world):
    it, me = await begin(world)
    first = await me.put("diary", data(1), "--keep-key")
    backup = await protect(it)
    second = await me.put("diary", data(2), "--private")
    await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
    third = await me.put("diary", data(3), "--private")
    keys = [each["link"].partition("#")[2] for each in (first, second, third)]
    assert keys[0] == keys[1] != keys[2]
    assert "revoked" in await say(it, "put", me.folder / "diary", "--key-of", second["content"], "--yes", status=2)


def test_a_kept_key_outlasts_protecting_but_no_revocation(tmp_path):
    play(a_path_keeps_its_key, tmp_path)


async def a_laptop_is_stolen(world, is_wiped):
    it, me = await begin(world)
    backup = await protect(it)
    await me.put("first", data(1, 900), "--append-log")
    await me.put("erased", data(2))
    await wait_days(world, 2)
    await me.put("second", data(3, 900), "--append-log")
    await me.rm("erased", "--erase")
    late = await me.put("late", data(4), "--private", "--term", "5y")
    await world.pass_epochs(1)
    since = await now(world)
    if is_wiped:
        with patch.object(points, "PLENTY", 0):  # a restore point would keep the name
            await release(it, late["content"])
        await world.embed(it.home, "thief").call(with_client(it.home, catalog.attack))
    await wait_days(world, 13)
    it.home = me.home = world.new_host("new-laptop")
    done = await it.dds(it.home, "key revoke laptop --since", since, *backup, "--erased", "--yes")
    await wait_days(world, 10)
    assert await me.names() == (["first", "second"] if is_wiped else ["first", "late", "second"]), done
    assert is_wiped or [(each["name"], each["content"]) for each in done["differences"]] == [("late", late["content"])]
    assert (await me.get("first"), await me.get(late["link"])) == (data(1, 900), data(4))
    assert (await it.dds(it.home, "key link", late["content"]))["link"] == late["link"]
    assert (await it.dds(it.home, "stat", late["content"]))["paid_until_ms"] >= late["payment"]["until_ms"]


@pytest.mark.parametrize("is_wiped", [False, True])
def test_the_last_day_before_a_theft_is_kept_and_an_erasure_is_not_undone(tmp_path, is_wiped):
    play(a_laptop_is_stolen, tmp_path, is_wiped)


async def commands_are_given_wrongly(world):
    it, _ = await begin(world, 3)
    root = it.home.home.identity()
    _, file, *passphrase = backup = await back_up(it)
    stranger = await it.users.add("stranger", other := _connected(world, "stranger"))
    foreign = it.users.backup_options(stranger)
    for words, why in {
        (): "--backup FILE",
        foreign: "does not hold this home's identity",
        ("--backup", shutil.copy(file, it.home.home.root), *passphrase): "inside the home",
        (*backup, "--name", "my laptop"): "not a name",
    }.items():
        assert why in await say(it, "key", "protect", *words, "--yes", status=2)
    assert it.home.home.identity().seed == root.seed and not (await it.dds(it.home, "key status"))["keys"]
    assert (await it.dds(it.home, "key protect --budget 3", *backup, "--yes"))["balance"] == 3 * TOKEN
    assert "last safe" in await say(it, "key", "revoke", "main", *backup, "--yes", status=2)
    assert "--backup FILE" in await say(it, "key", "add", "server", status=2)
    assert "covers it" in await say(it, "key", "backup", file.with_name("again"), *passphrase, status=2)
    line = (await it.dds(it.home, "key add server", *backup))["key"]
    server, again, rooted = map(world.new_host, ("server", "again", "rooted"))
    await it.dds(it.home, "key add server --out", server.home.root, *backup)
    await it.dds(again, "key restore --name server", file, *passphrase)
    await it.dds(rooted, "key restore --root", file, *passphrase)
    assert server.home.identity().seed == again.home.identity().seed != rooted.home.identity().seed == root.seed
    for home in (it.home, other):
        assert "another key" in (await world.dds(home, "key use", it.users.write({"": line.encode()}, "key"))).error


def _connected(world, name):
    world.connect(host := world.new_host(name))
    return host


def test_no_key_is_replaced_without_a_backup_that_has_it(tmp_path):
    play(commands_are_given_wrongly, tmp_path)


async def the_ledger_forgets_a_migration(world):
    it, me = await begin(world, renews=False)
    diary = await me.put("diary", data(1), "--private", "--term", "1y")
    snapshot = world.snapshot(world.ledger)
    backup = await protect(it)
    later = await me.put("later", data(2), "--term", "1y")
    await world.leap(600)
    world.restore_ledger(world.ledger, snapshot)
    await world.start(world.ledger).started()
    await world.leap(600)
    await world.leap(600)
    await it.dds(it.home, "key protect", *backup, "--yes")
    await it.dds(it.home, "recover --yes")
    await wait_days(world, 20)
    me.home = it.home = await it.users.restore(it.owner)
    assert {name: await me.get(name) for name in await me.names()} == {"diary": data(1), "later": data(2)}
    assert min(await days(it, diary), await days(it, later)) > 340


def test_protecting_is_repeated_after_a_ledger_rollback(tmp_path):
    play(the_ledger_forgets_a_migration, tmp_path)


async def a_theft_is_dated_too_early(world):
    it, me = await begin(world, 3)
    await me.put("diary", data(1), "--private", "--term", "1y")
    backup = await protect(it)
    for number in (2, 3):
        await me.put(f"photo-{number}", data(number), "--term", "1y")
        await it.dds(it.home, "catalog sync")
        await wait_days(world, 15 * (3 - number))
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", "1 year ago", *backup, "--yes")
    assert await me.get("diary") == data(1)


def test_the_oldest_restore_point_counts_for_a_time_whose_point_is_deleted(tmp_path):
    play(a_theft_is_dated_too_early, tmp_path)


async def a_revocation_meets_outages(world):
    it, me = await begin(world, 3)
    backup = await protect(it)
    await me.put("packed", data(1, 900), "--append-log")
    await me.put("logged", data(2, 900), "--append-log")
    await me.put("photo", data(3))
    await world.pass_epochs(1)
    words = "key revoke laptop --since", await now(world), *backup, "--yes"
    await it.dds(it.home, "list")
    with Catalog(it.home.home.catalog_file) as listed:  # this home's entries count as a thief's
        listed.add_reference(listed.newest_named("packed").cid, stated(Role.PUT, "forged"), instead_of="packed")
    for owner, name in ((catalogs._Reading, "point"), (Posts, "inherit")):
        with (
            patch.object(owner, name, side_effect=NotEnoughNodes("offline")),
            patch.object(catalogs._Reading, "head", return_value={}),
        ):
            assert "offline" in (await world.dds(it.home, *words)).error
    await it.dds(it.home, *words)
    assert await me.names() == ["forged", "logged", "packed", "photo"]
    assert len(await me.rows()) == 3, "the forged name is only a second one"


def test_an_outage_leaves_a_revocation_unfinished_and_lets_no_forged_name_win(tmp_path):
    play(a_revocation_meets_outages, tmp_path)


async def logged_posts_pass_to_the_heir(world):
    it, me = await begin(world, 3, renews=False)
    regretted = await me.put("regretted", data(1, 900), "--append-log")
    desktop = await it.users.restore(it.owner)
    await me.put("brief", data(2, 900), "--term", "2d")
    post = await me.put("post", data(2, 900), "--append-log", home=desktop)
    assert post["class_name"] == "log"
    await protect(it)
    assert await me.get("post") == await me.get("brief") and await days(it, post) > 29
    await it.dds(it.home, "wallet notice 60d --yes")
    assert (await me.rm("regretted", "--erase"))["gone_by_ms"] > world.now_ms() + 60 * 86_400_000
    assert not (await world.dds(world.founder, "get", regretted["content"], "-o", world.root / "read")).ok


def test_a_post_keeps_its_name_and_date_and_leaves_the_old_log(tmp_path):
    play(logged_posts_pass_to_the_heir, tmp_path)


async def the_log_of_posts_has_a_gap(world):
    salvage = Logs.salvage

    async def without_the_first(logs, key):
        found = await salvage(logs, key)
        return found and found._replace(records=found.records[1:], gaps=[range(found.start, found.start + 1)], silent=1)

    async def incomplete(logs, key, fetched=None):
        if await logs.exists(key):
            raise LogIncomplete("a batch is missing")

    it, me = await begin(world, 3)
    await me.put("lost", data(1, 900), "--append-log")
    await me.put("kept", data(2, 900), "--append-log")
    words = "key protect", *await back_up(it), "--yes"
    with patch.multiple(Logs, read=incomplete, salvage=without_the_first):
        assert "lacks 1 record" in (await world.dds(it.home, *words)).error
        await it.dds(it.home, *words, "--give-up-unreachable")
    assert await me.names() == ["kept"] and await me.get("kept") == data(2, 900)


def test_a_gap_in_the_log_is_waited_for_and_costs_no_other_post(tmp_path):
    play(the_log_of_posts_has_a_gap, tmp_path)


async def the_last_packing_fails(world):
    it, me = await begin(world, 3)
    await me.put("post", data(1, 900), "--append-log")
    words = "key protect", *await back_up(it), "--yes"
    inherit = Posts.inherit
    calls = []

    async def only_once(*arguments):
        calls.append(arguments)
        if len(calls) > 1:
            raise UnavailableError("congested")
        return await inherit(*arguments)

    with patch.object(Posts, "inherit", only_once):
        assert "congested" in (await world.dds(it.home, *words)).error
    await it.dds(it.home, *words)
    assert await me.get("post") == data(1, 900)


def test_protecting_is_unfinished_until_the_last_posts_are_packed(tmp_path):
    play(the_last_packing_fails, tmp_path)


async def nodes_are_deleting_an_expired_object(world):
    it, me = await begin(world, 3)
    await me.put("kept", data(1), "--term", "1y")
    await it.dds(it.home, "renew --auto off")
    expired = await it.dds(
        it.home, "put", it.users.write({"expired/a": data(2)}, "folder") / "expired", "--term", "1d", "--yes"
    )
    delete_expired_in_leaps(world)
    await wait_days(world, 5)
    await world.leap(15 * 86_400)
    backup = await back_up(it)
    notes = (await it.dds(it.home, "key protect", *backup, "--yes"))["notes"]
    assert "expired: its term has ended, and its holders are deleting it" in notes, notes
    await wait_days(world, 20)
    since = await now(world)
    forged = [parse_cid(expired["content"])]
    await world.embed(it.home, "thief").call(
        with_client(it.home, lambda client: manifests.attack(client, forged, world.random))
    )
    await it.dds(it.home, "key revoke main --since", since, *backup, "--yes")
    assert await me.get("kept") == data(1)


def test_an_expired_object_blocks_no_succession(tmp_path):
    play(nodes_are_deleting_an_expired_object, tmp_path)


async def a_thiefs_segment_lists_an_object_for_ten_years(world):
    it, me = await begin(world, 3, renews=False)
    backup = await protect(it)
    photo = await me.put("photo", data(1), "--term", "1y")
    await it.dds(it.home, "catalog sync")
    await wait_days(world, 2)
    moment = await now(world)
    attack = with_client(it.home, lambda client: manifests.attack(client, [parse_cid(photo["content"])], Random(1)))
    await world.embed(it.home, "thief").call(attack)
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", moment, *backup, "--yes")
    checked = await it.dds(it.home, "catalog check --repair --only-home --yes")
    assert (checked["released"], checked["cost"]) == (1, 0)
    assert 360 < await days(it, photo) < 370


def test_a_thiefs_segment_makes_the_check_extend_nothing(tmp_path):
    play(a_thiefs_segment_lists_an_object_for_ten_years, tmp_path)
