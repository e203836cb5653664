"""Money that buys no storage: gifts, stakes, fees and reads. Each balance must come out exactly."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from dds.ledger.params import Params
from dds.ledger.rules.sponsored_reads import OFFERS_MAX
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.primitives.units import KIB, MIB
from harness.sim.tester.changes import EXIT_S
from harness.sim.tester.oracle import Object
from harness.sim.tester.paid_reads import lower_allowance
from harness.sim.tester.preludes.stage import YEAR, Stage, expect
from harness.sim.tester.users import require
from harness.sim.tester.world import CAPACITY_BYTES, DAY_S, HOUR_S, Host

FREE_TRAFFIC_BYTES: Final = 128 * KIB  # of an epoch; only a flood exceeds it
FLOODS_MAX: Final = 12  # of a hundred transfers each
LARGE_DISK_TIB: Final = 11  # needs more than the least bond


class Money(Stage):
    async def _gift(self) -> None:
        """Two people use one invitation."""
        world = self._world
        tokens = self._random.randint(1, 50)
        before = await self._balance(world.founder)
        made = await self.dds(world.founder, "network invite", "--gift", tokens, "--yes")
        expect(before - await self._balance(world.founder) == tokens * TOKEN, "a gift costs more or less than it holds")
        for name, due in ("guest", tokens * TOKEN), ("latecomer", 0):
            home = world.new_host(name)
            await self.dds(home, "network join", made["invitation"])
            expect(await self._balance(home) == due, f"the {name} does not have {due} after joining")

    async def stake_by_hand(self) -> None:
        """People join by invitation. A node is registered step by step, and gets a disk that its stake does not cover."""
        world = self._world
        await self._gift()
        member = world.new_node()
        host = world.nodes[-1]
        world.configure_node(host, member)
        require(await world.pay(id_text(host.home.identity().public)))
        before = await self._balance(host)
        await world.start(host).started()
        await self.dds(host, "stake bond", Params().bond_min // TOKEN, "--region", member.region, "--yes")
        await self.dds(host, "stake register", "--pool", 1, "--yes")
        (place := host.machine.disk / "large-disk").mkdir()
        await self.dds(host, "node add-disk", place, "--capacity", f"{LARGE_DISK_TIB}TiB", "--yes")
        node = self._ledger.open_hosts()[host]
        staked = LARGE_DISK_TIB * Params().bond_need_per_tib + node.pool_free + node.pool_locked
        expect(before - await self._balance(host) == staked, "an operator has paid more or less than its stake")
        await self.dds(host, "node set", "--capacity", CAPACITY_BYTES)
        await self.dds(host, "top", "--once")

    async def congestion(self) -> None:
        """A flood pays fees, which are burned. A put keeps to its quote meanwhile, and the next epoch is free again."""
        world = self._world
        user, home = await self._newcomer()
        before = await self._balance(world.founder)
        for _ in range(FLOODS_MAX):
            if not self._moved("traffic"):
                await self.dds(world.founder, "network invite", "--gift", "0.01", "--count", 100, "--yes")
                before -= TOKEN
        fees = before - await self._balance(world.founder)
        expect(0 < fees == self._moved("traffic-burned"), f"a flood has paid {fees}, and another amount was burned")
        with world.stepping():  # it may be refused
            await self._put(user, home, self._file(), *YEAR)
        await world.next_epoch()
        fees = self._moved("traffic")
        await self._store(user, self._file(), *YEAR)
        expect(self._moved("traffic") == fees, "a quiet epoch has fees")

    async def sponsored_reads(self) -> None:
        """A reader without money gets the object. The sponsor gets back all that nodes have not earned."""
        world = self._world
        user, _ = await self._newcomer()
        stored = await self._store(user, self._file(2 * MIB), *YEAR)
        before = await self._balance(world.founder)
        for tokens in range(1, OFFERS_MAX + 2):  # the last displaces the first
            await self.dds(world.founder, "sponsor", stored.content, tokens, "--over", "2d", "--yes")
        await world.next_epoch()
        async with self._small_allowance():
            world.connect(reader := world.new_host("penniless"))
            await self._get(reader, stored)
        await self.dds(world.founder, "sponsor", stored.content, "--stop", "--yes")
        await world.leap(DAY_S + HOUR_S)
        await self.dds(world.founder, "sponsor", stored.content, "--stop", "--yes")
        earned = self._earned("sponsored-reads", 2 * MIB)
        expect(before - await self._balance(world.founder) == earned, "a sponsor has paid more or less than nodes earned")

    async def vouchers(self) -> None:
        """An S3 server pays for its reads without a quote, and the nodes redeem its vouchers."""
        owner = self._users.all[0]
        await self._buckets.put((4 * MIB,))  # debts below 1 MiB wait for more, and three nodes may share the read
        await self._buckets.maintain()
        await self._buckets.stop()
        async with self._small_allowance():
            owner.homes.append(home := await self._users.restore(owner))
            server = await self._buckets.start(home, "--read-limit", 1)
            problem = "the S3 server does not start" if server is None else await self._buckets.check(server)
            expect(not problem, problem)
            await self._buckets.stop()
        self._earned("retrieval", 4 * MIB)

    def _earned(self, event: str, read_bytes: int) -> int:
        """Hedged requests may fetch some fragments twice."""
        earned = self._moved(event)
        expect(0 < earned <= 2 * read_bytes // KIB * Params().retrieval_price, f"nodes earn {earned} for {read_bytes} bytes")
        return earned

    async def _get(self, reader: Host, stored: Object) -> None:
        out = self._users.write({}, "read")
        await self.dds(reader, "get", stored.content, "--out", out)
        expect(out.read_bytes() == stored.files[""], f"{stored.name} reads back with other bytes")

    @asynccontextmanager
    async def _small_allowance(self) -> AsyncIterator[None]:
        """Afterwards the nodes have a day to collect their pay."""
        world = self._world
        settings = {host: host.home.node.config_file.read_bytes() for host in world.nodes}
        await lower_allowance(world)
        yield
        await world.leap(DAY_S + HOUR_S)
        await asyncio.sleep(EXIT_S)
        for host, raw in settings.items():
            world.power_off(host)
            host.home.node.config_file.write_bytes(raw)
        await self._start(*settings)
