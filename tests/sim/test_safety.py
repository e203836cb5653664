"""Safe means that a new machine with the key backup can get everything now, and could after the stated losses."""

import asyncio
from random import Random

from tests.sim.test_status import Member, steps
from tests.support.virtual_time import play


async def gets_everything(it, data):
    new = await it.users.restore(it.user)
    answer = await it.world.dds(new, "get", "--all", out := it.world.root / f"{new.name}.out")
    return answer.ok and data in {path.read_bytes() for path in out.rglob("*") if path.is_file()}


async def the_catalog_is_unsent(world):
    it = await Member().begin(world)
    await it.put("--term", "1y")
    source = it.users.write({"": (data := Random(1).randbytes(300_000))}, "photo")
    program = world.launch(it.home, "put", source, "--private", "--yes")
    while not program.process.stdout.getvalue():
        await asyncio.sleep(0.001)
    world.power_off(it.home)
    status = await it.status()
    assert status["data"]["state"] == "at-risk" and steps(status)[0] == "catalog-unsent"
    assert not await gets_everything(it, data)

    await it.dds("catalog sync")
    assert (await it.status())["data"]["state"] == "safe" and await gets_everything(it, data)

    other = await it.users.restore(it.user)
    await it.dds("put", it.users.write({"": data[::-1]}, "letter"), "--private", "--yes", home=other)
    assert (await it.status())["data"]["objects"] == 3, "with the other home's"

    await it.dds("catalog off")
    status = await it.status()
    assert status["data"]["state"] == "at-risk" and steps(status)[0] == "catalog-off"


def test_nothing_is_safe_that_the_catalog_on_the_network_lacks(tmp_path):
    play(the_catalog_is_unsent, tmp_path)
