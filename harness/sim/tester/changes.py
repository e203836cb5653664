"""How the world changes without a fault: the network grows and shrinks, money runs out, prices move, and time passes."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from dds.ledger.params import Params
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.storage.homes.keyfile import load_key
from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.users import User, Users, account_of, require
from harness.sim.tester.world import DAY_S, HOUR_S, Host

NODES_MAX: Final = 40
JOINING_MAX: Final = 6  # nodes at a time
ABSENCE_DAYS: Final = (1, 2, 8, 20, 35, 100, 400)
EXIT_S: Final = 8.0  # time allowed for an exiting node's handovers
EXIT_EPOCHS: Final = Params().reservation_epochs + 2
WIDENED_NODES_MIN: Final = 7  # network size from which holders widen small objects
WIDENING_EPOCHS: Final = 4  # a heartbeat, the votes and the move
PRICE_FACTORS: Final = (0.25, 4)


class Changes:
    def __init__(self, users: Users, faults: Faults) -> None:
        self.has_new_prices = False  # which may be above the users' limits
        self._users, self._faults = users, faults
        self._world, self._random, self._note = users.world, users.random, users.world.history.note

    async def grow(self, count: int = 0) -> None:
        world = self._world
        count = min(count or self._random.randint(3, JOINING_MAX), NODES_MAX - len(world.nodes))
        await asyncio.gather(*(self._join() for _ in range(count)))

    async def grow_unattended(self) -> None:
        """Users set budgets and go away. Nodes join, and widen their content once the newcomers count as established."""
        world = self._world
        for user in self._users.all:
            await self._users.dds(user.homes[0], "renew", "--auto", "1", "--yes")
            await self._users.dds(user.homes[0], "tier upgrade", "--yes")
        self._note("all users' machines are off while the network grows")
        for home in [home for user in self._users.all for home in user.homes]:
            world.power_off(home)
        await self.grow()
        while len(world.nodes) < WIDENED_NODES_MIN:
            await self.grow()
        await world.leap(Params().vetted_epochs * HOUR_S)
        for _ in range(WIDENING_EPOCHS):
            await world.leap(HOUR_S)
            await asyncio.sleep(EXIT_S)

    async def _join(self) -> None:
        world = self._world
        member, host = world.new_node(), world.nodes[-1]
        world.configure_node(host, member)
        await world.pay(id_text(host.home.identity().public))
        await world.start(host).started()
        await world.dds(host, "node join", "--yes")

    async def shrink(self) -> None:
        """Exit a node gracefully. A day later its disk is discarded, if the node says that this is safe."""
        world = self._world

        async def finish(host: Host) -> None:
            await world.drain()
            await asyncio.sleep(EXIT_S)
            self._note("a day passes")
            await world.leap(EXIT_EPOCHS * HOUR_S)
            await asyncio.sleep(EXIT_S)
            answer = await world.dds(host, "node leave", "--status")
            if answer.ok and answer.results[0]["empty"] and host not in self._faults.out:
                self._note(f"{host.name} has left")
                world.power_off(host)

        if nodes := [each for each in world.nodes if each.is_up and each not in self._faults.out]:
            self._faults.has_changed = True
            if (await world.dds(host := self._random.choice(nodes), "node leave", "--no-wait", "--yes")).ok:
                self._faults.leaving.add(host)
            self._faults.later(lambda: finish(host))

    async def prices(self) -> None:
        self._faults.unsettle_market()
        self.has_new_prices = True
        price = int(Params().price_start * self._random.choice(PRICE_FACTORS))
        for number in range(min(self._world.founding_nodes, JOINING_MAX)):
            await self._world.dds(
                self._world.founder, "stake ask", number, "--price", price, "--wallet", self._world.operator_of(number)
            )

    async def empty_wallet(self) -> None:
        """Empty a wallet, and in half the cases its escrow too."""
        world, (user, home) = self._world, self._users.pick()
        for contract in await self.contracts(home) if self._random.random() < 1 / 2 else ():
            await world.dds(home, "contract withdraw", contract, "all")
        if (shown := await world.dds(home, "wallet show")).ok and (balance := shown.results[0]["balance"]):
            amount = f"{balance // 10**12}.{balance % 10**12:012}"
            await world.dds(home, "wallet send", id_text(self._world.founder.home.identity().public), amount, "--yes")
            self._faults.later(partial(self._refill, user, account_of(home)))

    async def _refill(self, user: User, emptied: str) -> None:
        """A protected root needs money for a revocation."""
        await self._world.pay(user.account)
        if emptied == user.root_account != user.account:
            await self._world.pay(emptied)

    async def manage_money(self) -> None:
        users, (_, home), choice = self._users, self._users.pick(), self._random.randrange(4)
        if choice == 0:
            await users.dds(home, "wallet deposit", 1, "--yes")
            await users.dds(home, "wallet withdraw")
        elif choice == 1:
            geometry = ("custom", "-k", 1, "-m", 2) if users.varies() else ()
            await users.dds(home, "contract open", *geometry, "--deposit", 1, "--term", self._users.term(), "--yes")
        elif contracts := await self.contracts(home):
            if choice == 2:
                await users.dds(home, "contract topup", self._random.choice(contracts), 1, "--yes")
            else:
                await users.dds(
                    home, "contract set", self._random.choice(contracts), self._random.choice(("--renew", "--no-renew"))
                )

    async def payout(self) -> None:
        """The fund pays the founder back, exactly once and only by two thirds."""
        world, founder = self._world, self._world.founder
        await self._faults.end()
        await world.start(world.ledger).started()
        if not (await world.dds(founder, "fund give", 2, "--yes")).ok:
            return
        votes, agreed = require(await world.dds(founder, "ledger votes")).results[0], 0
        weights = {each["operator"]: each["weight"] for each in votes["voters"]}
        for name in dict.fromkeys(map(world.operator_of, range(world.founding_nodes))):
            await world.dds(founder, "fund propose", "identity", 1, "--wallet", name, "--yes")
            agreed += weights.get(id_text(load_key(founder.home.wallets_dir / f"{name}.key").public), 0)
            is_approved = 3 * agreed >= 2 * votes["total_weight"]
            if require(await world.dds(founder, "fund show")).results[0]["balance"] != (2 - is_approved) * TOKEN:
                raise Violation(
                    f"the fund's balance is wrong after {agreed} of {votes['total_weight']} have voted for a payout"
                )
            if is_approved:
                return

    async def contracts(self, home: Host) -> list[str]:
        return [
            each["contract"]
            for result in (await self._world.dds(home, "contract list")).results
            for each in result["contracts"]
        ]

    # -- time; nothing else goes on meanwhile -------------------------------------------------------------------------------

    async def minutes(self) -> None:
        self._note("minutes pass")
        await self._world.leap(self._random.uniform(60, 900))

    async def epochs(self) -> None:
        self._note("an epoch passes with its audits")
        await self._world.pass_epochs(1)

    async def audited_day(self) -> None:
        """Pass a day with audits: long enough for nodes that fail them to be replaced."""
        self._note("more than a day passes with its audits")
        await self._world.pass_epochs(Params().down_epochs + 2 * Params().repair_turn_epochs)

    async def absence(self, choices: tuple[int, ...] = ABSENCE_DAYS) -> None:
        """Let time pass, usually with the users' machines off."""
        world, days = self._world, self._random.choice(choices)
        are_off = days > 8 or self._random.random() < 1 / 2
        self._note(f"{days} days pass" + (" while all users' machines are off" if are_off else ""))
        for home in [home for user in self._users.all for home in user.homes] if are_off else ():
            world.power_off(home)
        await world.leap(days * DAY_S)
