"""A crowd reads a user's objects. They are boosted, other steps meet the boost, and it ends while the user is away."""

from __future__ import annotations

import asyncio
from typing import Final

from dds.ledger.params import Params
from dds.protocol.tiering import BOOST_MS
from dds.storage.homes.policy_file import default_policy_text
from harness.sim.tester.changes import EXIT_S, Changes
from harness.sim.tester.faults import Faults
from harness.sim.tester.objects import Objects
from harness.sim.tester.users import User, Users
from harness.sim.tester.world import HOUR_S, Host

READS: Final = 5  # of each object; the user's policy asks for fewer than the built-in one, which would take long
POLICY: Final = default_policy_text().replace("reads_per_day_min = 100", "reads_per_day_min = 3")
OBJECTS_MAX: Final = 2
BUDGETS: Final = ("0.1", "0.1", "0.00000005")  # tokens; the last is enough for about one post
MOVE_EPOCHS: Final = 3  # a heartbeat, the daemon's order and the move


class Crowds:
    def __init__(self, users: Users, objects: Objects, faults: Faults, changes: Changes) -> None:
        self._users, self._objects, self._faults, self._changes = users, objects, faults, changes
        self._world, self._random = users.world, users.random

    async def gather(self) -> None:
        world, user = self._world, self._users.all[0]
        home = user.homes[0]
        await self._post(home)
        home.home.policy_file.write_text(POLICY)
        budget = await self._users.dds(home, "tier auto", "--budget", self._random.choice(BUDGETS), "--yes")
        needed = 2 * (max(2, self._users.losses_survived) + 2)
        if is_small := len(world.nodes) < needed:
            while len(world.nodes) < needed:
                await self._changes.grow()
            await self._away(Params().vetted_epochs * HOUR_S)
        else:
            await self._post(home)  # which stays in the log
        world.connect(crowd := world.new_host("crowd", 1))
        for each in [each for each in user.promises.objects.values() if each.content][-OBJECTS_MAX:] * READS:
            await world.dds(crowd, "get", each.link, "--out", self._users.write({}, "read"))
        if is_small:  # a daemon would upgrade the objects instead, which takes the new nodes
            await self._users.dds(home, "tier auto", "--yes", is_valid=budget.ok)
        else:
            await self._objects.start_daemon(home)
        await self._moves()
        if boosted := await self._boosted(user):
            world.history.counts["objects boosted"] += boosted
            self._faults.later(lambda: self._disperse(user))

    async def _post(self, home: Host) -> None:
        await self._objects.post()
        await self._world.dds(home, "list", "--no-health")  # another home may have put it

    async def _disperse(self, user: User) -> None:
        await self._world.drain()
        await self._away(BOOST_MS / 1000)
        await self._moves()
        self._world.history.counts["crowds whose boosts ended"] += await self._boosted(user) == 0

    async def _away(self, seconds: float) -> None:
        world = self._world
        world.history.note(f"{seconds / HOUR_S:.0f} hours pass while all users' machines are off")
        for home in [home for user in self._users.all for home in user.homes]:
            world.power_off(home)
        await world.leap(seconds)

    async def _moves(self) -> None:
        for _ in range(MOVE_EPOCHS):
            await self._world.leap(HOUR_S)
            await asyncio.sleep(EXIT_S)

    async def _boosted(self, user: User) -> int | None:
        if not (answer := await self._world.dds(user.homes[0], "tier status")).ok:
            return None
        return sum(bool(row["automatic"] and row["automatic"]["boosted"]) for row in answer.results[0]["contents"])
