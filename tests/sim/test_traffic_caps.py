"""Traffic caps make nobody give up data. The real programs, in virtual time."""

import asyncio
from unittest.mock import patch

import pytest

from dds.ledger import rent
from dds.ledger.records import Holding
from dds.node.keep.service import NodeService
from dds.node.repair.service import HEARD_PART
from dds.primitives.cid import cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import id_text
from dds.protocol.traffic_reserve import Reserves
from harness.sim.tester.users import require
from harness.sim.tester.world import DAY_S, HOUR_S, WITNESSES
from tests.sim.test_carrying_over import begin, endow_as_stranger, publish
from tests.sim.test_erasure import is_readable, put
from tests.sim.test_small_networks import PHOTO, village
from tests.support.virtual_time import play

USED_UP = "100kB"


async def cap(it, nodes, size):
    for node in nodes:
        await it.dds(node, "node set", "--traffic", size)
    await asyncio.sleep(65)


async def capped_nodes_revive(world):
    async def terms():
        return {(await it.dds(it.home, "stat", each))["term"] for each in (own, adopted)}

    it = await village(world, 4, with_content=False, renews=False)
    own, adopted = [await put(it, seed, "--term", "3d", size=300_000) for seed in (1, 2)]
    world.connect(patron := world.new_host("patron"))
    require(await world.pay(id_text(patron.home.identity().public)))
    for each in (await it.dds(it.home, "contract list"))["contracts"]:
        await world.dds(it.home, "contract withdraw", each["contract"], "all")
    await world.leap(5 * DAY_S)
    await world.pass_epochs(2)
    assert await terms() == {"ended"}
    await cap(it, world.nodes, USED_UP)
    await it.dds(it.home, "renew", own, "--yes")
    await it.dds(patron, "renew", adopted, "--yes")
    assert await terms() == {"paid"}
    assert (await world.dds(patron, "get", own, "-o", it.users.write({}, "out"))).status == 4


async def a_bucket_outlasts_caps(world):
    it = await village(world, 4, with_content=False)
    await it.buckets.put((1_200_000,))
    await it.buckets.maintain()
    await it.buckets.stop()
    await cap(it, world.nodes, USED_UP)
    report = await it.dds(it.home, "s3 repair", "--yes", "--give-up-unreachable")
    assert (report["damaged"], report["objects"]) == (False, 1)


async def metadata_needs_no_reserve(world):
    it, me = await begin(world)
    await me.put("photo", PHOTO)
    await it.buckets.put((1_200_000,))
    await it.buckets.maintain()
    await it.buckets.stop()
    await world.leap(DAY_S)  # the next change packs the catalog, for a restore point
    await me.rm("photo")
    await cap(it, world.nodes, USED_UP)
    Reserves.admits = lambda *_: False
    new = await it.users.restore(it.owner)
    found = await it.dds(new, "list", "--removed")
    assert ([row["name"] for row in found["removed"]], found["notes"]) == (["photo"], [])
    await it.dds(new, "restore", "photo", "--yes")
    assert (await it.dds(new, "s3 repair", "--yes"))["objects"] == 1
    assert (await world.dds(new, "get", "photo", "-o", it.users.write({}, "out"))).status == 4


async def capped_nodes_repair_an_endangered_segment(world):
    def holders():
        segment = max(it.ledger.segments(), key=lambda each: rent.stripes_bytes(each.stripes, 0))
        return [it.ledger.host(each.node) for each in segment.assignments if each.state == Holding.ACTIVE]

    it = await village(world, WITNESSES + 4, with_content=False)
    await cap(it, world.nodes[:WITNESSES], "1kB")  # so that no witness holds it
    await put(it, 1, "--class", "custom", "-k", 2, "-m", 2, size=5_000_000)  # a share exceeds a reader's reserve
    await cap(it, world.nodes[WITNESSES:], USED_UP)
    assert not any(host in world.nodes[:WITNESSES] for host in holders())
    await world.pass_epochs(2)
    for host in holders()[:2]:
        it.faults.ever_struck[host] = world.scheduler.now_s
        world.power_off(host)
    for _ in range(6):
        await world.pass_epochs(1)
        await world.leap((HEARD_PART * HOUR_S - world.scheduler.now_s) % HOUR_S)  # when holders read the votes
    assert sum(host.is_up for host in holders()) > 2


async def strangers_get_half_of_a_cap(world):
    it = await village(world, 4, with_content=False)
    content = await put(it, 1, "--class", "custom", "-k", 2, "-m", 2, size=1_000_000)
    await cap(it, world.nodes, "10MB")
    reads = 0
    while await is_readable(world, it, content):
        reads += 1
        assert reads < 26
    assert reads >= 15
    await it.dds(it.home, "get", content, "-o", it.users.write({}, "out"))
    await put(it, 2, "--class", "custom", "-k", 2, "-m", 2, size=300_000)


async def an_endowed_site_is_published_while_its_manifest_is_refused(world):
    def content(service, cid):
        if cid_text(cid) == first["content"]:
            raise UnavailableError("the traffic cap of an older release")
        return served(service, cid)

    it, _ = await begin(world)
    first = await publish(it, 1)
    builder = world.new_host("builder")
    await it.dds(it.home, "site key", "blog", "--out", builder.home.root, "--budget", "1")
    await endow_as_stranger(it, first)
    served = NodeService.content
    with patch.object(NodeService, "content", content):
        live = await it.dds(builder, "publish", it.users.write({"index.html": PHOTO}, "built"), "--name", "blog", "--yes")
    assert live["stored"]["payment"]["until_ms"] > world.now_ms() + 3650 * DAY_S * 1000


async def a_cap_ends_while_its_node_is_down(world):
    it = await village(world, 3, with_content=False)
    await put(it, 1, size=300_000)
    await cap(it, [node := world.nodes[-1]], USED_UP)
    assert not (await world.dds(it.home, "put", it.users.write({"": PHOTO}, "photo"), "--yes")).ok
    world.power_off(node)
    await it.dds(node, "node set", "--traffic", "none")
    assert await world.start(node).started()
    await asyncio.sleep(1)
    await put(it, 2, size=300_000)


def test_a_restarted_node_takes_data_at_once(tmp_path):
    play(a_cap_ends_while_its_node_is_down, tmp_path)


@pytest.mark.parametrize(
    "story",
    [
        capped_nodes_revive,
        a_bucket_outlasts_caps,
        metadata_needs_no_reserve,
        capped_nodes_repair_an_endangered_segment,
        strangers_get_half_of_a_cap,
        an_endowed_site_is_published_while_its_manifest_is_refused,
    ],
)
def test_a_traffic_cap_endangers_no_data(story, tmp_path):
    play(story, tmp_path)
