"""The backup finds its keys and their sites' addresses although the ledger is gone or has forgotten them."""

from unittest.mock import patch

import pytest

from dds.client.keys import registration, switching
from dds.client.stores.catalog.packs import CatalogPacks
from dds.client.stores.catalog.sync import CatalogSync
from dds.primitives.errors import NotEnoughNodes, RemoteError, UnavailableError
from dds.primitives.ids import id_text
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_protected_sites import publish, shown
from tests.sim.test_restore import data, wait_days
from tests.sim.test_working_keys import back_up, files_with, protect
from tests.support.virtual_time import play


async def roll_back(world, snapshot):
    await world.leap(600)
    world.restore_ledger(world.ledger, snapshot)
    await world.start(world.ledger).started()
    await world.leap(600)
    await world.leap(600)


async def an_outage_hides_the_catalog(world):
    it, me = await begin(world, 3)
    await me.put("diary", data(1))
    _, file, *passphrase = await back_up(it)
    with patch.object(CatalogPacks, "keep_paid", side_effect=RemoteError("the ledger does not answer", peer="ledger")):
        assert "may expire" in await say(it, "key backup", file.with_name("unpaid"), *passphrase, status=4)
    root = account(it.home)
    with patch.object(CatalogSync, "sync", side_effect=NotEnoughNodes("its holders are offline")):
        assert "is written" in await say(it, "key backup", file.with_name("unsent"), *passphrase, status=4)
    with patch.object(CatalogSync, "pull", side_effect=NotEnoughNodes("its holders are offline")):
        it.home = world.new_host("new-laptop")
        assert "incomplete" in await say(it, "key restore", file.with_name("unsent"), *passphrase, status=4)
    assert account(it.home) == root


def test_a_key_backup_or_restore_fails_without_its_catalog(tmp_path):
    play(an_outage_hides_the_catalog, tmp_path)


def account(host):
    return host.home.identity().public


async def the_ledger_is_gone(world):
    it, me = await begin(world)
    root = it.home.home.identity()
    backup = await protect(it)
    server = world.new_host("server")
    await it.dds(it.home, "key add server --budget 1 --out", server.home.root, *backup)
    blog = await publish(it, "one", "--term", "1y")
    await it.dds(it.home, "site key blog --budget 1", *backup)
    await me.put("diary", data(1), "--private", "--term", "1y")
    invitation = (await it.dds(world.founder, "network invite"))["invitation"]
    await it.dds(joined := world.new_host("joined"), "network join", invitation)
    await say(it, "key restore --name server", *backup[1:], "--replace")
    assert account(it.home) == account(server)
    await it.dds(joined, "key restore", *backup[1:], "--replace")
    world.power_off(world.ledger)

    it.home = me.home = world.new_host("new-laptop")
    assert "server" in await say(it, "key restore --name sever", *backup[1:], status=3)
    await it.dds(it.home, "key restore", *backup[1:])
    assert account(it.home) == account(joined) and await me.get("diary") == data(1)
    assert blog["address"] in str(await it.dds(it.home, "site list"))
    unsure = await world.dds(again := world.new_host("new-server"), "key restore --name server", *backup[1:])
    assert unsure.status == 4 and "catalog" in unsure.error, "only the ledger could prove that it has none"
    assert account(again) == account(server)

    for node in world.nodes:
        world.power_off(node)
    it.home = world.new_host("offline")
    assert "--root" in await say(it, "key restore", *backup[1:], status=4)
    assert not any(files_with(root.seed, each.home.root) for each in (joined, me.home, it.home))
    await it.dds(it.home, "key restore --root", *backup[1:])
    assert account(it.home) == root.public


def test_a_restore_needs_no_ledger_and_writes_the_root_only_when_asked(tmp_path):
    play(the_ledger_is_gone, tmp_path)


async def an_earlier_release_has_protected(world, name):
    it, me = await begin(world)
    await me.put("diary", data(1), "--private", "--term", "1y")
    backup = await back_up(it)
    snapshot = world.snapshot(world.ledger)
    with patch.object(registration, "store_list"):  # which is all that distinguishes them
        await it.dds(it.home, "key protect --yes --name", name, *backup)
        await it.dds(it.home, "key revoke --unused --yes", name, *backup)
    newest = account(it.home)
    await roll_back(world, snapshot)
    it.home = world.new_host("second")
    if name != "main":
        assert "--name NAME" in await say(it, "key restore", *backup[1:], status=4)
    assert "has forgotten" in await say(it, "key restore", *backup[1:], *["--name", name] * (name != "main"))
    assert account(it.home) == newest
    await it.dds(it.home, "key protect --yes", *backup)
    world.power_off(world.ledger)
    await it.dds(third := world.new_host("third"), "key restore", *backup[1:])
    assert account(third) == newest


