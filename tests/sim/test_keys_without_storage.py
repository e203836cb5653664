"""Changes of keys while nothing can be stored, on the real programs in virtual time."""

import pytest

from dds.ledger.params import Params
from harness.sim.tester.changes import Changes
from harness.sim.tester.faults import MARKET_S
from harness.sim.tester.world import HOUR_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_restore import data, now, wait_days
from tests.sim.test_working_keys import back_up, protect
from tests.support.virtual_time import play


async def raise_asks(it):
    """Returns what ends that state."""
    world = it.world
    for number in range(len(world.nodes)):
        price = 4 * Params().price_start
        await it.dds(world.founder, "stake ask", number, "--price", price, "--wallet", world.operator_of(number))
    await world.leap(HOUR_S)
    return lambda: world.leap(MARKET_S)


async def lose_a_node(it):
    async def invite():
        await Changes(it.users, it.faults).grow(1)
        await it.world.leap(HOUR_S)

    it.faults.damage(it.world.nodes[-1:])
    it.world.power_off(it.world.nodes[-1])
    return invite


CAUSES = {"price": raise_asks, "nodes": lose_a_node}


async def a_home_is_protected(world, cause):
    it, me = await begin(world, 3)
    await me.put("diary", data(1), "--private")
    backup = await back_up(it)
    recover = await CAUSES[cause](it)
    refused = await world.dds(it.home, "key protect", *backup, "--yes")
    assert refused.status == 4 and "nothing has changed" in refused.stderr, refused
    await it.dds(it.home, "renew diary --term 1y --yes")
    await recover()
    await it.dds(it.home, "key protect", *backup, "--yes")
    assert await me.get("diary") == data(1)


async def a_key_is_revoked(world, cause):
    it, me = await begin(world, 3)
    backup = await protect(it)
    diary = await me.put("diary", data(1), "--private", "--term", "1y")
    await me.put("note", data(2, 900), "--append-log")
    revoke = "key revoke laptop --since", await now(world), *backup, "--erased", "--yes"
    await me.rm("diary")  # by the thief
    recover = await CAUSES[cause](it)
    new = world.new_host("new-laptop")
    stopped = await world.dds(new, *revoke)
    assert stopped.status == 4 and "nodes are needed" in stopped.error and "repeat this command" in stopped.stderr, stopped
    assert [each["is_revoked"] for each in (await it.dds(it.home, "key status"))["keys"]] == [True, False]
    await wait_days(world, 0 if cause == "price" else 40)  # longer than the notice of the removal
    rescued = await world.dds(new, "get --all", out := it.users.write({}, "out"), *backup)
    assert [each["what"] for each in rescued.results[0]["missing"]] == ["the catalog of the key laptop-1"]
    assert data(2, 900) in {each.read_bytes() for each in out.rglob("*") if each.is_file()}
    await recover()
    await it.dds(new, *revoke)
    it.home = me.home = new
    assert {name: await me.get(name) for name in await me.names()} == {"diary": data(1), "note": data(2, 900)}
    assert (await it.dds(new, "key link diary"))["link"] == diary["link"]


@pytest.mark.parametrize("cause", CAUSES)
def test_protection_changes_nothing_until_it_can_finish(tmp_path, cause):
    play(a_home_is_protected, tmp_path, cause)


@pytest.mark.parametrize("cause", CAUSES)
def test_a_revocation_freezes_the_key_and_loses_nothing_until_it_can_finish(tmp_path, cause):
    play(a_key_is_revoked, tmp_path, cause)
