"""S3 puts while nodes hang or are down, on the real programs in virtual time."""

import asyncio

import pytest

from dds.client.buckets.upkeep import NARROW
from dds.client.discovery.connections import PING_TIMEOUT_S
from dds.client.write.placing import Placing
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

MASTODON_WAITS_S = 5  # the timeout of its S3 client; compared with virtual time
PACK_BYTES = 1_500_000


async def a_pack_narrows_and_widens(world, nodes, gone, how, narrow):
    def packs():
        """The geometry and the payers of each large segment."""
        large = [each for each in v.ledger.segments() if not each.room and each.stripes[0].slot_bytes > PACK_BYTES // 20]
        return [(each.stripes[0].k, each.loss_tolerance, [one.contract for one in each.sponsors]) for each in large]

    def fail():
        for host in hosts:
            if how == "down":
                world.power_off(host)
            else:
                host.machine.is_connected = False

    async def fail_after_the_reservation(*arguments):
        Placing.open = reserve
        opened = await reserve(*arguments)
        fail()
        return opened

    v = await village(world, nodes, with_content=False)
    await v.buckets.put((PACK_BYTES,))
    (usual,) = packs()
    hosts = world.nodes[-gone:]
    reserve = Placing.open
    if how == "hung in mid-upload":
        Placing.open = fail_after_the_reservation
    else:
        fail()
    began_ms = world.now_ms()
    await v.buckets.put((PACK_BYTES,))
    assert world.history.counts["acknowledged S3 requests"] == 2
    assert world.now_ms() - began_ms < MASTODON_WAITS_S * 1000, world.now_ms() - began_ms
    assert sorted(packs()) == [(*narrow, usual[2]), usual], packs()
    store = v.buckets.server.hosted.store
    await v.buckets.server.program.call(store.maintain())
    assert NARROW in store.status().warnings
    if how != "down":
        for host in hosts:
            world.network.reconnect(host.machine)
        await asyncio.sleep(2 * PING_TIMEOUT_S)
        await v.buckets.server.program.call(store.maintain())
        assert NARROW not in store.status().warnings and packs().count(usual) == 2, packs()
    assert not await v.buckets.check(v.buckets.server)
    v.ledger.check_sums()


@pytest.mark.parametrize(
    ("nodes", "gone", "how", "narrow"),
    [(5, 1, "down", (2, 2)), (10, 3, "hung in mid-upload", (2, 5)), (20, 6, "hung", (8, 6))],
)
def test_a_pack_is_stored_quickly_under_the_default_contract_and_widened_later(tmp_path, nodes, gone, how, narrow):
    play(a_pack_narrows_and_widens, tmp_path, nodes, gone, how, narrow)
