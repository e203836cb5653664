"""A home whose key was copied as a file finds the catalog of its identity, and does not answer from its own empty list."""

import asyncio
import shutil
from hashlib import sha256

import pytest

from dds import Client
from dds.apps.cli.common import exits
from dds.gateway.hosting import TAKEDOWNS_S
from dds.runtime.dates import iso_text
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode
from dds.storage.node_state.denylist import DenylistFile
from harness.sim.tester.uploads import KEYS
from tests.integration.client.test_bucket_restore import overwrite_log
from tests.sim.test_restore import data
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

DIARY = data(1)


def copied(it, name):
    it.world.connect(new := it.world.new_host(name))
    shutil.copy(it.home.home.identity_file, new.home.identity_file)
    return new


async def with_diary(world):
    it = await village(world, 4, with_content=False)
    (file := world.root / "diary").write_bytes(DIARY)
    return it, await it.dds(it.home, "put", file, "--private", "--yes")


async def uploads_get_their_owners_back(world):
    async def lose_records(uploads):
        await uploads.store.maintain()
        await overwrite_log(uploads.store._client, uploads.store)

    it = await village(world, 4, with_content=False)
    gateway = it.reading._uploads
    await gateway.upload_blob(KEYS[0], data(2))
    await asyncio.sleep(60)  # until the catalog on the network lists it
    restore = "restore", "--uploads", "--at", iso_text(world.now_ms()), "--yes"
    assert await gateway._request("overwrite", lose_records)
    await gateway.stop()
    await it.dds(apart := copied(it, "apart"), "catalog off")
    refused = await world.dds(apart, *restore)
    assert refused.status == exits.BAD_INPUT and "dds catalog sync" in refused.stderr
    assert (await it.dds(copied(it, "new"), *restore))["uploads"] == 1
    await it.reading.check(it.owner, must_succeed=True)
    assert world.history.counts["blobs read back"]


async def a_gateway_learns_of_takedowns(world):
    it = await village(world, 4, with_content=False)
    gateway = it.reading._uploads
    await gateway.upload_blob(KEYS[0], data(2))
    assert await gateway.take_down(sha256(data(2)).hexdigest())
    await asyncio.sleep(60)
    await gateway.stop()
    reading = await gateway.run_gateway(new := copied(it, "new"))
    await asyncio.sleep(TAKEDOWNS_S)
    await reading.program.stop()
    assert DenylistFile.of_home(new.home).look().contents


async def each_command_may_be_the_first(world):
    async def versions(home):
        async with Client(home.home.root) as client:
            return [each.content for each in await client.versions("diary")]

    it, stored = await with_diary(world)
    await it.dds(copied(it, "getting"), "get", "diary", "-o", out := world.root / "out")
    assert out.read_bytes() == DIARY
    for number, words in enumerate([("key list",), ("versions", "diary"), ("list",), ("renew", "--all", "--yes")]):
        assert stored["content"] in str(await it.dds(copied(it, f"home-{number}"), *words)), words
    assert await world.embed(home := copied(it, "python"), "script").call(versions(home)) == [stored["content"]]
    await world.dds(home := copied(it, "asking"), "status")
    assert catalog_mode(home.home).is_on
    again = await it.dds(copied(it, "putting"), "put", world.root / "diary", "--private", "--name", "diary", "--yes")
    assert again["history"] == stored["history"]


async def an_undecided_home_needs_no_ledger_to_read_by_name(world):
    it = await village(world, 4, with_content=False)
    world.connect(home := world.new_host("alone"))
    assert (await world.pay((await it.dds(home, "wallet show"))["account"])).ok
    (file := world.root / "diary").write_bytes(DIARY)
    await it.dds(home, "put", file, "--private", "--yes")
    world.power_off(world.ledger)
    await it.dds(home, "get", "diary", "-o", out := world.root / "out")
    assert out.read_bytes() == DIARY and catalog_mode(home.home) == CatalogMode.UNSET
    assert "other homes" not in str(await it.dds(home, "list"))
    assert "other homes of this key" in str(await it.dds(copied(it, "new"), "list"))


@pytest.mark.parametrize(
    "story",
    [
        uploads_get_their_owners_back,
        a_gateway_learns_of_takedowns,
        each_command_may_be_the_first,
        an_undecided_home_needs_no_ledger_to_read_by_name,
    ],
)
def test_a_copied_key(story, tmp_path):
    play(story, tmp_path)
