"""When the owner of a protected run protects, revokes and restores disk images, between the run's other steps.

Each event runs alone, but during whatever faults there are.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from harness.sim.tester.buckets import Buckets
from harness.sim.tester.faults import Faults
from harness.sim.tester.protected.hints import Hints
from harness.sim.tester.protected.images import Images
from harness.sim.tester.protected.successions import Successions
from harness.sim.tester.repertoire import Step
from harness.sim.tester.users import Users

AT_ONCE_CHANCE: Final = 0.5  # that the owner protects before storing anything
LATE_STEPS_MAX: Final = 3  # otherwise before one of the first so many steps
IMAGE_CHANCE: Final = 0.6  # before each succession
REVOCATIONS: Final = (0, 1, 1, 1, 2)  # in a run
FORGOTTEN_CHANCE: Final = 0.6  # that a run which restores the ledger backs it up just before a succession
RESTORE_CHANCE: Final = 0.5  # that a run restores an image


class Protection:
    def __init__(self, users: Users, faults: Faults, buckets: Buckets) -> None:
        self._world = users.world
        self._random = users.stream("protection")
        self._faults = faults
        self._user = users.all[0]
        hints = Hints(users, faults, self._user)
        self._images = Images(users, hints, self._user)
        self._successions = Successions(users, faults, buckets, hints)
        self._due: list[tuple[int, Callable[[], Awaitable[None]]]] = []  # each with the step before which it happens
        self._step = 0
        self._events: list[Step] = []

    async def begin(self) -> None:
        """Call before anything is stored, if the ledger's rules have working keys."""
        if self._random.random() < AT_ONCE_CHANCE:
            await self._alone(self._protect)

    def plan(self, steps: int, events: list[Step]) -> None:
        """Spread its events over so many steps. `events`: the run's faults; it may take the restore of the ledger from them."""
        self._events = events
        random = self._random
        first = 0
        if not self._user.root_options:
            first = random.randint(0, min(LATE_STEPS_MAX, steps // 2))
            self._due.append((first, self._protect))
        self._due += [(random.randint(min(first + 1, steps), steps), self._revoke) for _ in range(random.choice(REVOCATIONS))]
        if random.random() < RESTORE_CHANCE:
            taken = random.randint(first, max(first, steps - 1))
            self._due += [(taken, self._images.take), (random.randint(min(taken + 1, steps), steps), self._images.restore)]

    async def step(self) -> None:
        """Call before each planned step, and after the last."""
        for at, event in self._due:
            if at == self._step:
                await self._alone(event)
        self._step += 1
        self._successions.note_moment()

    async def _alone(self, event: Callable[[], Awaitable[None]]) -> None:
        await self._world.drain()
        with self._world.stepping():
            await event()

    async def _protect(self) -> None:
        await self._succeed(self._successions.protect)

    async def _revoke(self) -> None:
        if self._user.root_options:
            await self._succeed(self._successions.revoke)

    async def _succeed(self, succession: Callable[[], Awaitable[None]]) -> None:
        if self._random.random() < IMAGE_CHANCE:
            await self._images.take()
        if self._faults.ledger_restored in self._events and self._random.random() < FORGOTTEN_CHANCE:
            self._events[:] = [each for each in self._events if each != self._faults.ledger_restored]
            self._world.history.counts["changes of keys that the ledger will forget"] += 1
            await self._faults.ledger_restored()
        await succession()
