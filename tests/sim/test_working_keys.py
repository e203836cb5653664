"""`dds key protect`, `add` and `revoke`, on the real programs in virtual time."""

from tests.sim.test_carrying_over import begin
from tests.sim.test_own_terms import days
from tests.sim.test_restore import data, wait_days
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
    it, me = await begin(world)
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
