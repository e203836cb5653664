"""Nodes behind routers, on the real programs in virtual time: they find a way in by themselves, and follow their lines."""

import asyncio
from random import Random

import pytest

from dds.client.own_node import fresh_health
from dds.ledger.records import STANDINGS, number_key
from dds.ledger_client.client import open_ledger
from dds.node.peers.dialback import ask_self_test
from dds.node.peers.relay import Relay
from dds.primitives.ids import account_text, id_text
from dds.storage.homes.keyfile import load_key
from dds.transport.client import PeerClient
from dds.wire.dialback import SelfTestRequest
from harness.sim.tester import world
from harness.sim.tester.users import require
from tests.support.virtual_time import play

MINUTE_S = 60


async def ok(w, host, *words):
    return (require(await w.dds(host, *words)).results or [None])[0]


async def village(w, nodes):
    """Every node is a witness. Returns a member's home with tokens."""
    world.WITNESSES = nodes
    await w.found(nodes)
    w.connect(home := w.new_host("owner"))
    await asyncio.sleep(1)
    await ok(w, w.founder, "wallet send", account_text(home.home.identity().public), 10, "--yes")
    return home


async def stored(w, home):
    (w.root / "archive").write_bytes(Random(1).randbytes(2_000_000))
    return (await ok(w, home, "put", w.root / "archive", "--yes"))["content"]


async def health(w, node):
    return await w.embed(node, "health").call(fresh_health(node.home.node, world.NETWORK))


async def standings(w):
    async def read():
        async with open_ledger(w.founder.home.client_config().ledger_access, network=world.NETWORK) as ledger:
            return await ledger.find_many([(STANDINGS, number_key(number)) for number in range(len(w.nodes))])

    return list(filter(None, await w.embed(w.founder, "standings").call(read())))


async def self_test(w, node):
    async def ask():
        async with PeerClient(key := load_key(node.home.node.key_file), network=world.NETWORK) as client:
            client.learn(key.public, [("127.0.0.1" if node.machine.router_ip else node.machine.ip, world.PORT)])
            return await ask_self_test(client, key.public, SelfTestRequest(3, 0))

    return (await w.embed(node, "self-test").call(ask())).observations


def name(node):
    return id_text(load_key(node.home.node.key_file).public)


async def assert_whole(w, content):
    """A new home reaches every holder."""
    w.connect(reader := w.new_host(f"reader-{len(w.network.machines)}"))
    found = await ok(w, reader, "stat", content)
    assert all(segment["live"] == segment["n"] for segment in found["segments"]), found


async def five_behind_routers(w):
    home = await village(w, 7)
    open_nodes, closed = w.nodes[:2], w.nodes[2:]
    await w.put_behind_nat(open_nodes[0], is_forwarded=True, has_hairpin=False)
    for node in closed:
        await w.put_behind_nat(node, is_forwarded=False)
    await asyncio.sleep(10 * MINUTE_S)
    for node in closed:
        reach = (await health(w, node))["reach"]
        assert (reach["way"], reach["line"]) == ("relayed", [node.machine.public_ip])
        assert sorted(reach["relays"]) == sorted(map(name, open_nodes))
    content = await stored(w, home)
    await w.pass_epochs(4)
    for node in w.nodes:
        assert not (await health(w, node))["problems"]
    holders = [each for each in await standings(w) if each.passed]
    assert len(holders) >= 6 and not any(each.missed_in_row for each in holders), holders
    await assert_located(w, home, content)

    for node in (open_nodes[0], closed[0]):
        w.network.change_address(node.machine)
    await w.pass_epochs(3)
    await assert_located(w, home, content)

    w.power_off(open_nodes[1])
    await asyncio.sleep(3 * MINUTE_S)
    for node in closed:
        assert (await health(w, node))["reach"]["relays"] == [name(open_nodes[0])]
    w.connect(reader := w.new_host("reader"))
    await ok(w, reader, "get", content, "-o", w.root / "copy")
    assert (w.root / "copy").read_bytes() == (w.root / "archive").read_bytes()


async def assert_located(w, home, content):
    lines = {name(node): node.machine.public_ip.rpartition(".")[0] + ".0-24" for node in w.nodes}
    holders = [holder for segment in (await ok(w, home, "stat", content))["segments"] for holder in segment["holders"]]
    assert len(holders) >= 6 and all(each["subnet"] == lines[each["node"]] for each in holders), (holders, lines)


async def new_address(w, is_advertised):
    home = await village(w, 4)
    content = await stored(w, home)
    for node in w.nodes[1:]:
        advertised = (f"{node.machine.public_ip}:{world.PORT}",) if is_advertised else ()
        await w.put_behind_nat(node, is_forwarded=True, advertised=advertised)
        await asyncio.sleep(MINUTE_S)
    for node in w.nodes[1:]:
        new = w.network.change_address(node.machine)
        await asyncio.sleep(7 * MINUTE_S)
        found = await health(w, node)
        assert found["addresses"][0] == f"{new}:{world.PORT}" and found["reach"]["way"] == "open", found
    await assert_whole(w, content)


