"""Rare ways to delete, release or pay, each with what must come before it. `make reach` shows which are still missing."""

from __future__ import annotations

import asyncio
import shutil
from typing import Final

from dds.ledger.params import Params
from dds.primitives.amounts import parse_duration_ms
from harness.sim.tester.changes import EXIT_S, Changes
from harness.sim.tester.faults import Faults
from harness.sim.tester.objects import Objects
from harness.sim.tester.oracle import Site
from harness.sim.tester.sites import Sites
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, User, Users
from harness.sim.tester.world import DAY_S, Host

ERRANDS: Final = (
    "revive", "report_loss", "rename_post", "reencode", "take_money_back", "endow_site", "restore_neighbour", "renew_by_daemon",
)  # fmt: skip
DAEMON_ROUND_S: Final = 90.0  # until a daemon that has just started has renewed what is due
MOVING_NODES_MIN: Final = 7
LOSS_EPOCHS: Final = 3  # until a loss is reported and repaired


class Errands(Objects):
    """Each runs alone, when the temporary faults are over."""

    def __init__(self, users: Users, faults: Faults) -> None:
        super().__init__(users)
        self._faults = faults
        self._changes = Changes(users, faults)

    async def _newcomer(self, *, is_backed_up: bool = True) -> tuple[User, Host]:
        """Nothing renews this user's objects, whatever budgets and escrows the others have."""
        home = self._world.new_host("newcomer")
        self._world.connect(home)
        user = await self._users.add("newcomer", home, is_backed_up=is_backed_up)
        await self._world.pay(user.account)
        await self._world.dds(home, "renew", "--auto", "off")
        return user, home

    async def renew_by_daemon(self) -> None:
        user, home = await self._newcomer()
        stored = await self._put(user, home, {"": self._random.randbytes(LARGE_BYTES[1])}, "--term", "3d")
        if stored.content:
            marked = await self._users.dds(home, "renew", stored.content, "--keep", "--term", "1y")
            await self._users.dds(home, "renew", "--auto", "off")
            await self._world.leap(2.5 * DAY_S)
            if await self.start_daemon(home):
                await asyncio.sleep(DAEMON_ROUND_S)
                if marked.ok:  # no command shows this date, so only the daemon can have paid for it
                    stored.extend(self._world.now_ms() + parse_duration_ms("1y"))

    async def revive(self) -> None:
        user, home = await self._newcomer()
        stored = await self._put(user, home, {"": self._random.randbytes(LARGE_BYTES[1])}, "--term", "1d")
        if stored.content:
            await self._changes.absence((3, 8))
            answer = await self._users.dds(home, "renew", stored.content, "--term", "1y", "--yes")
            for row in answer.results[0]["contents"] if answer.ok else ():
                if row["content"] == stored.content and not row["problem"]:
                    stored.extend(row["after_ms"])
                    stored.is_stored.begin(True).acknowledge()

    async def report_loss(self) -> None:
        """A node forfeits its collateral, which pays for the repair."""
        world = self._world
        await self._changes.grow(1)
        await world.pass_epochs(1)
        for host in self._faults.to_damage():
            world.history.note(f"{host.name} loses its store")
            world.power_off(host)
            shutil.rmtree(host.home.node.store_dir)
            await world.dds(host, "node lost", "--report")
            await world.start(host).started()
            await asyncio.sleep(EXIT_S)
            await world.pass_epochs(LOSS_EPOCHS)

    async def rename_post(self) -> None:
        user, home = self._users.pick()
        files = {"": self._random.randbytes(SMALL_BYTES[2])}
        first, _ = [await self._put(user, home, files, "--append-log") for _ in range(2)]
        if first.has_own_name:
            await self._remove(user, home, first, by_name=True)

    async def reencode(self) -> None:
        if (lacking := MOVING_NODES_MIN - len(self._world.nodes)) > 0:
            await self._changes.grow(lacking)
        self._users.losses_survived = min(2, self._users.losses_survived)
        await self.move()

    async def take_money_back(self) -> None:
        """Lock money in every way that has a waiting period, and collect it. The run's last check adds it all up."""
        world = self._world
        founder = world.founder
        operator = "--wallet", world.operator_of(0)
        await world.dds(founder, "wallet send", operator[1], 10, "--yes")
        await world.dds(founder, "stake bond", 2, *operator, "--yes")
        await world.dds(founder, "stake unbond", 1, *operator)
        await world.dds(founder, "stake fund", 0, 2, *operator, "--yes")
        await world.dds(founder, "stake drain", 0, 1, *operator)
        await world.dds(founder, "wallet deposit", 1, "--yes")
        await world.dds(founder, "wallet withdraw")
        for opened in (await world.dds(founder, "contract open", "hot", "--deposit", 1, "--yes")).results:
            await world.dds(founder, "contract cancel", opened["contract"], "--yes")
        if sponsored := await self._of_anybody():
            await world.dds(founder, "sponsor", sponsored.content, "0.01", "--over", "2d", "--yes")
        await self._changes.absence((Params().unbonding_epochs // 24 + 1,))
        await world.dds(founder, "stake release", *operator)
        await world.dds(founder, "wallet withdraw")
        if sponsored:
            await world.dds(founder, "sponsor", sponsored.content, "--stop", "--yes")

    async def endow_site(self) -> None:
        """An endowed site gets a new version, goes back, and is published by a build key that is then revoked."""
        users = self._users
        user, home = users.pick()
        sites = Sites(users)
        site = Site(name=f"site-{len(user.promises.sites)}")
        user.promises.sites[site.name] = site
        await sites.publish_files(site, home, users.tree(), users.terms[0])
        if not site.address:
            return
        await users.dds(home, "endow", site.address, "0.001", "--yes")
        await sites.publish_files(site, home, users.tree(), users.terms[0])
        await sites.roll_back_once(site, home)
        builder = self._world.new_host(f"builder-{len(self._world.network.machines)}")
        if (await users.dds(home, "site key", site.name, "--out", builder.home.root, "--budget", 5)).ok:
            await sites.publish_files(site, builder, users.tree(), users.terms[0])
            await users.dds(home, "site revoke", site.name, "--yes")

    async def restore_neighbour(self) -> None:
        """A removed object comes back, although its segment also holds an erased one."""
        user, home = self._users.pick()
        files = {name: self._random.randbytes(LARGE_BYTES[0]) for name in "ab"}
        erased = await self._put(user, home, files, "--term", "1y")
        wanted = await self._put(user, home, {"a": files["a"]}, "--term", "1y")
        if erased.content and wanted.content:
            await self._remove(user, home, wanted)
            await self._remove(user, home, erased, erases=True)
            write = wanted.is_stored.begin(True)
            if (await self._users.dds(home, "restore", wanted.content, "--yes")).ok:
                wanted.only_listed_in = home.disk
                write.acknowledge()
