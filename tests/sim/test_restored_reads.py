"""A restored home says the same about an object as the home that stored it."""

from random import Random

from tests.sim.test_status import Member
from tests.support.virtual_time import play


async def a_private_post_is_put(world):
    it = await Member().begin(world)
    await it.put("--term", "1y")
    post = await it.dds("put", it.users.write({"": b"hello"}, "post"), "--private", "--append-log", "--yes")
    await it.dds("put", it.users.write({"": b"again"}, "second"), "--private", "--append-log", "--yes")
    assert post["class_name"] == "log" and (await it.status())["data"]["state"] == "safe"
    for home in (it.home, await it.users.restore(it.user)):
        assert "lacks" not in str((await it.dds("list", home=home))["notes"])
        assert (await it.dds("catalog status", home=home))["pending"] == 0


def test_list_and_status_agree_that_the_catalog_lacks_nothing(tmp_path):
    play(a_private_post_is_put, tmp_path)


async def a_backup_fails_in_an_outage(world):
    it = await Member().begin(world, nodes=5)
    source = it.users.write({"a": Random(1).randbytes(1_500_000), "b": b"b"}, "bk")
    await it.dds("backup", source, "--yes")
    real = [each["segment"] for each in (await it.dds("stat", source))["segments"]]
    other = await it.users.restore(it.user)
    await it.dds("list", home=other)
    for node in world.nodes[2:]:
        world.power_off(node)
    failed = await world.dds(other, "backup", source, "--yes", "--wait", "0", "--class", "custom", "-k", "2", "-m", "2")
    assert failed.status == 4, failed
    for node in world.nodes[2:]:
        await world.start(node).started()
    await world.leap(120)
    homes = [await it.users.restore(it.user) for _ in range(3)]
    for node in world.nodes[2:]:
        world.power_off(node)
    for home in homes:
        stat = await world.dds(home, "stat", source.name)
        assert [each["segment"] for each in stat.results[0]["segments"]] == real
    world.power_off(world.nodes[1])
    answer = await world.dds(homes[0], "get", "--all", world.root / "out")
    assert not answer.ok and "term has ended" not in str(answer)


def test_what_a_failed_backup_left_is_not_taken_for_the_object(tmp_path):
    play(a_backup_fails_in_an_outage, tmp_path)


async def a_small_backup_is_put(world):
    it = await Member().begin(world)
    await it.dds("put", it.users.write({"": b"hello"}, "post"), "--private", "--append-log", "--yes")
    source = it.users.write({"a": b"one", "b": b"two"}, "part")
    await it.dds("backup", source, "--yes")
    (source / "a").write_bytes(b"three")
    await it.dds("put", source, "--private", "--yes")
    await it.dds("get", source.name, "-o", out := world.root / "out", home=await it.users.restore(it.user))
    assert (out / "a").read_bytes() == b"three"


def test_a_put_of_a_small_backed_up_folder_is_its_version_in_every_home(tmp_path):
    play(a_small_backup_is_put, tmp_path)
