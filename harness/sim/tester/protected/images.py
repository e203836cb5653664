"""A machine is restored from an old image of its disk, perhaps with a former key, and its user goes on working there."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from harness.sim.tester.objects import SLOW_UPLINK, Objects
from harness.sim.tester.protected.hints import Hints
from harness.sim.tester.sites import Sites
from harness.sim.tester.users import LARGE_BYTES, User, Users, account_of
from harness.sim.tester.world import Host

DURING_PUT_CHANCE: Final = 0.5
ERASE_CHANCE: Final = 0.4  # of what that put has stored
LAST_TRIPS: Final = 16  # one-way trips between regions, from a put's payment until its catalog is synchronized
POLL_S: Final = 0.02
WORK_STEPS: Final = 3


@dataclass(frozen=True, slots=True)
class Image:
    home: Host
    snapshot: Path


class Images(Objects):
    def __init__(self, users: Users, hints: Hints, user: User) -> None:
        super().__init__(users)
        self._hints = hints
        self._user = user
        self._images: list[Image] = []

    async def take(self) -> None:
        """Some images have the job of a put that has paid for a segment, or its unsent entry. The put finishes afterwards."""
        history = self._world.history
        home = self._random.choice(self._user.homes)
        putting = None
        if self._random.random() < DURING_PUT_CHANCE:
            paid = len(history.payers)
            files = {name: self._random.randbytes(LARGE_BYTES[3]) for name in "ab"}
            putting = asyncio.create_task(self._put(self._user, home, files, "--term", "2y", *SLOW_UPLINK))
            while not putting.done() and len(history.payers) == paid:
                await asyncio.wait([putting], timeout=POLL_S)
            await asyncio.wait([putting], timeout=self._random.uniform(0, LAST_TRIPS) * self._world.network.distance_s)
            history.counts["disk images taken during a put"] += not putting.done()
        history.note(f"{home.name}: an image of its disk is taken")
        self._images.append(Image(home, self._world.snapshot(home)))
        if putting is None:
            return
        stored = await putting
        if stored.content and self._random.random() < ERASE_CHANCE:
            await self._remove(self._user, home, stored, erases=True)

    async def restore(self) -> None:
        user = self._user
        world = self._world
        if not self._images:
            return
        image = self._random.choice(self._images)
        home = image.home
        world.history.note(f"{home.name} is restored from an old image")
        user.lose_records()
        world.restore(home, image.snapshot)
        if home not in user.homes:
            user.homes.append(home)
        key = "the current key" if account_of(home) == user.account else "a revoked key"
        key = "the root" if account_of(home) == user.root_account != user.account else key
        world.history.counts[f"disk images restored with {key}"] += 1
        await self._work(home)

    async def _work(self, home: Host) -> None:
        async def abandon() -> None:
            await self._hints.abandon_jobs(home)

        async def protect() -> None:
            if self._user.root_options:
                await self._hints.protect(home)

        steps = self.put, self.post, self.remove, self.compact, Sites(self._users).publish, abandon, abandon, protect
        self._users.focus = self._user, home
        for step in self._random.sample(steps, WORK_STEPS):
            await step()
        self._users.focus = None

    def _home_of(self, user: User, stored: object) -> Host:
        return self._users.pick()[1]
