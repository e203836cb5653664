"""A ledger host that accepts connections and never answers costs a command its timeouts once, not once for each request."""

import pytest

from dds.client.session import open_client
from dds.ledger_client.failover import READ_TIMEOUT_S, SEND_ATTEMPTS_MAX, STILL_TRYING
from dds.primitives.errors import PeerTimeout
from tests.sim.test_daily_check import Owner
from tests.support.virtual_time import play

ONE_REQUEST_MS = 1000 * SEND_ATTEMPTS_MAX * READ_TIMEOUT_S


async def commands_wait_once(world):
    async def read_through_the_outage():
        async with open_client(it.home.home) as client:
            ledger = client.ledger()
            for _ in range(2):
                with pytest.raises(PeerTimeout, match="the ledger does not answer"):
                    await ledger.head()
            world.ledger.daemon.process.resume()
            assert await ledger.head()

    it = await Owner().begin(world)
    await it.put()
    world.ledger.daemon.process.pause()
    for words, succeeds in (("list",), True), (("stat", "photo-1"), True), (("rm", "photo-1", "--yes"), False):
        began_ms = world.now_ms()
        done = await world.dds(it.home, *words)
        assert world.now_ms() - began_ms < 2 * ONE_REQUEST_MS
        assert done.ok == succeeds and done.stderr.count(STILL_TRYING) == 1, done
    await world.embed(it.home, "script").call(read_through_the_outage())


def test_a_command_waits_once_for_a_hung_ledger(tmp_path):
    play(commands_wait_once, tmp_path)
