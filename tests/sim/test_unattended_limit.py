"""Reaching the unattended limit loses no data, on the real programs in virtual time."""

import shutil

from harness.sim.tester.world import DAY_S
from tests.integration.client.test_unattended import set_limit
from tests.sim.test_small_networks import PHOTO, village
from tests.support.virtual_time import play


async def unpaid_merge(world):
    it = await village(world, 4, with_content=False, renews=False)
    world.connect(other := world.new_host("laptop"))
    shutil.copy(it.home.home.identity_file, other.home.identity_file)
    photo = it.users.write({"": PHOTO}, "photo")
    for each in (it.home, other):
        set_limit(each.home, 0)
        await it.dds(each, "catalog", "sync")
    content = (await it.dds(it.home, "put", photo, "--term", "2y", "--yes"))["content"]
    await it.dds(other, "catalog", "off")  # or its put would find the first copy
    await it.dds(other, "put", photo, "--term", "7d", "--class", "custom", "-k", "1", "-m", "3", "--yes")
    await it.dds(other, "catalog", "sync")
    assert not (await world.dds(other, "catalog", "check")).ok
    for days in (5, 5, 40, 100):
        await world.leap(days * DAY_S)
        for each in (other, it.home):
            assert not (await it.dds(each, "catalog", "sync"))["spent"]
            await it.dds(each, "get", content, "-o", out := it.users.write({}, "out"))
            assert out.read_bytes() == PHOTO
    await it.dds(other, "catalog", "check", "--repair", "--yes")


def test_the_longer_copy_outlives_a_shorter_one_that_no_home_may_extend(tmp_path):
    play(unpaid_merge, tmp_path)