async def port_closes_and_opens(w):
    home = await village(w, 4)
    content, node = await stored(w, home), w.nodes[3]
    node.machine.inbound = "dropped"
    w.network.break_connections(node.machine)
    await asyncio.sleep(7 * MINUTE_S)
    found = await health(w, node)
    assert len(found["reach"]["relays"]) == 2 and not found["problems"], found
    await assert_whole(w, content)
    node.machine.inbound = "open"
    await asyncio.sleep(62 * MINUTE_S)
    found = await health(w, node)
    assert (found["reach"]["way"], found["addresses"]) == ("open", [f"{node.machine.ip}:{world.PORT}"]), found


async def without_the_ledger(w):
    home = await village(w, 4)
    for node in w.nodes[1:]:
        await w.put_behind_nat(node, is_forwarded=False)
    await asyncio.sleep(5 * MINUTE_S)
    content = await stored(w, home)
    for node in w.nodes[:2]:  # the only open one is tested by those that it relays for
        assert any(not address.problem for each in await self_test(w, node) for address in each.reply.seen)
    assert "one-relay" in [each["code"] for each in (await health(w, w.nodes[1]))["warnings"]]
    w.power_off(w.ledger)
    await w.nodes[0].daemon.stop()
    await asyncio.sleep(10 * MINUTE_S)
    assert any("no member relays" in each["found"] for each in (await health(w, w.nodes[1]))["problems"])
    await w.start(w.nodes[0]).started()
    await asyncio.sleep(MINUTE_S / 2)
    w.connect(reader := w.new_host("reader"))
    assert (await health(w, w.nodes[0]))["relay"]["nodes"] == 3
    await ok(w, reader, "get", content, "-o", w.root / "copy")


async def nobody_relays(w):
    await village(w, 4)
    await w.put_behind_nat(w.nodes[3], is_forwarded=False, use_relays=False)
    await asyncio.sleep(MINUTE_S / 2)
    found = await health(w, w.nodes[3])
    (problem,) = found["problems"]
    assert (found["reach"]["way"], problem["code"]) == ("closed", "unreachable") and "use_relays" in problem["todo"]


async def mute_relays(w):
    home = await village(w, 5)
    content, node = await stored(w, home), w.nodes[4]
    await w.put_behind_nat(node, is_forwarded=False)
    await asyncio.sleep(2 * MINUTE_S)
    mute, carry = set((await health(w, node))["reach"]["relays"]), Relay._carry

    async def drop_calls(relay, *call):
        if id_text(relay._parts.server().node_id) not in mute:
            await carry(relay, *call)

    Relay._carry = drop_calls
    await asyncio.sleep(7 * MINUTE_S)
    relays = set((await health(w, node))["reach"]["relays"])
    assert len(mute) == len(relays) == 2 and not mute & relays
    await assert_whole(w, content)


async def registration(w):
    await village(w, 3)
    member, node = w.new_node(), w.nodes[-1]
    w.configure_node(node, member)
    await w.put_behind_nat(node, is_forwarded=False)
    await asyncio.sleep(2 * MINUTE_S)
    assert (await health(w, node))["reach"]["way"] == "relay-offered"
    assert [(await health(w, each))["relay"]["nodes"] for each in w.nodes[:3]] == [0, 0, 0]
    require(await w.pay(id_text(node.home.identity().public)))
    await ok(w, node, "node join", "--yes")
    await asyncio.sleep(6 * MINUTE_S)
    assert (await health(w, node))["reach"]["way"] == "relayed"


def test_a_node_replaces_relays_that_connect_no_call(tmp_path):
    play(mute_relays, tmp_path)


def test_a_relay_serves_a_node_only_once_it_has_registered(tmp_path):
    play(registration, tmp_path)


def test_five_of_seven_nodes_behind_routers_are_paid_located_and_read(tmp_path):
    play(five_behind_routers, tmp_path)


@pytest.mark.parametrize("is_advertised", [False, True])
def test_a_node_with_a_forwarded_port_adopts_the_new_address_of_its_line(tmp_path, is_advertised):
    play(new_address, tmp_path, is_advertised)


def test_a_running_node_takes_relays_while_its_port_is_closed(tmp_path):
    play(port_closes_and_opens, tmp_path)


def test_a_relay_that_restarts_without_the_ledger_still_serves_its_nodes(tmp_path):
    play(without_the_ledger, tmp_path)


def test_a_node_without_a_way_in_says_so(tmp_path):
    play(nobody_relays, tmp_path)
