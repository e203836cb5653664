"""What people are told of space and money on unequal disks, on the real programs in virtual time."""

import asyncio
from random import Random

from dds.apps.cli import main as cli
from dds.client.alerts import channels
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN, format_tokens
from dds.primitives.units import GIB, MIB
from dds.storage.disk.fileops import FileOps
from dds.storage.homes.home import load_node_config
from harness.sim.tester.world import DAY_S, HOUR_S, PORT
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

TIB = 1024 * GIB


async def with_disks(world, sizes, **params):
    it = await village(world, len(sizes), with_content=False, **params)
    for host, size in zip(world.nodes, sizes, strict=True):
        await it.dds(host, "node set", "--capacity", size)
    return it


async def listen(it, host, url):
    """Virtual machines have no sockets, so the delivery itself is tested elsewhere."""
    await it.dds(host, "node alerts", "--url", f"http://127.0.0.1/{url}")


def hear(world, code):
    told = []

    def deliver(url, alert):
        if alert.code == code:
            told.append((url.rpartition("/")[2], alert.state, world.now_ms(), alert.found))

    channels.call_webhook = deliver
    return told


async def newcomer(it, name, gifts, *options):
    world = it.world
    world.connect(host := world.new_host(name))
    where = "--host", host.machine.ip, "--port", PORT, "--dht-port", PORT
    await it.dds(host, "node init", *where, "--role", "ssn", "--role", "origin", *options)
    for _ in range(gifts):
        await world.pay(id_text(host.home.identity().public))
    return host


async def said(world, host, *words):
    """What a command tells a person, which --json leaves out."""
    program = world.begin(host, "dds", words, lambda ready: cli.run([*words, "--home", str(host.home.root)]))
    await program.exited
    return program.process.stderr.getvalue()


async def later(world, seconds):
    """And three more minutes, in which each daemon looks, confirms what it has found, and delivers it."""
    for each in (seconds, 60, 60, 60):
        await world.leap(each)
        await asyncio.sleep(2)


def capacity_of(host):
    return load_node_config(host.home.node.config_file).capacity_bytes


async def a_friend_gives_16_tib(world):
    FileOps.free_bytes = lambda ops, path: 20 * TIB
    it = await with_disks(world, [size * TIB for size in (8, 4, 2, 2, 2, 2)])
    friend, told = await newcomer(it, "friend", 2), hear(world, "money")
    assert capacity_of(friend) == 16 * TIB

    asked = await said(world, friend, "node", "join")  # nobody confirms, so he has only been told
    assert (await it.dds(friend, "wallet show"))["balance"] == 400 * TOKEN
    (prospect,) = (await it.dds(friend, "node join", "--yes"))["prospects"]
    world.nodes.append(friend)
    await world.start(friend).started()
    (space,) = (await it.dds(friend, "top"))["spaces"]
    own = space["disks"][0]
    assert own["size_bytes"] == 16 * TIB and own["usable_bytes"] <= 8 * TIB and not own["is_limiting"]
    assert f"the network can use {own['usable_bytes'] / TIB:.1f} TiB of the node's 16.0 TiB; the rest needs" in asked, asked
    assert prospect["usable_bytes"] == own["usable_bytes"] and prospect["is_limited"]
    earns = float(asked.partition("it earns about ")[2].split()[0])
    assert abs(earns - own["usable_bytes"] / TIB) < 0.1, "the price is a token for a TiB and a month"

    stored = await it.dds(friend, "put", it.users.write({"": Random(1).randbytes(3 * MIB)}, "photos"), "--yes")
    month = (await it.dds(friend, "list"))["rent_month"]
    await it.dds(friend, "renew", "--auto", format_tokens(8 * month), "--yes")
    spare = (await it.dds(friend, "wallet show"))["balance"] - 4 * month
    await it.dds(friend, "wallet send", id_text(world.founder.home.identity().public), format_tokens(spare), "--yes")
    await listen(it, friend, "friend")
    await later(world, 60)
    assert not told
    while not any(state == "problem" for _, state, _, _ in told):
        assert world.scheduler.now_s < 200 * DAY_S, told
        await later(world, 12 * DAY_S)
    (row,) = (each for each in (await it.dds(friend, "list"))["contents"] if each["content"] == stored["content"])
    assert [state for _, state, _, _ in told] == ["warning", "problem"] and "runs out about" in told[0][3]
    assert row["term"] == "paid" and 45 * DAY_S < (row["stored_until_ms"] - told[0][2]) / 1000 < 100 * DAY_S
    await world.pay(id_text(friend.home.identity().public))
    await later(world, 4 * HOUR_S)
    assert told[-1][1] == "resolved"


def test_the_owner_of_a_large_disk_knows_what_it_earns_and_hears_weeks_before_his_money_ends(tmp_path):
    play(a_friend_gives_16_tib, tmp_path)


async def stakes_follow_the_disk(world):
    FileOps.free_bytes = lambda ops, path: 20 * TIB
    it = await village(world, 3, with_content=False)
    guided = await newcomer(it, "guided", 0)
    assert "joining requires 100." in (await world.dds(guided, "node join", "--yes")).error
    await world.pay(id_text(guided.home.identity().public))
    joined = await said(world, guided, "node", "join", "--yes")
    assert "16.0 TiB would need a stake of 256" in joined and "staked: " in joined and "stake fund" not in joined, joined
    assert 11 * TIB < capacity_of(guided) < 12 * TIB and (await it.dds(guided, "wallet show"))["balance"] > 19 * TOKEN
    grown = await said(world, guided, "node", "set", "--capacity", "16TiB")
    assert all(each in grown for each in ("the network can use", "dds stake bond", "dds stake fund 3")), grown

    chosen = await newcomer(it, "chosen", 1, "--capacity", "16TiB")
    assert "joining requires 256" in (await world.dds(chosen, "node join", "--yes")).error
    short = await said(world, chosen, "node", "join", "--pool", "2", "--yes")
    assert "staked: " in short and "collateral may run out" in short and capacity_of(chosen) == 16 * TIB


def test_a_proposed_capacity_fits_the_gift_and_a_chosen_one_stays(tmp_path):
    play(stakes_follow_the_disk, tmp_path)


async def the_network_fills(world):
    it = await with_disks(world, [6 * MIB] * 7, capacity_bytes_min=MIB)
    told, random = hear(world, "network-space"), Random(1)
    await listen(it, world.nodes[0], "operator")
    await listen(it, it.home, "publisher")
    await it.dds(it.home, "node init", "--role", "origin", "--host", it.home.machine.ip, "--port", PORT, "--dht-port", PORT)
    await world.start(it.home).started()

    async def fill(part):
        (space,) = (await it.dds(it.home, "top"))["spaces"]
        size = int(part * (space["used_bytes"] + space["safe_bytes"])) - space["used_bytes"]
        await it.dds(it.home, "put", it.users.write({"": random.randbytes(size)}, "data"), "--yes")
        await later(world, 4 * HOUR_S)

    await fill(0.4)
    assert not told
    await fill(0.78)
    assert sorted(each[:2] for each in told) == [("operator", "warning"), ("publisher", "warning")], told
    for host in world.nodes:
        await it.dds(host, "node set", "--capacity", 30 * MIB)
    await later(world, 4 * HOUR_S)
    assert [each[1] for each in told[2:]] == ["resolved"] * 2, told


def test_operators_and_publishers_are_warned_while_a_repair_still_has_room(tmp_path):
    play(the_network_fills, tmp_path)
