"""A home's gateway and Python clients stop serving what it has removed, whatever their caches and the nodes still have."""

import asyncio
from unittest.mock import patch

import pytest

from dds.api.client import Client
from dds.client.objects.withdrawing import Withdrawal
from dds.primitives.cid import parse_cid
from dds.primitives.errors import InputError, NotFoundError, UnavailableError
from tests.sim.test_erasure import is_readable
from tests.sim.test_removed_is_offline import ON_EVERY_NODE
from tests.sim.test_restore import begin, data
from tests.support.virtual_time import play

MINUTE_S = 60


class Servers:
    """Both run for the whole story, so their caches are warm."""

    async def start(self, it, me):
        self._gateway = await it.reading._uploads.run_gateway(me.home)
        self._script = me.world.embed(me.home, "script")

        async def connect():
            return await Client(me.home.home.root).__aenter__()

        self._client = await self._script.call(connect())
        return self

    async def _root_block(self, stored):
        async with self._gateway.hosted.contents.reading(parse_cid(stored["content"])) as (held, ref):
            await held.fetch([ref])

    async def serving(self, stored):
        found = []
        reads = {
            "gateway": lambda: self._gateway.program.call(self._root_block(stored)),
            "python": lambda: self._script.call(self._client.read(stored["link"])),
        }
        for name, read in reads.items():
            try:
                await read()
            except NotFoundError:
                continue
            found.append(name)
        return found


async def holders_come_back(world, options):
    it, me = await begin(world, 4)
    diary = await me.put("diary", data(1), "--private", *ON_EVERY_NODE)
    servers = await Servers().start(it, me)
    assert await servers.serving(diary) == ["gateway", "python"]
    world.power_off(world.nodes[3])
    await me.rm("diary", *options)
    await world.start(world.nodes[3]).started()
    await asyncio.sleep(MINUTE_S - 1)
    assert await is_readable(world, me, diary["link"]), "so that holder has not got the withdrawal yet"
    assert await servers.serving(diary) == []
    assert "dds restore" in (await world.dds(me.home, "get", diary["link"], "-o", world.root / "out")).stderr
    await me.dds(me.home, "restore", "diary", *["--erased"] * len(options), "--yes")
    assert await servers.serving(diary) == ["gateway", "python"]


@pytest.mark.parametrize("options", [(), ("--erase",)])
def test_a_holder_that_missed_the_withdrawal_does_not_bring_it_back_at_home(tmp_path, options):
    play(holders_come_back, tmp_path, options)


async def others_store_it(world):
    it, me = await begin(world, 4)
    photo, note = await me.put("photo", data(1)), await me.put("note", data(2))
    await me.put("copy", data(1), home=world.founder)
    servers = await Servers().start(it, me)
    await me.rm("photo", "note")
    assert await servers.serving(photo) == ["gateway", "python"]
    assert await servers.serving(note) == []
    await me.put("again", data(2), home=me.other_home("laptop"))
    assert await servers.serving(note) == ["gateway", "python"]


def test_another_publishers_copy_and_a_later_put_elsewhere_are_served(tmp_path):
    play(others_store_it, tmp_path)


async def another_home_removes_it(world):
    _, me = await begin(world, 4)
    photo, note = (await me.put("photo", data(1)))["content"], (await me.put("note", data(2)))["content"]
    await me.dds(laptop := me.other_home("laptop"), "catalog sync")

    script = world.embed(laptop, "script")
    client = await script.call(Client(laptop.home.root).__aenter__())
    assert await script.call(client.read(photo)) == data(1)
    await me.rm("photo")
    with patch.object(Withdrawal, "run", side_effect=UnavailableError("its holders are slow")):
        assert not (await world.dds(me.home, "rm", "note", "--yes")).ok
    with pytest.raises(InputError, match="was removed"):
        await script.call(client.renew(note, max_cost="1"))
    await world.leap(10 * MINUTE_S)
    with pytest.raises(NotFoundError):
        await script.call(client.read(photo))


def test_a_client_in_another_home_neither_serves_nor_renews_what_was_removed(tmp_path):
    play(another_home_removes_it, tmp_path)


async def a_program_removes_and_restores(world, options):
    _, me = await begin(world, 4)

    async def program():
        async with Client(me.home.home.root) as client:
            stored = await client.put(b"a note", max_cost="1", **options)
            assert await client.read(stored) == b"a note"
            await client.remove(stored)
            with pytest.raises(NotFoundError):
                await client.read(stored)
            assert not (await client.restore(stored, max_cost="1")).problems
            assert await client.read(stored) == b"a note"

    await world.embed(me.home, "script").call(program())


@pytest.mark.parametrize("options", [{}, {"private": True}], ids=["public", "private"])
def test_a_client_stops_reading_at_once_what_it_removes_and_restores_it_by_its_result(tmp_path, options):
    play(a_program_removes_and_restores, tmp_path, options)
