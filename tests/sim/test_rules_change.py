"""A network that began with rules 11 votes by itself, and changes to rules 12 while it serves. In virtual time."""

from dds.ledger import genesis
from dds.ledger.rules.upgrade import NEWEST, OLDEST
from harness.sim.tester.world import DAY_S
from tests.sim.test_erasure import put
from tests.sim.test_small_networks import village
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play


async def voted(world):
    genesis.new_genesis.__kwdefaults__["rules"] = OLDEST  # the story has a process of its own
    it = await village(world, 4)
    await protect(it)
    early, late = [await put(it, seed, "--term", "1y", size=300_000) for seed in (1, 2)]
    await world.pass_epochs(3)
    rules = (await it.dds(it.home, "ledger status"))["rules"]
    assert (rules["version"], rules["next_version"]) == (OLDEST, NEWEST)
    await it.dds(it.home, "rm", early, "--yes")
    await world.leap(10 * DAY_S)
    await it.dds(it.home, "rm", late, "--yes")
    await world.leap(6 * DAY_S)
    assert not (await it.dds(it.home, "wallet show"))["refunds_held"]
    await world.leap(10 * DAY_S)
    await world.pass_epochs(2)
    assert (await it.dds(it.home, "ledger status"))["rules"]["version"] == NEWEST
    assert (await it.dds(it.home, "wallet show"))["refunds_held"]
    await it.read_everything()
    assert (await it.dds(world.founder, "ledger verify --all"))["holds"]


def test_a_network_changes_its_rules_by_itself_and_keeps_everything(tmp_path):
    play(voted, tmp_path)
