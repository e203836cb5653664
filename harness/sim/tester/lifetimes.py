"""Steps that take one object through an extension, a repack or its expiry. Random steps seldom get that far with one object."""

from __future__ import annotations

from itertools import count
from typing import Final

from dds.ledger.params import Params
from harness.sim.tester.changes import Changes
from harness.sim.tester.faults import Faults
from harness.sim.tester.mishaps import Mishaps
from harness.sim.tester.objects import Objects
from harness.sim.tester.oracle import Object
from harness.sim.tester.users import LARGE_BYTES, Users
from harness.sim.tester.world import HOUR_S, Host

LONG_TERMS: Final = ("3y", "4y")


class Lifetimes(Objects):
    """Each step runs alone."""

    def __init__(self, users: Users, faults: Faults, mishaps: Mishaps) -> None:
        super().__init__(users)
        self._faults = faults
        self._mishaps = mishaps
        self._visits = count()

    async def extend(self) -> None:
        """Renew an object whose segments end on different dates."""
        user, home = self._users.pick()
        old = await self._put(user, home, {"old": self._large()}, "--term", self._users.term())
        new = await self._put(user, home, {**old.files, "new": self._large()}, "--term", self._users.term())
        await self._renew(home, new)

    async def repack(self) -> None:
        """Two objects with different terms keep parts of a third, which is removed."""
        user, home = self._users.pick()
        files = {name: self._random.randbytes(self._random.choice(LARGE_BYTES[:2])) for name in "abc"}
        whole = await self._put(user, home, files, "--term", LONG_TERMS[-1])
        for name, term in zip("ab", (self._users.term(), LONG_TERMS[0]), strict=True):
            await self._put(user, home, {name: files[name], "own": self._large()}, "--term", term)
        if whole.content:
            await self._remove(user, home, whole)
        await self._users.dds(home, "compact", "--purge", "--yes")

    async def collect(self) -> None:
        """Stores fill up with expired, released and paid shares. An upload needs room, and then the notice runs out."""
        world = self._world
        user, home = self._users.pick()
        changes = Changes(self._users, self._faults)
        await self._leave_expiring()
        if (removed := await self._put(user, home, {"": self._large()}, "--term", LONG_TERMS[0])).content:
            await self._remove(user, home, removed, erases=self._random.random() < 1 / 2)
        await changes.absence((2,))
        await world.leap((Params().release_epochs + 1) * HOUR_S)
        await self._mishaps.fill(self._faults.sound_nodes(), LARGE_BYTES[1])
        await self._put(user, home, {"": self._random.randbytes(LARGE_BYTES[-1])}, "--term", LONG_TERMS[0])
        await self._faults.end()
        await changes.absence((22,))

    async def _leave_expiring(self) -> None:
        """A visitor turns automatic renewal off, stores for a day, and never returns."""
        world = self._world
        world.connect(home := world.new_host(f"visitor-{next(self._visits)}"))
        visitor = await self._users.add(home.name, home)
        await world.pay(visitor.account)
        await world.dds(home, "renew", "--auto", "off")
        for _ in range(2):
            await self._put(visitor, home, {"": self._random.randbytes(LARGE_BYTES[-1])}, "--term", "1d")
        self._users.all.remove(visitor)

    async def _renew(self, home: Host, stored: Object) -> None:
        if stored.content:
            answer = await self._users.dds(home, "renew", stored.content, "--term", self._random.choice(LONG_TERMS), "--yes")
            for row in answer.results[0]["contents"] if answer.ok else ():
                if row["content"] == stored.content and not row["problem"]:
                    stored.extend(row["after_ms"])

    def _large(self) -> bytes:
        return self._random.randbytes(self._random.choice(LARGE_BYTES))
