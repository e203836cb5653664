"""On a narrow uplink a put sends only its data, and the holders pass the parity on."""

import asyncio
from dataclasses import replace
from random import Random

import pytest
from msgspec import structs

from dds.client.transfer.forwarding import Forwarding
from dds.node.keep import forwarder
from dds.node.keep.forwarder import Forwarder
from dds.primitives.errors import PeerRefused
from dds.primitives.units import MIB
from dds.storage.homes.home import load_node_config, write_node_config
from dds.wire import forwarding as wire
from harness.sim.tester.forwarding import forwarded_put
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

HOME_BYTES_PER_S = 2_500_000


async def narrow_village(world, nodes):
    it = await village(world, nodes, with_content=False)
    for host in (it.home, *world.nodes):
        host.machine.up_bytes_per_s = HOME_BYTES_PER_S
    return it


async def put(it, mebibytes, *options):
    """Returns the bytes sent and the time taken, as multiples of what the data alone needs."""
    machine = it.home.machine
    began_s = it.world.scheduler.now_s
    size = mebibytes * MIB - 50_000
    machine.sent_bytes = 0
    await it.dds(it.home, "put", it.users.write({"": Random(began_s).randbytes(size)}, "film"), *options, "--yes")
    return machine.sent_bytes / size, (it.world.scheduler.now_s - began_s) * machine.up_bytes_per_s / size


async def restart(world, host, **settings):
    world.power_off(host)
    path = host.home.node.config_file
    write_node_config(path, replace(load_node_config(path), **settings))
    await world.start(host).started()


async def the_uplink_decides(world):
    it = await narrow_village(world, 7)
    sent, took = await put(it, 48)
    assert sent < 1.1, sent
    assert took < 1.3, took

    it.home.machine.up_bytes_per_s = 20 * HOME_BYTES_PER_S
    joins = []
    Forwarding.__post_init__ = lambda self: joins.append(self)
    sent, _ = await put(it, 8)
    assert sent > 3, sent
    assert not joins


async def old_capped_and_lying_holders(world):
    it = await narrow_village(world, 6)
    old, capped, liar, forgetful = world.nodes[:4]
    routes = Forwarder.routes
    deliver = Forwarder._deliver
    stage = Forwarder._stage
    lies = []

    def is_on(host):
        return world.scheduler.current.machine is host.machine

    async def lying(self, *arguments):
        if not is_on(liar):
            return await deliver(self, *arguments)
        lies.append(liar)
        return bytes(wire.SECRET_BYTES)

    async def forgetting(self, upload, root, fragment):
        if not is_on(forgetful):
            return await stage(self, upload, root, fragment)
        lies.append(forgetful)
        return wire.acknowledgement(upload.secret, root)

    Forwarder.routes = lambda self: () if is_on(old) else routes(self)
    Forwarder._deliver = lying
    await restart(world, old)
    await restart(world, capped, monthly_traffic_bytes=34 * MIB)
    options = "--class", "custom", "-k", 2, "-m", 4  # no spare: each of them must give its receipt
    sent, _ = await put(it, 24, *options)
    assert liar in lies
    assert 1.5 < sent < 2.3, sent  # the old node's share is 0.5

    capped.machine.sent_bytes = 0
    Forwarder._deliver = deliver
    Forwarder._stage = forgetting
    await put(it, 6, *options)
    assert forgetful in lies
    assert capped.machine.sent_bytes < MIB


async def a_killed_put_keeps_what_was_forwarded(world):
    it = await narrow_village(world, 5)
    film = it.users.write({"": Random(1).randbytes(24 * MIB)}, "film")
    assert not (await world.dds(it.home, "put", film, "--yes", kill_after_s=10)).ok
    await asyncio.sleep(5)
    assert (await it.dds(it.home, "put", film, "--yes"))["sent_bytes"] < 10 * MIB


async def a_node_is_no_amplifier(world):
    it = await narrow_village(world, 5)
    perform = Forwarding.perform
    checked = []

    async def check(self, turn, stripe):
        Forwarding.perform = perform
        node = turn.forwarder
        roots = [each.root for each in stripe.records]
        targets = [wire.Target(index, each, bytes(wire.SECRET_BYTES)) for index, each in turn.targets.items()]
        other = next(each for each in targets if each.node != node)
        valid = wire.TurnRequest(self.reservation, roots[:2], 3, MIB, [other], 5000)

        def order(**changes):
            return self._call(node, wire.TURN_PATH, structs.replace(valid, **changes), wire.TurnReply, 10)

        async def refused(why, **changes):
            with pytest.raises(PeerRefused, match=why):
                await order(**changes)

        await refused("has not asked", reservation=bytes(32))
        await refused("only to the reservation's holders", targets=[structs.replace(other, node=self.network.key.public)])
        await refused("one fragment to each", targets=[other, other])
        await refused("at most 3 times", slots=roots[:1] * 2, targets=targets)
        await refused("does not fit", m=20)
        await refused("malformed", targets=[structs.replace(other, index=-1)])
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(forwarder, "NODE_BYTES_MAX", 4 * MIB)
            await refused("too many stripes")
        await self._send_data(node, stripe)
        assert (await order()).acknowledgements == [b""]  # the permit is forged
        await refused("was not sent for this turn")
        with pytest.raises(PeerRefused):  # the last that three reserved fragments may allow
            await order()
        await self._join(node)
        await refused("as much as was reserved")
        checked.append(turn)
        return {}

    Forwarding.perform = check
    await put(it, 6, "--dedup", "off")
    assert checked


async def forwarders_fail(world):
    it = await village(world, 4, with_content=False)
    troubles = "alters data", "crawls", "restarts", "dies", "hangs"
    for trouble in troubles:
        await forwarded_put(it.users, [trouble])
    assert world.history.counts["forwarders struck"] == len(troubles)


@pytest.mark.parametrize(
    "story",
    [
        the_uplink_decides,
        old_capped_and_lying_holders,
        a_killed_put_keeps_what_was_forwarded,
        a_node_is_no_amplifier,
        forwarders_fail,
    ],
)
def test_holders_forward_within_their_limits(story, tmp_path):
    play(story, tmp_path)
