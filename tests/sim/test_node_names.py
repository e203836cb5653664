"""Operators name their nodes, and members see whose node is down: on the real programs in virtual time."""

import asyncio
import shutil
from types import SimpleNamespace

from dds.apps.cli.common import exits
from dds.primitives.ids import id_text, short_id
from dds.storage.homes.home import load_node_config
from dds.storage.homes.keyfile import load_key
from tests.sim.test_carrying_over import say
from tests.sim.test_own_terms import put
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

ATTIC = "Zoë's attic"


def at(it, host):
    return SimpleNamespace(world=it.world, home=host)


def node_id(host):
    return load_key(host.home.node.key_file).public


async def node_status(it, host):
    """The command looks for a real process, so it takes a simulated node for stopped."""
    return await say(at(it, host), "node status", status=exits.UNAVAILABLE)


async def names(it, host):
    return {each["number"]: each["node_name"] for each in (await it.dds(host, "market asks", "--all"))["asks"]}


async def a_new_member_sees_whose_node_is_down(world):
    it = await village(world, 4, with_content=False)
    down = world.nodes[3]
    label = f'{short_id(node_id(down))} "{ATTIC}"'
    assert "cannot be a node's name" in await say(at(it, down), "node set", "--name", "node 1", status=exits.BAD_INPUT)
    assert 'the name "李" is public' in await say(at(it, down), "node set", "--name", "李")
    assert (await it.dds(down, "node set", "--name", ATTIC))["is_name_public"]
    await world.pass_epochs(2)  # the running node does not bring the former name back
    assert f'node 3 ({short_id(node_id(down))}) "{ATTIC}"' in await node_status(it, down)
    assert label in await say(it, "top", "--once")
    photo = (await put(it, "photo"))["content"]
    world.power_off(down)
    await world.pass_epochs(2)

    world.connect(new := world.new_host("newcomer"))
    assert await names(it, new) == {0: None, 1: None, 2: None, 3: ATTIC}
    assert f'3 "{ATTIC}"' in await say(at(it, new), "market asks", "--all")
    assert (await it.dds(new, "explain", "zoë's ATTIC"))["id"] == id_text(node_id(down))
    whole = f'{id_text(node_id(down))} "{ATTIC}"'
    assert whole in await say(at(it, new), "explain", "3")
    assert f"lost  {whole}" in await say(at(it, new), "stat", photo, "--verbose")
    assert whole in await say(it, "audit", photo, status=exits.UNAVAILABLE)
    assert label in await say(it, "placement explain", photo)
    assert label in await say(it, "repair", "explain", photo)

    world.power_off(world.ledger)
    holders = (await it.dds(it.home, "stat", photo))["segments"][0]["holders"]
    assert [each["node_name"] for each in holders if not each["live"]] == [ATTIC]


def test_a_new_member_sees_whose_node_is_down(tmp_path):
    play(a_new_member_sees_whose_node_is_down, tmp_path)


async def a_namesake_gets_no_money(world):
    it = await village(world, 3, with_content=False)
    own, stranger = world.nodes[:2]
    founder, wallet = at(it, world.founder), ("--wallet", world.operator_of(0))
    await it.dds(stranger, "node set", "--name", ATTIC)
    refused = await say(founder, "stake fund", ATTIC, "1", "--yes", *wallet, status=exits.BAD_INPUT)
    assert "anybody can take a name" in refused and "node 1 (" in refused
    photo = (await put(it, "photo"))["content"]
    assert "anybody can take a name" in await say(it, "sponsor", photo, "1", "--edge", ATTIC, "--yes", status=exits.BAD_INPUT)

    await it.dds(own, "node set", "--name", ATTIC)
    assert (await it.dds(world.founder, "stake fund", ATTIC, "1", "--yes", *wallet))["node"] == 0
    assert (await it.dds(world.founder, "stake show", *wallet))["registered"][0]["node_name"] == ATTIC
    assert "2 nodes are named" in await say(it, "explain", ATTIC, status=exits.BAD_INPUT)
    assert "not a node" in await say(it, "explain", "cellar", status=exits.BAD_INPUT)

    await it.dds(stranger, "node set", "--name", "")
    await world.pass_epochs(2)
    assert await names(it, it.home) == {0: ATTIC, 1: None, 2: None}


def test_a_namesake_gets_no_money(tmp_path):
    play(a_namesake_gets_no_money, tmp_path)


async def a_name_waits_for_the_ledger(world):
    it = await village(world, 3, with_content=False)
    host = world.nodes[0]
    assert "is public" in await say(at(it, host), "node set", "--name", ATTIC)
    assert (await names(it, it.home))[0] == ATTIC
    assert "others do not see" not in await node_status(it, host)

    await world.ledger.daemon.stop()
    assert "the name is saved" in await say(at(it, host), "node set", "--name", "cellar", status=exits.UNAVAILABLE)
    await world.start(world.ledger).started()
    await world.pass_epochs(2)
    assert (await names(it, it.home))[0] == "cellar"


def test_a_name_waits_for_the_ledger(tmp_path):
    play(a_name_waits_for_the_ledger, tmp_path)


async def a_node_is_named_at_init_and_keeps_it_when_rebuilt(world):
    it = await village(world, 3, with_content=False)
    world.connect(host := world.new_host("friend"))
    where = "--host", host.machine.ip, "--port", "4001", "--dht-port", "4001", "--capacity", "20GiB"
    assert "becomes public when the node registers" in await say(at(it, host), "node init", *where, "--name", ATTIC)
    assert (await world.pay(id_text(host.home.identity().public))).ok
    assert (await it.dds(host, "node join", "--yes"))["node_name"] == ATTIC

    key = host.home.node.key_file.read_bytes()  # a key backup has nothing else of the node
    shutil.rmtree(host.home.node.root)
    host.home.node.root.mkdir(mode=0o700)
    host.home.node.key_file.touch(mode=0o600)
    host.home.node.key_file.write_bytes(key)
    await it.dds(host, "node init", *where)
    await world.start(host).started()
    await asyncio.sleep(10)
    assert f"name       {ATTIC}" in await node_status(it, host) and (await names(it, it.home))[3] == ATTIC
    await it.dds(host, "node join", "--yes")
    assert load_node_config(host.home.node.config_file).public_name == ATTIC


def test_a_node_is_named_at_init_and_keeps_it_when_rebuilt(tmp_path):
    play(a_node_is_named_at_init_and_keeps_it_when_rebuilt, tmp_path)
