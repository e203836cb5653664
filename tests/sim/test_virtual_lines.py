"""The simulated network's routers, closed ports and changing addresses."""

import asyncio
import errno

import pytest

from harness.sim.tester.world import ALL_INTERFACES, PORT
from tests.support.virtual_time import play


class Ear:
    """Receives for one end of a connection."""

    def __init__(self, connection):
        self.connection = connection
        self.heard = b""
        self.is_lost = False
        self._buffer = bytearray(100)
        connection.attach(self)

    def connection_made(self, _):
        pass

    def connection_lost(self):
        self.is_lost = True

    def get_buffer(self):
        return memoryview(self._buffer)

    def buffer_updated(self, count):
        self.heard += self._buffer[:count]


class Peer:
    """A machine that listens."""

    def __init__(self, world, name):
        self.network = world.network
        self.program = world.embed(world.new_host(name), name)
        self.machine = self.program.process.machine

    async def listen(self, ip=ALL_INTERFACES):
        async def bind():
            self.listener = self.network.listen(0, 0, 0, (ip, PORT))

        await self.program.call(bind())
        return self

    async def dial(self, ip):
        return await self.program.call(self.network.connect(0, (ip, PORT)))

    async def source_at(self, other, ip):
        """The address that `other` sees, or why there is no connection."""
        try:
            await self.dial(ip)
        except OSError as error:
            return errno.errorcode[error.errno]
        return other.listener.backlog.get_nowait()[1][0]


async def two(world):
    return await Peer(world, "home").listen(), await Peer(world, "far").listen()


async def closed_port(world, inbound, error):
    home, far = await two(world)
    home.machine.inbound = inbound
    assert await far.source_at(home, home.machine.ip) == error
    assert await home.source_at(far, far.machine.ip) == home.machine.ip
    assert await home.source_at(home, home.machine.ip) == home.machine.ip


async def router(world, is_forwarded, has_hairpin):
    home, far = await two(world)
    public = home.machine.ip
    world.network.put_behind_nat(home.machine, is_forwarded=is_forwarded, has_hairpin=has_hairpin)
    assert home.machine.ip != public == await home.source_at(far, far.machine.ip)
    assert await far.source_at(home, home.machine.ip) == "ETIMEDOUT"
    assert await far.source_at(home, public) == (far.machine.ip if is_forwarded else "ETIMEDOUT")
    assert await home.source_at(home, public) == (public if is_forwarded and has_hairpin else "ETIMEDOUT")
    with pytest.raises(OSError, match="Cannot assign"):
        await home.listen(public)


async def new_address(world, is_silent):
    home, far = await two(world)
    old = home.machine.ip
    near = Ear(await home.dial(far.machine.ip))
    other = Ear(far.listener.backlog.get_nowait()[0])
    new = world.network.change_address(home.machine, is_silent=is_silent)
    other.connection.write(b"lost")
    await asyncio.sleep(1)
    assert near.is_lost == other.is_lost == (not is_silent)
    near.connection.write(b"lost")
    await asyncio.sleep(1)
    assert near.is_lost and other.is_lost == (not is_silent)
    assert not near.heard and not other.heard
    assert await far.source_at(home, old) == "ETIMEDOUT"
    assert await far.source_at(home, new) == far.machine.ip
    assert await home.source_at(far, far.machine.ip) == new


@pytest.mark.parametrize(("inbound", "error"), [("refused", "ECONNREFUSED"), ("dropped", "ETIMEDOUT")])
def test_a_machine_with_a_closed_port_only_dials_out(tmp_path, inbound, error):
    play(closed_port, tmp_path, inbound, error)


@pytest.mark.parametrize(("is_forwarded", "has_hairpin"), [(True, True), (True, False), (False, True)])
def test_others_see_and_dial_only_the_router(tmp_path, is_forwarded, has_hairpin):
    play(router, tmp_path, is_forwarded, has_hairpin)


@pytest.mark.parametrize("is_silent", [True, False])
def test_a_new_address_breaks_connections_and_the_old_one_leads_nowhere(tmp_path, is_silent):
    play(new_address, tmp_path, is_silent)
