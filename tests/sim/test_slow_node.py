"""Seven nodes on home lines rebuild a dead one, with and without a slow node among them. All times are virtual."""

import asyncio
from random import Random
from unittest.mock import patch

from dds.apps.cli import main as cli
from dds.ledger.records import STANDINGS, Holding, Standing, number_key
from dds.primitives.units import MIB, human_bytes
from dds.runtime import processes
from harness.sim.tester.world import HOUR_S
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

HOME_BYTES_PER_S = 2_500_000  # 20 Mbit/s
SLOW_BYTES_PER_S = 250_000
SEGMENTS = 28
DOWN_EPOCHS = 3
SLOW, DEAD = 5, 6
POLL_S = 0.1
REBUILD_S_MAX = 600


async def text_of(world, host, *words):
    program = world.begin(host, "dds", words, lambda _: cli.run([*words, "--home", str(host.home.root)]))
    await asyncio.wait([program.exited])
    return program.process.stdout.getvalue()


async def seconds_to_rebuild(v):
    """From the ledger's first selection of a new holder until the last receipt."""
    world = v.world

    def holders():
        return [each for segment in v.ledger.segments() for each in segment.assignments]

    v.disasters._destroy(world.nodes[DEAD])
    while (v.ledger._replica.find(STANDINGS, number_key(DEAD)) or Standing()).missed_in_row < DOWN_EPOCHS - 1:
        await world.pass_epochs(1)
    await world.leap(-world.scheduler.now_s % HOUR_S - 1)
    assert sum(each.node == DEAD for each in holders()) > SEGMENTS / 2
    async with asyncio.timeout(REBUILD_S_MAX):
        while all(each.state == Holding.ACTIVE for each in holders()):
            await asyncio.sleep(POLL_S)
        began_s = world.scheduler.now_s
        while any(each.node == DEAD or each.state != Holding.ACTIVE for each in holders()):
            await asyncio.sleep(POLL_S)
    return world.scheduler.now_s - began_s


async def a_node_dies(world, slow_bytes_per_s, result):
    v = await village(world, 7, with_content=False, down_epochs=DOWN_EPOCHS)
    await v.dds(v.home, "catalog off")  # it has the temporary paths, which would change the placement from run to run
    for number in range(SEGMENTS):
        film = v.users.write({"": Random(number).randbytes(4 * MIB - 50_000)}, "film")
        content = (await v.dds(v.home, "put", film, "--yes"))["content"]
    for host in world.nodes:
        host.machine.up_bytes_per_s = HOME_BYTES_PER_S
    world.nodes[SLOW].machine.up_bytes_per_s = slow_bytes_per_s
    assert (await v.dds(v.home, "stat", content))["measured_upload_bytes_per_s"] is None
    await world.pass_epochs(3)

    result.write_text(str(await seconds_to_rebuild(v)))

    measured = (await v.dds(v.home, "stat", content))["measured_upload_bytes_per_s"]
    plan = await v.dds(v.home, "plan")
    assert HOME_BYTES_PER_S / 2 < measured <= HOME_BYTES_PER_S
    assert HOME_BYTES_PER_S / 2 < plan["link_bytes_per_s"] < HOME_BYTES_PER_S  # the nodes keep measuring between commands
    assert "Mbit/s (measured)" in plan["assumptions"]
    assert "Mbit/s (measured)" in await text_of(world, v.home, "stat", content)

    files = world.nodes[SLOW].home.node
    with patch.object(processes, "find", lambda _: {files.root: files.read_state()}):  # simulated machines list no processes
        own = (await v.dds(world.nodes[SLOW], "node status"))["health"]["measured_upload_bytes_per_s"]
        status = await text_of(world, world.nodes[SLOW], "node", "status")
    assert slow_bytes_per_s / 6 < own <= slow_bytes_per_s  # a leap in time can make all six probe it at once
    assert f"{human_bytes(own)}/s measured from outside; minimum {human_bytes(MIB)}/s" in status
    assert ("repairs are slow" in status) == (slow_bytes_per_s == SLOW_BYTES_PER_S)


def test_one_slow_node_lengthens_a_rebuild_by_at_most_a_third(tmp_path):
    took_s = {}
    for rate in (HOME_BYTES_PER_S, SLOW_BYTES_PER_S):
        (directory := tmp_path / str(rate)).mkdir()
        play(a_node_dies, directory, rate, tmp_path / "seconds")
        took_s[rate] = float((tmp_path / "seconds").read_text())
    print(f"seconds by the slowest uplink: {took_s}")
    assert took_s[SLOW_BYTES_PER_S] <= took_s[HOME_BYTES_PER_S] * 4 / 3, took_s
