"""A restored ledger forgets that a log was widened, and with that the only holders of its newest records."""

from harness.sim.tester.changes import Changes
from harness.sim.tester.world import HOUR_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_restore import data
from tests.support.virtual_time import play


async def only_the_new_holders_have_a_post(world):
    it, me = await begin(world, 3)
    founders = world.nodes[:]
    await me.put("before", data(1, 900), "--append-log")
    snapshot = world.snapshot(world.ledger)
    await Changes(it.users, it.faults).grow(9)
    await world.next_epoch()
    await it.dds(it.home, "tier upgrade --yes")
    await world.leap(600)
    for host in founders:
        world.power_off(host)
    assert (await me.put("after", data(2, 900), "--append-log"))["class_name"] == "log"
    for host in founders:
        await world.start(host).started()
    world.restore_ledger(world.ledger, snapshot)
    await world.leap(HOUR_S)
    await world.start(world.ledger).started()
    await it.faults.recover(len(founders))
    me.home = await it.users.restore(it.owner)
    assert await me.names() == ["after", "before"]
    assert await me.get("after") == data(2, 900)


def test_the_former_holders_copy_what_only_forgotten_ones_have(tmp_path):
    play(only_the_new_holders_have_a_post, tmp_path)