@pytest.mark.parametrize("name", ["main", "laptop"])
def test_the_keys_of_an_earlier_release_are_found_by_name_until_they_are_listed(tmp_path, name):
    play(an_earlier_release_has_protected, tmp_path, name)


async def the_ledger_forgets_keys_and_sites(world):
    it, me = await begin(world)
    sites = {"old": await publish(it, "old", "--term", "1y", name="old")}
    snapshot = world.snapshot(world.ledger)
    backup = await protect(it)
    used = [account(it.home)]
    sites["spare"] = await publish(it, "spare", "--term", "1y", name="spare")
    await it.dds(it.home, "key revoke laptop --unused --yes", *backup)
    used.append(account(it.home))
    sites["built"] = await publish(it, "built", "--term", "1y", name="built")
    await it.dds(it.home, "site key built --budget 1", *backup)
    await roll_back(world, snapshot)

    copy = world.new_host("copy")
    await it.dds(world.new_host("trusted"), "key add laptop --out", copy.home.root, *backup)
    assert account(copy) == used[-1]
    it.home = me.home = copy  # it has no copy of any address
    await it.dds(it.home, "recover --yes")
    for name in "old", "spare":
        assert (await publish(it, f"{name} 2", name=name))["address"] == sites[name]["address"]
    refused = await say(it, "publish", it.users.write({"a": b"a"}, "site"), "--name", "built", "--yes", status=2)
    assert "dds key protect --backup FILE" in refused
    await it.dds(it.home, "key protect --yes", *backup)
    assert (await publish(it, "built 2", name="built"))["address"] == sites["built"]["address"]

    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --unused --yes", *backup)
    assert account(it.home) not in used
    for name, site in sites.items():
        assert await shown(it, site) == f"{name} 2"
        assert (await publish(it, f"{name} 3", name=name))["address"] == site["address"]


def test_a_restored_ledger_neither_issues_a_key_again_nor_changes_an_address(tmp_path):
    play(the_ledger_forgets_keys_and_sites, tmp_path)


async def the_ledger_has_never_seen_the_root(world):
    it, me = await begin(world)
    snapshot = world.snapshot(world.ledger)
    world.connect(first := world.new_host("first"))
    it.home = me.home = first
    assert (await world.pay(id_text(account(first)))).ok
    backup = await protect(it)
    await me.put("diary", data(1), "--private", "--term", "2y")
    await roll_back(world, snapshot)
    assert (await world.pay(id_text(account(first)))).ok
    assert "not stored" not in await say(it, "key protect --yes", *backup)
    await it.dds(first, "recover --yes")
    await wait_days(world, 200)
    world.power_off(world.ledger)
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key restore", *backup[1:])
    assert account(it.home) == account(first) and await me.get("diary") == data(1)


def test_a_new_ledger_learns_the_keys_and_keeps_their_list(tmp_path):
    play(the_ledger_has_never_seen_the_root, tmp_path)


async def the_list_of_keys_is_paid_again(world, command):
    it, _ = await begin(world)
    snapshot = world.snapshot(world.ledger)
    backup = await protect(it)
    await roll_back(world, snapshot)

    async def money():
        status = await it.dds(it.home, "key status")
        return status["root_balance"] + sum(each["balance"] for each in status["keys"])

    before = await money()
    assert (await it.dds(it.home, command, *backup))["cost"] == before - await money() > 0
    assert (await it.dds(it.home, command, *backup))["cost"] == 0


@pytest.mark.parametrize("command", ["key protect --yes", "key add laptop"])
def test_a_command_that_pays_for_the_list_of_keys_reports_that(tmp_path, command):
    play(the_list_of_keys_is_paid_again, tmp_path, command)


async def the_backup_is_older_than_the_network(world):
    it, me = await begin(world, 3)
    (config := it.home.home.config_file).rename(aside := config.with_name("aside"))
    backup = await back_up(it)
    aside.rename(config)
    await me.put("letter", data(2))
    await it.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")
    await me.put("diary", data(1))
    invitation = (await it.dds(world.founder, "network invite"))["invitation"]
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key restore", *backup[1:])
    root = it.home.home.identity()
    with patch.object(switching, "key_to_restore", side_effect=UnavailableError("too few nodes answer")):
        assert "--root" in await say(it, "network join", invitation, status=4)
    assert not it.home.home.config_file.exists()
    said = await say(it, "network join", invitation)
    assert sorted(await me.names()) == ["diary", "letter"] and await me.get("diary") == data(1)
    assert "working key laptop" in said and not files_with(root.seed, it.home.home.root)
    await me.put("photo", data(3))

    it.home = world.new_host("chosen")
    await it.dds(it.home, "key restore", *backup[1:])
    await it.dds(it.home, "key restore --root", *backup[1:])
    await it.dds(it.home, "network join", invitation)
    assert account(it.home) == root.public


def test_a_root_that_was_restored_before_joining_is_not_used(tmp_path):
    play(the_backup_is_older_than_the_network, tmp_path)
