"""A command that has not done, or could not confirm, what it was asked to do does not exit with status 0."""

import os
import shutil
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from dds import Client, PartlyStoredError
from dds.apps.cli.common import exits
from dds.client.objects.health import of_row
from dds.client.session import ClientSession
from dds.client.stores.catalog.sync import CatalogSync
from dds.primitives.cid import parse_cid
from dds.primitives.errors import UnavailableError
from dds.protocol.references import Role
from dds.runtime.dates import iso_text
from tests.sim.test_built_sites import built_site
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_get_all import get_all
from tests.sim.test_restore import data
from tests.sim.test_takedowns import publish
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play


def power_off(world, hosts):
    for host in hosts:
        world.power_off(host)


async def power_on(world, hosts):
    for host in hosts:
        await world.start(host).started()


async def a_backup_that_no_other_home_can_find(world):
    async def script():
        async with Client(it.home.home.root) as client:
            with pytest.raises(UnavailableError, match="no other home can find it"):
                await client.backup(folder, max_cost="1")

    it, _ = await begin(world)
    folder = it.users.write({"a": data(1)}, "documents")
    with patch.object(CatalogSync, "_push", side_effect=UnavailableError("too few holders answer")):
        assert "no other home can find it" in await say(it, "backup", folder, "--yes", "--quiet", status=exits.UNAVAILABLE)
        with pytest.raises(UnavailableError, match="only this home lists it"):  # when the client closes
            await world.embed(it.home, "script").call(script())
    assert "has failed" in await say(it, "status")
    await it.dds(it.home, "backup", folder, "--yes")
    _, _, files = await get_all(it, home=await it.users.restore(it.owner))
    assert files == {f"objects/{folder.name}/a": data(1)}


async def a_backup_whose_earlier_versions_are_not_extended(world):
    async def script():
        async with Client(it.home.home.root) as client:
            with pytest.raises(PartlyStoredError, match="were not extended") as raised:
                await client.backup(folder, max_cost="1")
            assert raised.value.stored.content and "add space" not in raised.value.hint

    it, _ = await begin(world)
    folder = it.users.write({"a": data(1)}, "documents")
    with patch("dds.client.histories.backing_up.keep_paid", side_effect=UnavailableError("the ledger does not answer")):
        assert "were not extended" in await say(it, "backup", folder, "--yes", status=exits.FAILED)
        await world.embed(it.home, "script").call(script())


async def getting_everything_without_a_catalog(world):
    it, me = await begin(world)
    world.connect(new := world.new_host("new"))
    shutil.copy(it.home.home.identity_file, new.home.identity_file)
    await it.dds(it.home, "catalog off")
    assert (await get_all(it, home=new))[0]["complete"]
    await me.put("report", data(1), "--class", "custom", "-k", 1, "-m", 2)
    result, _, files = await get_all(it, home=new, status=exits.UNAVAILABLE)
    assert [*files.values()] == [data(1)] and "pays for stored data" in str(result["missing"])
    world.power_off(world.ledger)
    await get_all(it, home=new, status=exits.UNAVAILABLE)
    await power_on(world, [world.ledger])
    await it.dds(it.home, "catalog sync")
    assert (await get_all(it, home=new, out="later"))[2] == {"objects/report": data(1)}


async def renewing_a_site_whose_live_version_is_unknown(world):
    it, _, _ = await built_site(world, "30d", "30d")
    await it.dds(it.home, "list")
    power_off(world, world.nodes[1:])
    answer = await world.dds(it.home, "renew", "--all", "--term", "100d", "--yes")
    assert answer.status == exits.FAILED, answer
    assert any("dds site renew blog" in (row["hint"] or "") for row in answer.results[0]["contents"])
    await power_on(world, world.nodes[1:])
    await world.leap(600)
    await it.dds(it.home, "renew", "--all", "--term", "100d", "--yes")


async def an_erasure_that_cannot_list_all_versions(world):
    it, _ = await begin(world)
    await publish(it, 1)
    with patch("dds.client.takedowns.find_removed", side_effect=UnavailableError("too few holders answer")):
        told = await say(it, "rm", "blog", "--erase", "--force", "--yes", status=exits.UNAVAILABLE)
    assert "may stay readable" in told and "rm --erase blog" in told
    await it.dds(it.home, "rm", "blog", "--erase", "--force", "--yes")


