"""The first backup needs a key backup, or it would be lost with the disk that it is to protect."""

import shutil

import pytest

from dds import Client, InputError
from dds.apps.cli.common import exits
from dds.storage.homes.home import BACKED_UP_NAME
from tests.sim.test_setup import Laptop
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

PHOTO = b"a photo" * 10_000


async def a_script_must_save_its_keys_first(world):
    it = await village(world, 3, with_content=False)
    world.connect(home := world.new_host("server"))
    account = (await it.dds(home, "wallet show"))["account"]
    assert (await world.pay(account)).ok
    folder = it.users.write({"a.jpg": PHOTO}, "photos")
    await it.dds(home, "put", folder, "--private", "--yes")  # a history, but not a backup
    await it.dds(home, "catalog sync")  # or the client below would send that put's entry, and pay for the catalog
    balance = (await it.dds(home, "wallet show"))["balance"]
    refused = await world.dds(home, "backup", folder, "--yes")
    assert refused.status == exits.BAD_INPUT and "dds key backup FILE" in refused.stderr
    assert "needs a key backup" in str((await it.dds(home, "backup", folder, "--dry-run"))["notes"])

    async def from_python():
        async with Client(home.home.root) as client:
            await client.backup(folder, max_cost="1")

    with pytest.raises(InputError, match="needs a key backup"):
        await world.embed(home, "refused").call(from_python())
    assert (await it.dds(home, "wallet show"))["balance"] == balance

    user = await it.users.add("admin", home)
    shutil.rmtree(home.home.root)
    first, second = [await it.users.restore(user) for _ in range(2)]
    stored = await it.dds(first, "backup", folder, "--yes")
    assert "key backup" not in str(stored["notes"])
    await it.dds(second, "get", f"{stored['content']}/a.jpg", "-o", out := it.users.write({}, "out"))
    assert out.read_bytes() == PHOTO


async def a_generated_passphrase_must_be_typed_back_first(world):
    it = await village(world, 3, with_content=False)
    laptop, folder = Laptop(it, "laptop"), it.users.write({"a.jpg": PHOTO}, "photos")
    await laptop.join()
    refused = await world.dds(laptop.host, "backup", folder, "--yes")
    assert refused.status == exits.BAD_INPUT and "dds setup" in refused.stderr
    await laptop.type("dds setup", notes=True)
    await it.dds(laptop.host, "backup", folder, "--yes")


async def a_home_that_has_backups_goes_on_without_one(world):
    it = await village(world, 3, with_content=False)
    old, new = (it.users.write({"a.jpg": PHOTO + each}, "photos") for each in (b"old", b"new"))
    await it.dds(it.home, "backup", old, "--yes")
    (it.home.home.root / BACKED_UP_NAME).unlink()  # release 0.4 asked for none
    await it.dds(it.home, "rm", old.name, "--yes")
    for folder in old, new:  # the one continues a removed history, and the other begins one
        assert "dds key backup FILE" in str((await it.dds(it.home, "backup", folder, "--yes"))["notes"])


@pytest.mark.parametrize(
    "story",
    [
        a_script_must_save_its_keys_first,
        a_generated_passphrase_must_be_typed_back_first,
        a_home_that_has_backups_goes_on_without_one,
    ],
)
def test_the_first_backup(story, tmp_path):
    play(story, tmp_path)
