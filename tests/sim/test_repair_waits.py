"""A repair that must wait for a new node asks for none meanwhile, and the stated nines count that wait."""

import asyncio
from collections import Counter
from unittest.mock import patch

from dds.ledger.rules import reservations
from harness.sim.tester.users import require
from tests.sim.test_full_network import MB, Owner
from tests.support.virtual_time import play


async def the_seventh_disk_is_small(world):
    async def nines(size):
        put = await it.dds("put", it.file(f"photo{size}", size), "--class", "custom", "-k", 2, "-m", 4, "--yes")
        stat = await it.dds("stat", put["content"])
        assert put["parity"] == 4 and not stat["room_warning"], (put, stat)
        return put["nines"], stat["nines"]

    it = await Owner().begin(world, nodes=7, capacity=200 * MB)
    require(await world.dds(world.nodes[6], "node set", "--capacity", "2MB"))
    await asyncio.sleep(120)
    assert min(await nines(1_200_000)) > 6
    await it.dds("put", it.file("film", 5 * MB), "--class", "custom", "-k", 2, "-m", 4, "--yes")
    assert all(4 < each < 5 for each in await nines(1_200_001)), "it has room for one more share, but not for a lost node's"
    assert (await it.dds("plan", "--size", "1MB", "--for", "1y"))["spare_nodes"] == 1, "of two beside the default's five"


def test_the_nines_count_a_spare_node_only_if_it_can_replace_another(tmp_path):
    play(the_seventh_disk_is_small, tmp_path)


async def no_node_is_left_to_take_a_share(world):
    def counting(state, segment_id, *others, **named):
        asked[segment_id] += 1
        return reselect(state, segment_id, *others, **named)

    async def live():
        return min(each["live"] for each in (await it.dds("stat", content))["segments"])

    asked, reselect = Counter(), reservations.reselect
    it = await Owner().begin(world, nodes=6, down_epochs=4)
    require(await world.dds(spare := world.nodes[5], "node set", "--capacity", "1MB"))
    await asyncio.sleep(120)
    content = (await it.dds("put", it.file("photo", 3 * MB), "--class", "custom", "-k", 2, "-m", 3, "--yes"))["content"]
    world.power_off(world.nodes[4])
    await world.pass_epochs(10, awake_s=2)
    with patch.object(reservations, "reselect", counting):
        await world.pass_epochs(5, awake_s=2)
        assert not asked and await live() == 4
        require(await world.dds(spare, "node set", "--capacity", "16MB"))
        await world.pass_epochs(3, awake_s=2)
        assert asked and await live() == 5


def test_no_node_is_requested_until_one_can_take_the_share(tmp_path):
    play(no_node_is_left_to_take_a_share, tmp_path)
