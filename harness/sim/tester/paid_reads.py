"""A download far beyond the free allowance, during which the reader and a node may be killed. quotes.py checks its payments.

The nodes keep their small allowance, so this is the last thing in a run.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

from dds.primitives.ids import id_text
from dds.primitives.units import KIB, MIB
from dds.storage.homes.home import load_node_config, write_node_config
from harness.sim.tester.faults import SETTLING_S
from harness.sim.tester.history import Violation
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import World

PAID_READ: Final = "paid_read"  # as a story
FREE_BYTES: Final = 64 * KIB  # of each node; stands for a gibibyte
DEBT_BYTES: Final = 32 * KIB
FILE_BYTES: Final = 500 * KIB
ARCHIVE_BYTES: Final = (3 * MIB, 12 * MIB)  # too small to be quoted in advance, and large enough
ROUND_TRIPS_MAX: Final = (20, 200, 200)  # before a kill: while the download begins, or at any time
KILLS: Final = (0, 0, 1, 8)  # of the reader; each may leave a debt at only one node, and the download needs just some nodes


async def lower_allowance(world: World) -> None:
    world.history.note("the nodes lower their free allowance")
    for host in world.nodes:
        world.power_off(host)
        path = host.home.node.config_file
        config = replace(load_node_config(path), free_read_bytes_per_day=FREE_BYTES, read_debt_bytes_max=DEBT_BYTES)
        write_node_config(path, config)
        world.start(host)
    await world.all_started()
    await world.leap(SETTLING_S)


async def paid_read(users: Users) -> None:
    """Needs a network in which every node runs."""
    world = users.world
    random = users.random
    await lower_allowance(world)
    files = {f"{number}.jpg": random.randbytes(FILE_BYTES) for number in range(random.choice(ARCHIVE_BYTES) // FILE_BYTES)}
    stored = await world.dds(world.founder, "put", users.write(files, "archive"), "--yes")
    if not stored.ok:  # too many nodes have left
        return
    world.connect(reader := world.new_host("reader"))
    require(await world.pay(id_text(reader.home.identity().public)))
    out = users.write({}, "read")
    words = stored.results[0]["content"], "--out", f"{out}/", "--force"

    def moment_s() -> float:
        return random.uniform(0, 2 * random.choice(ROUND_TRIPS_MAX) * world.network.distance_s)

    if random.random() < 1 / 2:
        await world.dds(reader, "get", *words)  # which must pay nothing
    for _ in range(random.choice(KILLS)):
        await world.dds(reader, "get", *words, "--yes", kill_after_s=moment_s())
    reading = asyncio.create_task(world.dds(reader, "get", *words, "--yes"))
    if random.random() < 1 / 2:
        await asyncio.sleep(moment_s())
        world.power_off(host := random.choice(world.nodes))
        world.history.note(f"{host.name} is killed")
        if random.random() < 1 / 2:
            world.start(host)
    require(await reading)
    if {path.name: path.read_bytes() for path in out.rglob("*.jpg")} != files:
        raise Violation("a paid download has other files")
    world.history.counts["downloads beyond the allowance"] += 1