async def a_removal_that_is_still_served(world):
    it, me = await begin(world)
    await me.put("report", data(1))
    with patch("dds.client.objects.withdrawing.withdrawal_of", side_effect=UnavailableError("it cannot be sent")):
        assert "catalog sync" in await say(it, "rm", "report", "--yes", status=exits.UNAVAILABLE)
        assert "not finished" in await say(it, "catalog sync", status=exits.UNAVAILABLE)
    await it.dds(it.home, "catalog sync")


async def recovering_a_site_whose_live_version_is_out_of_reach(world):
    async def recover(client, contents=(), *more, **named):
        if contents:
            raise UnavailableError("its manifest is currently unavailable")
        return await real(client, contents, *more, **named)

    real = ClientSession.recover
    it, _, live = await built_site(world, "30d", "30d")
    with patch.object(ClientSession, "recover", recover):
        answer = await world.dds(it.home, "recover", "--yes")
    assert answer.status == exits.FAILED and [row["content"] for row in answer.results[0]["contents"]] == [live["content"]]


async def restoring_a_home_without_all_its_records(world):
    it, me = await begin(world)
    await me.put("report", data(1))
    await world.leap(600)
    before = iso_text(world.now_ms() - 60_000)
    await me.rm("report")
    with patch.object(CatalogSync, "pull", side_effect=UnavailableError("too few holders answer")):
        assert "may be missing" in await say(it, "restore", "--at", before, "--yes", status=exits.UNAVAILABLE)
    await it.dds(it.home, "restore", "--at", before, "--yes")


async def a_folder_of_only_hidden_files(world):
    it, _ = await begin(world)
    folder = it.users.write({".bashrc": b"alias", ".config/a": b"b"}, "dotfiles")
    assert "--hidden" in await say(it, "put", folder, "--yes", status=exits.BAD_INPUT)
    assert (await it.dds(it.home, "put", folder, "--allow-empty", "--yes"))["files"] == 0
    assert (await it.dds(it.home, "put", folder, "--hidden", "--yes"))["files"] == 2


@pytest.mark.parametrize(
    "story",
    [
        a_backup_that_no_other_home_can_find,
        a_backup_whose_earlier_versions_are_not_extended,
        getting_everything_without_a_catalog,
        renewing_a_site_whose_live_version_is_unknown,
        an_erasure_that_cannot_list_all_versions,
        a_removal_that_is_still_served,
        recovering_a_site_whose_live_version_is_out_of_reach,
        restoring_a_home_without_all_its_records,
        a_folder_of_only_hidden_files,
    ],
)
def test_success_is_reported_only_for_what_was_confirmed(story, tmp_path):
    play(story, tmp_path)


async def a_private_home_directory(world):
    it, _ = await begin(world)
    folder = it.users.write({"a": b"one", ".ssh/config": b"two"}, "me")
    shutil.copytree(it.home.home.root, folder / ".dds", ignore=shutil.ignore_patterns("*.sock"))
    os.mkfifo(folder / ".ssh/agent")
    done = await it.dds(it.home, "put", folder, "--private", "--yes")
    assert done["files"] == 2 and "1 DDS home (.dds/)" in str(done["notes"]) and ".ssh/agent" in str(done["notes"])
    await it.dds(it.home, "share", folder, "--yes")
    await say(it, "put", folder, "--public", "--hidden", "--yes", status=exits.BAD_INPUT)


def test_a_private_put_skips_sockets_and_dds_homes(tmp_path):
    play(a_private_home_directory, tmp_path)


async def advice_in_an_outage(world):
    it, me = await begin(world)
    await publish(it, 1)
    await protect(it)
    await publish(it, 2)
    await me.put("note", b"a post", "--append-log")
    await it.dds(it.home, "list")
    power_off(world, world.nodes[1:])
    assert (await say(it, "list")).count("(address of blog)") == 1
    for row in (await it.dds(it.home, "list"))["contents"]:
        lost = SimpleNamespace(**row | {"content": parse_cid(row["content"]), "role": Role(row["role"])})
        lost.health, lost.verdict = "lost", None
        todo = of_row(lost, 0, world.now_ms())[0].todo
        assert ("dds put" in todo) == (row["name"] not in ("posts.log", "blog.site.head")), todo


def test_an_address_is_listed_once_and_nobody_is_told_to_put_a_log_again(tmp_path):
    play(advice_in_an_outage, tmp_path)
