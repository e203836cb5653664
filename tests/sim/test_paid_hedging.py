"""A request that waits for the reader's own payment is not the node's delay."""

import pytest

from dds.primitives.units import KIB, MIB
from dds.storage.homes.home import load_node_config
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
