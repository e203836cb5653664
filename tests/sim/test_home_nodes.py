"""Nodes at home, whose ports close and which are off at night, on the real programs in virtual time."""

import json
from dataclasses import replace

import pytest

from dds.ledger.records import EXCUSED, NODES, OPERATORS, RENT, STANDINGS, number_key
from dds.ledger.rules import witnesses
from dds.primitives.units import MIB
from dds.protocol.verdict import VERDICT_PATH
from dds.storage.homes.home import load_node_config, write_node_config
from dds.storage.homes.keyfile import load_key
from dds.transport.client import PeerClient
from harness.sim.tester import world as worlds
from harness.sim.virtual.system import patch
from tests.sim.test_small_networks import PHOTO, village
from tests.support.virtual_time import play

DOWN_EPOCHS = 3


async def friends(world, nodes, witnessing, **params):
    """A village that stores one photo."""
    found = world.found
    world.found = lambda count: found(count, **params)
    patch(worlds, WITNESSES=witnessing)
    v = await village(world, nodes, with_content=False)
    v.photo = (await v.dds(v.home, "put", v.users.write({"": PHOTO}, "photo"), "--yes"))["content"]
    await world.pass_epochs(2)
    return v


def entry(v, table, key=b""):
    return v.ledger._replica.find(table, number_key(key) if isinstance(key, int) else key)


async def close_port(v, number):
    host = v.world.nodes[number]
    await host.daemon.stop()
    v.faults.ever_struck[host] = v.world.scheduler.now_s
    file = host.home.node.config_file
    write_node_config(file, replace(load_node_config(file), use_relays=False))
    host.machine.inbound = "refused"
    await v.world.start(host).started()
    return host


async def says_unreadable(world, host):
    """Whether the node's status and its own verdict, which /healthz shows, both say so."""

    async def health():
        key = load_key(host.home.node.key_file)
        async with PeerClient(key, network=worlds.NETWORK) as client:
            client.learn(key.public, [(host.machine.ip, worlds.PORT)])
            return json.loads(await client.get(key.public, VERDICT_PATH, max_bytes=MIB, timeout_s=60))

    (status,) = (await world.dds(host, "node status")).results
    is_in_verdict = "unreadable" in {each["code"] for each in (await host.daemon.call(health()))["problems"]}
    assert ("could not read from the node" in status["paid"]["standing"]) == is_in_verdict, status
    return is_in_verdict


async def a_holder_gets_a_new_router(world):
    v = await friends(world, 7, 3, down_epochs=DOWN_EPOCHS)
    number = next(each for each in range(3, 7) if entry(v, NODES, each).assignments)  # no witness, so no proof is sent to it
    host = await close_port(v, number)
    await world.pass_epochs(4)
    passed = entry(v, STANDINGS, number).passed
    assert entry(v, NODES, number).assignments and entry(v, STANDINGS, number).missed_in_row
    await world.pass_epochs(DOWN_EPOCHS + 3)
    assert (entry(v, NODES, number).assignments, entry(v, STANDINGS, number).passed) == (0, passed)
    (segment,) = (await v.dds(v.home, "stat", v.photo))["segments"]
    assert segment["live"] == segment["n"], segment
    assert await says_unreadable(world, host)
    host.machine.inbound = "open"
    await world.pass_epochs(3)
    assert not await says_unreadable(world, host)
    v.ledger.check_sums()


async def most_witnesses_get_new_routers(world):
    v = await friends(world, 5, 5)
    holders = [each for each in range(5) if entry(v, NODES, each).assignments]
    for number in set(range(5)).difference(holders[:2]):
        await close_port(v, number)
    await world.pass_epochs(3)
    clock, before = entry(v, RENT).clock, [entry(v, STANDINGS, each).passed for each in holders]
    await world.pass_epochs(2)
    paid = [entry(v, STANDINGS, each).passed - was for each, was in zip(holders, before, strict=True)]
    assert entry(v, RENT).clock - clock == 2 and paid == [2, 2] + [0] * (len(holders) - 2), paid


async def a_witness_is_off_each_night(world):
    patch(witnesses, EXCUSES_SAVED_MAX=1)
    v = await friends(world, 4, 4)
    await world.pass_epochs(1)  # until it has committed to a secret
    operator = entry(v, NODES, 3).operator
    bond = entry(v, OPERATORS, operator).bond
    for _ in range(2):
        await world.nodes[3].daemon.stop()
        await world.pass_epochs(2)
        await world.start(world.nodes[3]).started()
        await world.pass_epochs(3)
        assert entry(v, EXCUSED, operator) is not None, "its only excuse is spent"
    assert entry(v, OPERATORS, operator).bond == bond
    assert not entry(v, STANDINGS, 3).missed_in_row and not await says_unreadable(world, world.nodes[3])


@pytest.mark.parametrize("story", [a_holder_gets_a_new_router, most_witnesses_get_new_routers, a_witness_is_off_each_night])
def test_a_node_counts_only_while_it_can_be_read_and_the_others_lose_nothing(story, tmp_path):
    play(story, tmp_path)
