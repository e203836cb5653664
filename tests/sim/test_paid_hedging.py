"""A request that waits for the reader's own payment is not the node's delay, and a slow reply is not its overcharge."""

import asyncio
from dataclasses import replace
from itertools import starmap

import pytest

from dds import Client
from dds.primitives.money import TOKEN
from dds.primitives.units import KIB, MIB
from dds.storage.homes.home import load_node_config, write_client_config
from harness.sim.tester import paid_reads
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

SIZE_BYTES = 40 * MIB


async def distant_download(world, nodes):
    paid_reads.ARCHIVE_BYTES = (SIZE_BYTES,)
    paid_reads.KILLS = (0,)
    it = await village(world, nodes, with_content=False)
    it.users.random.random = lambda: 0.99  # no node is killed
    world.network.distance_s = 0.25
    answers = []
    world.on_answer.append(lambda command, program, answer: answers.append(answer))
    await paid_reads.paid_read(it.users)
    listed = SIZE_BYTES * load_node_config(world.nodes[0].home.node.config_file).read_price // KIB
    assert 0.9 * listed < answers[-1].results[0]["paid"] < 1.05 * listed, answers[-1].results[0]["paid"] / listed


@pytest.mark.parametrize("nodes", [5, 8])
def test_a_distant_paid_download_buys_each_byte_once(nodes, tmp_path):
    play(distant_download, tmp_path, nodes)


async def photos_from_slow_uplinks(world):
    async def script():
        async with Client(it.home.home.root) as client:

            async def read(number, content):
                await asyncio.sleep(number)  # so that a node has made a reply which has not arrived
                return await client.read(content)

            assert await asyncio.gather(*starmap(read, enumerate(contents))) == photos
            purse = client._opened()[0].network.purse
            assert purse.paid and not purse.unpaid_at_s, "an honest node was accused"

    it = await village(world, 3, with_content=False)
    photos = [it.users.random.randbytes(300_000) for _ in range(4)]  # two come from one node
    sources = [it.users.write({"": each}, "photo") for each in photos]
    contents = [(await it.dds(it.home, "put", each, "--yes"))["content"] for each in sources]
    await paid_reads.lower_allowance(world)
    for host in world.nodes:
        host.machine.up_bytes_per_s = 30_000
    write_client_config(it.home.home.config_file, replace(it.home.home.client_config(), reading_deposit=TOKEN))
    await world.embed(it.home, "script").call(script())


def test_a_reader_pays_for_replies_that_were_on_their_way(tmp_path):
    play(photos_from_slow_uplinks, tmp_path)
