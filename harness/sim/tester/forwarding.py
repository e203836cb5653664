"""A put over a slow uplink, so that its holders forward it, while one of them dies, hangs, crawls or alters what it sends."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random
from typing import Final

from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.storage.homes.keyfile import load_key
from harness.sim.tester.faults import SETTLING_S
from harness.sim.tester.history import Violation
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import Host, World

FORWARDED_PUT: Final = "forwarded_put"  # as a story
FORWARDED_PUT_CHANCE: Final = 0.3  # that an unguided run ends with one, if it has no other last story
UPLINK_BYTES_PER_S: Final = 2_000_000
CRAWL_BYTES_PER_S: Final = 50_000
STRIPES: Final = 8
PARITY: Final = 2
POLL_S: Final = 0.1
TROUBLES: Final = ("alters data", "crawls", "restarts")
LASTING_TROUBLES: Final = ("dies", "hangs")  # the put then needs a spare


async def forwarded_put(users: Users, troubles: Sequence[str] = ()) -> None:
    """Needs a network in which every node runs, and is the last thing in a run."""
    world = users.world
    await world.leap(SETTLING_S)
    home = world.new_host(f"laptop-{len(world.network.machines)}")
    world.connect(home)
    random = users.stream(home.name)
    require(await world.pay(id_text(home.home.identity().public)))
    k = random.choice((1, 2)) if len(world.nodes) > 2 + PARITY else 1

    async def has_nodes(count: int, share_bytes: int = 1000) -> bool:
        probe = users.write({"": random.randbytes(share_bytes)}, "probe")
        return (await world.dds(home, "put", probe, "--class", "custom", "-k", 1, "-m", count - 1, "--yes")).ok

    has_spare = await has_nodes(k + PARITY + 1)
    if not (has_spare or await has_nodes(k + PARITY)):  # too many have left
        return
    data = random.randbytes(STRIPES * k * MIB - random.randrange(MIB))
    for host in (home, *world.nodes):
        host.machine.up_bytes_per_s = UPLINK_BYTES_PER_S
    trouble = random.choice(troubles or TROUBLES + LASTING_TROUBLES * has_spare)
    striking = asyncio.create_task(_strike_a_forwarder(world, trouble, random))
    put = await world.dds(home, "put", users.write({"": data}, "film"), "--class", "custom", "-k", k, "-m", PARITY, "--yes")
    striking.cancel()
    for host in world.nodes:
        host.machine.up_bytes_per_s = 0
        host.machine.garbles_requests = False
        world.start(host).process.resume()
    await world.all_started()
    if put.ok:
        await _read_from_parity(users, put.results[0]["content"], data)
    elif await has_nodes(k + PARITY + (trouble in LASTING_TROUBLES), STRIPES * MIB):  # earlier steps may have left no space
        raise Violation(f"a forwarded put fails because one node {trouble}: {put.error}")


async def _strike_a_forwarder(world: World, trouble: str, random: Random) -> None:
    """Strike the first node that has sent so much that it must be in the middle of a turn."""
    enough_bytes = random.randrange(MIB // 2, 2 * MIB)
    marks = {host: host.machine.sent_bytes + enough_bytes for host in world.nodes}
    host: Host | None = None
    while host is None:
        await asyncio.sleep(POLL_S)
        host = next((each for each, mark in marks.items() if each.machine.sent_bytes > mark), None)
    world.history.note(f"{host.name} {trouble} while it forwards")
    world.history.counts["forwarders struck"] += 1
    if trouble == "alters data":
        host.machine.garbles_requests = True
    elif trouble == "crawls":
        host.machine.up_bytes_per_s = CRAWL_BYTES_PER_S
    elif trouble == "hangs":
        world.start(host).process.pause()
    else:
        world.power_off(host)
        if trouble == "restarts":
            world.start(host)


async def _read_from_parity(users: Users, content: str, data: bytes) -> None:
    """A stranger reads it without the first holders, so from fragments that nodes have computed."""
    world = users.world
    reader = world.new_host(f"reader-{len(world.network.machines)}")
    world.connect(reader)
    holders = require(await world.dds(reader, "stat", content)).results[0]["segments"][0]["holders"]
    first = {each["node"] for each in holders if each["index"] < PARITY}
    for host in world.nodes:
        if id_text(load_key(host.home.node.key_file).public) in first:
            world.power_off(host)
    out = users.write({}, "read")
    if not (await world.dds(reader, "get", content, "--out", out)).ok or out.read_bytes() != data:
        raise Violation(f"a forwarded put does not survive the loss of {PARITY} holders")
    for host in world.nodes:
        world.start(host)
    await world.all_started()
