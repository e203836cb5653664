"""A put outlasts sleep, weeks and a changing source, on the real programs in virtual time."""

import pytest

import dds
from benchmarks.home_line import KILLS, PHOTO_BYTES, Laptop, story
from dds.client.write.put_segments import SEGMENTS_IN_FLIGHT_MAX
from dds.harness.sim.tester.users import require
from dds.harness.sim.tester.world import DAY_S, HOUR_S
from dds.storage.trees.source import compute_cid
from tests.support.virtual_time import play


class Owner(Laptop):
    @classmethod
    async def create(cls, world, photos=20):
        await (self := cls(world)).begin(photos, nodes=4)
        return self

    async def dds(self, *words):
        return require(await self.world.dds(self.host, *words)).results[0]

    async def put(self, *options):
        return await self.dds("put", self.folder, "--yes", *options)

    async def key(self, *options):
        return (await self.put("--private", *options))["link"].partition("#")[2]

    async def running(self, part, *options):
        await self.reach(put := self.world.launch(self.host, "put", self.folder, "--yes", *options), part)
        assert put.is_alive
        return put

    async def result(self, put):
        return require(await self.world.finish(put, None)).results[0]

    async def read_back(self, result):
        await self.dds("get", result["link"], "-o", self.world.root / "back")
        assert compute_cid(self.world.root / "back") == compute_cid(self.folder)

    @property
    def resent_photos(self):
        return self.moved["laptop"] / PHOTO_BYTES - self.photos


async def an_archive_goes_up_and_comes_back(world):
    found = await story(world, 50, 1)
    assert found.sent_twice * found.segments <= SEGMENTS_IN_FLIGHT_MAX * (len(KILLS) + 1) and not found.failed_puts, found
    assert found.fetched_twice * found.segments <= 5 * (len(KILLS) + 1) and not found.failed_gets, found  # window and table


async def sleep_at_any_moment_of_an_epoch_fails_nothing(world):
    owner = await Owner.create(world)
    put = await owner.running(0.1)
    for step in range(3):
        await owner.reach(put, 0.15 * (step + 1))
        await owner.sleep(put, 0.2 * HOUR_S if step else HOUR_S)
    await owner.read_back(await owner.result(put))
    assert not [line for line in world.history.lines if "too old" in line or "resumes" in line]


async def weeks_other_commands_and_a_wider_default_cost_no_upload(world):
    owner = await Owner.create(world)
    (await owner.running(0.7, "--private")).process.end()
    for number in range(2):
        (other := world.root / f"other-{number}").write_bytes(bytes([number]))
        await owner.dds("put", other, "--yes")
        await world.dds(owner.host, "catalog check", "--repair", "--yes")
        await world.leap(9 * DAY_S * (not number))
    await owner.add_node()
    owner.add_photo(0)
    result = await owner.put("--private")
    assert owner.resent_photos < 4 and any("stays at 1+2" in note for note in result["notes"])
    await owner.read_back(result)
    assert (await owner.put("--private"))["link"] == result["link"]
    assert (await owner.dds("job list"))["jobs"] == []


async def a_put_outlasts_its_own_term(world):
    owner = await Owner.create(world, 30)
    put = await owner.running(0.1, "--term", "3d")
    for step in range(5):
        await owner.reach(put, 0.15 * (step + 1))
        await owner.sleep(put, 0.8 * DAY_S)
    result = await owner.result(put)
    assert result["payment"]["until_ms"] > world.now_ms() + DAY_S * 1000 and owner.resent_photos < 8
    assert (await owner.put("--term", "1d"))["sent_bytes"] == 0


async def a_job_is_listed_and_abandoned(world):
    async def in_python():
        async with dds.Client(owner.host.home.root) as client:
            assert [each.running for each in await client.jobs()] == [False]
            await client.abandon(owner.folder)

    owner = await Owner.create(world, 5)
    first = await owner.put()
    for _ in range(15):
        owner.add_photo(1)
    (put := await owner.running(0.7)).process.pause()
    (job,) = (await owner.dds("job list"))["jobs"]
    assert job["running"] and 0.5 < job["done_bytes"] / job["total_bytes"] < 0.8
    assert (await owner.dds("list"))["jobs"] == [job]
    assert "is running" in (await world.dds(owner.host, "job abandon", owner.folder, "--yes")).error
    put.process.end()
    assert (await world.dds(owner.host, "job abandon", owner.folder)).status == 2
    assert 6 <= (await owner.dds("job abandon", owner.folder, "--yes"))["released"] <= 10
    (await owner.running(1)).process.end()
    await world.embed(owner.host, "python").call(in_python())
    assert (await owner.dds("job list"))["jobs"] == []
    await owner.dds("renew", first["content"], "--yes")


async def abandoning_a_former_path_keeps_what_the_new_one_reuses(world):
    owner = await Owner.create(world)
    (await owner.running(0.5)).process.end()
    former = owner.folder
    owner.folder = former.rename(world.root / "renamed")
    (await owner.running(0.8)).process.end()
    assert (await owner.dds("job abandon", former, "--yes"))["released"] == 0
    assert (await owner.dds("job abandon", owner.folder, "--yes"))["released"] >= 10


async def versions_share_a_key_after_one_choice(world):
    owner = await Owner.create(world, 2)
    keys = []
    for options in (), (), ("--keep-key",), (), ("--new-key",), ():
        owner.add_photo(0)
        keys.append(await owner.key(*options))
    assert [keys.index(each) for each in keys] == [0, 1, 1, 1, 4, 5]


async def files_come_change_and_vanish_while_they_are_encrypted(world):
    owner = await Owner.create(world)
    owner.add_photo(1)
    put = await owner.running(0.3, "--private")
    (owner.folder / "000" / "00015.jpg").unlink()
    (owner.folder / "000" / "00018.jpg").write_bytes(b"edited")
    for _ in range(8):  # more than the quote allows for
        owner.add_photo(1)
    (result,) = (await world.finish(put, None)).results
    await owner.read_back(result)
    assert owner.resent_photos < 1


@pytest.mark.parametrize(
    "scenario",
    [
        an_archive_goes_up_and_comes_back,
        sleep_at_any_moment_of_an_epoch_fails_nothing,
        weeks_other_commands_and_a_wider_default_cost_no_upload,
        a_put_outlasts_its_own_term,
        a_job_is_listed_and_abandoned,
        abandoning_a_former_path_keeps_what_the_new_one_reuses,
        versions_share_a_key_after_one_choice,
        files_come_change_and_vanish_while_they_are_encrypted,
    ],
)
def test_a_put_is_a_job(scenario, tmp_path):
    play(scenario, tmp_path)
