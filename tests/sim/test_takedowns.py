"""Erasing and refusing by a link or a name, on the real programs in virtual time."""

from unittest.mock import patch

import pytest

from dds import Client
from dds.client.takedowns import Targets
from dds.primitives.cid import cid_of, cid_text, parse_cid
from dds.primitives.errors import InputError, NotFoundError
from dds.storage.client_state.tombstones import Tombstones
from dds.storage.homes.home import private_directory
from harness.sim.tester.erasure import _read_through
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_erasure import is_readable
from tests.sim.test_restore import data, page_of, undo, wait_days
from tests.support.virtual_time import play


def publish(it, seed, *options):
    folder = it.users.write({"index.html": data(seed, 2000), "logo": data(0)}, "blog")
    return it.dds(it.home, "publish", folder, "--name", "blog", *options, "--yes")


async def readable(it, *stored):
    return [await is_readable(it.world, it, each["content"]) for each in stored]


async def a_site_is_erased(world):
    it, me = await begin(world)
    lost = await publish(it, 1, "--keep", 1)
    await it.dds(it.home, "catalog sync")
    await wait_days(world, 1)
    with patch.object(Tombstones, "add", lambda self, tombstones: None):  # only a restore point knows the first version
        dropped = await publish(it, 2)
    kept = await publish(it, 3)
    live = await publish(it, 4)
    await it.dds(it.home, "put", it.users.write({"index.html": data(3, 2000), "logo": data(0)}, "archive"), "--yes")
    link = f"https://{live['address'].removeprefix('/ipns/')}.ipns.gateway.test/"
    assert "from a version" in await say(it, "rm", f"{link}logo", "--erase", "--force", "--yes", status=2)
    assert "no longer lists" in await say(it, "rm", link, "--erase", "--force", status=2)
    assert "not a site of this home" in (await world.dds(world.founder, "rm", link, "--erase", "--yes")).stderr
    assert all(await readable(it, lost, dropped, kept, live))
    told = await me.rm(link, "--erase", "--force")
    assert await readable(it, lost, dropped, kept, live) == [False, False, True, False]
    assert [line.partition(":")[0] for line in told["staying"]] == [kept["content"]]
    await undo(it, told)
    await wait_days(world, 16)
    assert await page_of(it, live) == data(4, 2000)
    assert await readable(it, lost, dropped, kept) == [False, False, True]


def test_erasing_a_site_covers_every_version_that_nothing_else_keeps(tmp_path):
    play(a_site_is_erased, tmp_path)


async def removed_names_are_erased(world):
    async def erase_site():
        async with Client(it.home.home.root) as client:
            assert (await client.remove("site/blog", erase=True)).gone_by

    async def remove_site():
        async with Client(it.home.home.root) as client:
            with pytest.raises(InputError, match="nothing was removed"):
                await client.remove(site["address"])
            assert not (await client.remove(site["address"], force=True)).still_readable

    it, me = await begin(world)
    site = await publish(it, 1)
    await world.embed(it.home, "app").call(remove_site())
    assert await readable(it, site) == [False]
    await world.embed(it.home, "app").call(erase_site())
    other = await it.dds(it.home, "put", it.users.write({"notes": data(2)}, "other") / "notes", "--yes")
    old = await me.put("notes", data(3))
    await me.rm(other["content"], old["content"])
    assert "2 objects are named" in await say(it, "rm", "notes", "--erase", "--yes", status=2)
    new = await me.put("notes", data(4))
    assert other["content"] in (await me.rm("notes", "--erase"))["staying"][0]
    await it.dds(it.home, "restore", other["content"], "--yes")  # without --erased
    assert await readable(it, site, old, new, other) == [False, False, False, True]


def test_a_name_covers_its_removed_versions_but_no_file_from_another_path(tmp_path):
    play(removed_names_are_erased, tmp_path)


async def a_site_is_refused(world):
    async def refuse(*words, home=None):
        return set((await it.dds(home or it.home, "gateway refuse", *words))["refused"])

    it, _ = await begin(world)
    sites = [await publish(it, seed, "--keep", 2) for seed in (1, 2, 3)]
    versions = [each["content"] for each in sites]
    address = sites[0]["address"]
    (private_directory(it.home.home.names_dir) / "blog.test").write_text(address)
    for text in "blog", "https://blog.test/":
        assert await refuse(text) > set(versions)
        assert not await refuse(address, "--remove")
    assert await refuse("https://blog.test/index.html") == {cid_text(cid_of(data(seed, 2000))) for seed in (1, 2, 3)}
    await refuse(versions[2], home=world.founder)
    assert versions[1] not in await refuse(address, home=world.founder), "only the owner knows the earlier versions"
    await it.dds(it.home, "site set blog --history public")
    assert await refuse(address, home=world.founder) > set(versions[1:])
    await publish(it, 4)
    assert await refuse(address, "--remove", home=world.founder) == {versions[2]}
    assert not (it.home.home.root / "upload-keys").exists(), "nothing is queued for erasure"


def test_refusing_a_site_covers_its_versions_and_can_be_undone(tmp_path):
    play(a_site_is_refused, tmp_path)


async def sites_share_a_version(world):
    async def dns_link(name):
        return live["address"]

    async def erase_by_domain():
        async with Client(it.home.home.root) as client:
            with pytest.raises(InputError, match="leads to blog"):
                await Targets(client._opened()[0], dns_link).to_erase(["https://stranger.test/"])

    it, me = await begin(world)
    shared = await publish(it, 1, "--keep", 1)
    live = await publish(it, 2)
    await publish(it, 1, "--name", "staging", "--keep", 1)
    await publish(it, 3, "--name", "staging")
    assert "blog can be restored" in str((await me.rm("staging", "--erase", "--force"))["staying"])
    assert await readable(it, shared) == [True]
    await world.embed(it.home, "app").call(erase_by_domain())

    folder = it.users.write({"index.html": data(2, 2000), "logo": data(0)}, "copy")
    copy = await it.dds(world.founder, "publish", folder, "--name", "copy", "--yes")
    refused = (await it.dds(it.home, "gateway refuse", copy["address"]))["refused"]
    assert copy["content"] == live["content"] and refused and live["content"] not in refused


def test_a_takedown_of_one_site_spares_another_with_the_same_version(tmp_path):
    play(sites_share_a_version, tmp_path)


async def no_node_takes_the_withdrawal(world):
    it, me = await begin(world)
    content = (await me.put("secret", data(1)))["content"]
    gateway = await it.reading._uploads.run_gateway(it.home)
    await gateway.program.call(_read_through(gateway.hosted, parse_cid(content)))
    with patch("dds.client.objects.withdrawing.spread_manifest", return_value=[]):
        assert "not finished" in await say(it, "rm", "secret", "--erase", "--yes", status=4)
    with pytest.raises(NotFoundError):
        await gateway.program.call(_read_through(gateway.hosted, parse_cid(content)))
    await it.dds(it.home, "restore", "secret", "--erased", "--yes")
    await gateway.program.call(_read_through(gateway.hosted, parse_cid(content)))


def test_the_homes_gateway_obeys_an_unfinished_erasure_and_its_undoing(tmp_path):
    play(no_node_takes_the_withdrawal, tmp_path)
