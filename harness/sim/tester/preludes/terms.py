"""Unusual ways in which a term is paid, ended or saved. The run's checks of payments and quotes judge each promise."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

from dds.client.payment.books import read_books
from dds.client.session import open_client
from dds.ledger.records import Course
from dds.node.keep.manifest_keeper import ROUND_S
from dds.primitives.amounts import parse_duration_ms
from dds.primitives.cid import parse_cid
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.protocol.keeping import own_sponsors
from dds.storage.homes.home import write_client_config
from dds.wire.ledger import OpenContract, Pay, Unsponsor
from harness.sim.tester.changes import EXIT_S, WIDENING_EPOCHS
from harness.sim.tester.errands import DAEMON_ROUND_S
from harness.sim.tester.objects import SLOW_UPLINK
from harness.sim.tester.oracle import Object
from harness.sim.tester.preludes.stage import YEAR, Stage, expect
from harness.sim.tester.users import LARGE_BYTES, require
from harness.sim.tester.world import DAY_S, HOUR_S, Host

ODD_EPOCHS: Final = 241  # whose rent is no whole number of base units


class Terms(Stage):
    async def endow_contract(self) -> None:
        """The endowment goes on paying when the publisher has cancelled the contract."""
        world = self._world
        user, home = await self._newcomer()
        stored = await self._store(user, self._file(), *self._narrow(), "--term", ODD_EPOCHS)
        contracts = (await self.dds(home, "contract list"))["contracts"]
        (contract,) = (each["contract"] for each in contracts if each["class_name"].startswith("custom"))
        await self.dds(world.founder, "endow", contract, 1, "--yes")
        await self.dds(home, "contract cancel", contract, "--yes")
        await world.leap(DAY_S)
        expect((await self.dds(home, "contract restore", contract))["segments"] > 0, "a cancellation is not undone")
        await self.dds(home, "contract cancel", contract, "--yes")
        await world.leap(28 * DAY_S)
        expect((await self.dds(world.founder, "stat", stored.content))["term"] == "paid", "an endowed object has ended")
        await self._require_whole(stored)
        self._users.all.remove(user)  # the oracle has no promise for what a cancelled contract keeps

    async def poor_daemon(self) -> None:
        """The account can pay for the small object only, and for the large one later."""
        world = self._world
        user, home = await self._newcomer()
        small = await self._store(user, self._file(LARGE_BYTES[0]), "--term", "3d")
        large = await self._store(user, self._file(2 * MIB), "--term", "3d")
        await self._store(user, self._file(LARGE_BYTES[0]), *YEAR)  # which also pays the catalog that far
        before = await self._balance(home)
        await self._store(user, self._file(LARGE_BYTES[3]), *YEAR)
        cost = before - await self._balance(home)
        await self.dds(home, "renew", small.content, large.content, "--keep", *YEAR)
        await self.dds(home, "renew", "--auto", "off")
        await self._leave_only(home, cost)
        await world.leap(2.5 * DAY_S)
        await self.start_daemon(home)
        for stored, other in (small, large), (large, None):
            await asyncio.sleep(DAEMON_ROUND_S)
            rows = {row["content"]: row for row in (await self.dds(home, "list", "--no-health"))["contents"]}
            stored.extend(world.now_ms() + parse_duration_ms("1y"))
            expect(rows[stored.content]["paid_until_ms"] >= stored.until_ms, f"the daemon has not renewed {stored.name}")
            if other is not None:
                require(await world.pay(user.account))
                await world.leap(2 * HOUR_S)

    async def drained_renewal(self) -> None:
        """The money leaves between a renewal's quote and its payment. What the renewal reports must still be true."""
        user, home = await self._newcomer()
        other = await self._users.restore(user)
        old = await self._store(user, {"old": self._file()[""]}, *YEAR)
        await self._store(user, self._file(), "--term", "4y")  # so that the catalog needs no payment
        new = await self._store(user, {**old.files, "new": self._file()[""]}, *YEAR)
        with self._overtaking((Pay,), lambda: self._leave_only(other, 0)):
            await self._renew(home, new)
        require(await self._world.pay(user.account))
        require(await self._renew(home, new))

    async def shared_contract(self) -> None:
        """Two homes open the same contract, one empties its escrow, and a put joins and seals a stranger's data."""
        user, home = await self._newcomer()
        user.homes.append(other := await self._users.restore(user))
        with self._overtaking((OpenContract,), lambda: self._put(user, other, self._file(), *YEAR)):
            await self._store(user, self._file(), *YEAR)
        await self.dds(home, "contract topup", (await self._changes.contracts(home))[0], 1, "--yes")
        with self._overtaking((Pay,), lambda: self._empty_escrows(other)):
            await self._put(user, home, self._file(), *YEAR)
        foreign = await self._store(self._users.all[0], self._file(), *YEAR)
        await self._store(user, foreign.files, "--term", "2y")
        await self._store(user, self._file(), "--sealed", *YEAR)

    async def funded_upgrade(self) -> None:
        """The network grows, and objects keep their terms and escrows in other geometries."""
        user, home = await self._newcomer()
        await self._store(user, self._file(), "--term", "2y")
        moving = await self._store(user, self._file(), *self._narrow(), *YEAR)
        other = await self._users.restore(user)

        async def top_up() -> None:
            for contract in await self._changes.contracts(other):
                await self.dds(other, "contract topup", contract, 1, "--yes")

        await top_up()
        await self._changes.grow(4)
        await self._world.next_epoch()
        with self._overtaking((Pay,), top_up):
            await self.dds(home, "tier upgrade", "--yes")
        await self.dds(home, "tier move", moving.content, "--to", "custom", "-k", 2, "-m", 2, "--term", "3y", "--yes")

    async def archived_repack(self) -> None:
        """Nodes have archived a segment, of which a part is then removed. Only the user's own contract may go on paying."""
        user, home = await self._newcomer(is_backed_up=False)
        write_client_config(home.home.config_file, replace(home.home.client_config(), archive="6+6"))
        files = {name: self._random.randbytes(LARGE_BYTES[1]) for name in "ab"}
        whole = await self._store(user, files, *self._narrow(), *YEAR)
        await self._store(user, {"a": files["a"]}, *self._narrow(), *YEAR)
        await self.dds(home, "tier auto", "--budget", 1, "--after", 1, "--rent-limit", 300, "--yes")
        for _ in range(WIDENING_EPOCHS):
            await self._world.leap(HOUR_S)
            await asyncio.sleep(EXIT_S)
        expect(self._world.history.counts["ledger: segment-moved"] > 0, "an unread object is not archived")
        await self._remove(user, home, whole)
        await self.dds(home, "compact", "--purge", "--yes")
        for segment in self._ledger.segments():
            expect(sum(each.course != Course.LEAVING for each in segment.sponsors) <= 1, "a repacked segment is paid twice")

    async def shorter_notice(self) -> None:
        """It begins only when the former period is over, so a thief of the key gains nothing by it."""
        world = self._world
        user, home = await self._newcomer()
        stored = await self._store(user, self._file(), *YEAR)
        await self.dds(home, "wallet notice", "2d", "--yes")
        for days, pause_days in (13, 2), (1, 0):
            await self._remove(user, home, stored)
            await world.leap(days * DAY_S)
            await self.dds(home, "restore", stored.content, "--yes")
            stored.is_stored.begin(True).acknowledge()
            await world.leap(pause_days * DAY_S)
        dropped = await self._store(user, self._file(), *YEAR)
        await self._remove(user, home, dropped)
        await world.leap(3 * DAY_S)
        rows = (await self.dds(home, "list", "--removed"))["removed"]
        expect(all(row["content"] != dropped.content for row in rows), "a notice of two days lasts three")
        await self.dds(home, "wallet notice", "14d", "--yes")

    async def wrong_release(self) -> None:
        """A script with the user's key ends the rent of listed objects. The daily check or a repair takes that back."""
        user, home = await self._newcomer()
        user.is_tidy = False
        await self._end_rent(home, await self._store(user, self._file(), *YEAR))
        await self.dds(home, "catalog check", "--repair", "--yes")
        await self._end_rent(home, await self._store(user, self._file(), *YEAR))
        await self._world.leap(self._random.randint(1, 12) * DAY_S)
        await self._world.dds(home, "doctor")

    async def revive_stripes(self) -> None:
        """An object expires while a stranger pays for one stripe of its segment."""
        user, home = await self._newcomer()
        files = {name: self._random.randbytes(LARGE_BYTES[3]) for name in "abcd"}
        whole = await self._store(user, files, *self._narrow(), "--term", "1d", "--index")
        part = await self._store(user, {"a": files["a"]}, *self._narrow(), "--term", "1d")
        await self.dds(self._world.founder, "renew", part.content, *YEAR, "--yes")
        await self._world.leap(3 * DAY_S)
        require(await self._renew(home, whole))

    async def outlived_copy(self) -> None:
        """Homes that share only a key store one object in different segments. The newest copy ends first."""
        world = self._world
        user, home = await self._newcomer(is_backed_up=False)
        files = {name: self._random.randbytes(LARGE_BYTES[0]) for name in "ab"}
        for term in "1y", "1d", "2y", "1d":
            if term == "1d":
                await self._put(user, home, {"a": files["a"]}, "--term", term, "--dedup", "off")
            await self._put(user, home, files, "--term", term, "--dedup", "home")
            user.homes.append(home := await self._users.restore(user))
        await world.leap(28 * DAY_S)
        for _ in range(3):
            await world.leap(ROUND_S + 1)
            await asyncio.sleep(EXIT_S)

    async def stray_manifest(self) -> None:
        """An operator deletes the manifests of a key that only reuses a stranger's data. The other holders keep them."""
        user, home = await self._newcomer()
        write_client_config(home.home.config_file, replace(home.home.client_config(), host=home.machine.ip))
        stored = await self._store(user, self._file(LARGE_BYTES[3]), *YEAR, *SLOW_UPLINK)  # and it serves that meanwhile
        owner = self._users.all[0]
        await self._store(owner, stored.files, "--term", "2y")
        host = (await self._holders(stored))[0]
        self._world.power_off(host)
        await self.dds(host, "node usage", "--release", owner.account, "--release", user.account)
        await self._start(host)
        await self._require_whole(stored)

    async def _end_rent(self, home: Host, stored: Object) -> None:
        async def script() -> None:
            async with open_client(home.home) as client:
                key = client.network.key
                (needs,) = client.catalog.terms.needs([parse_cid(stored.content)]).values()
                books = await read_books(client.ledger(), key.public, needs, client.network.now_ms)
                for at in needs:
                    for each in own_sponsors(books, at):
                        await client.ledger().submit(key, Unsponsor(each.contract, [at]))

        self._note(f"a script ends the rent of {stored.name}")
        await self._script(home, script())

    async def _leave_only(self, home: Host, units: int) -> None:
        tokens, rest = divmod(await self._balance(home) - units, TOKEN)
        await self.dds(
            home, "wallet send", id_text(self._world.founder.home.identity().public), f"{tokens}.{rest:012}", "--yes"
        )

    async def _empty_escrows(self, home: Host) -> None:
        for contract in await self._changes.contracts(home):
            await self._world.dds(home, "contract withdraw", contract, "all")
