"""A removal that fails leaves the withdrawal of an earlier one queued."""

import asyncio
from unittest.mock import patch

import pytest

from dds.api.client import Client
from dds.client.objects.withdrawing import Withdrawal
from dds.primitives.errors import InputError
from tests.sim.test_names import begin
from tests.sim.test_removed_is_offline import readable
from tests.sim.test_restore import data
from tests.support.virtual_time import play


async def repeated_after_an_outage(world):
    me = await begin(world)
    photo = (await me.put("photo", data(1)))["content"]
    run = Withdrawal.run

    async def in_an_outage(self):
        for node in world.nodes:
            world.power_off(node)
        await run(self)

    async def remove_again():
        async with Client(me.home.home.root) as client:
            with pytest.raises(InputError):
                await client.remove(photo)

    with patch.object(Withdrawal, "run", in_an_outage):
        assert "removed, but not offline yet" in (await world.dds(me.home, "rm", "photo", "--yes")).error
    for node in world.nodes:
        world.start(node)
    await world.all_started()
    await asyncio.sleep(60)
    await world.embed(me.home, "script").call(remove_again())
    assert "nothing was erased" in (await world.dds(me.home, "rm", photo, "--erase")).error
    assert await readable(me, photo) == [True]
    await me.dds(me.home, "catalog sync")
    assert await readable(me, photo) == [False]


def test_a_failed_or_declined_repetition_does_not_leave_a_removed_object_online(tmp_path):
    play(repeated_after_an_outage, tmp_path)
