"""Mistakes and their undoing: at once or on day 13, from any home, and with a restore that may be killed first.

What a restore acknowledges is promised again, until the date that it had.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from dds.runtime.dates import iso_text
from harness.sim.tester.buckets import BUCKET, Buckets
from harness.sim.tester.changes import Changes
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.objects import PUT_OPTIONS, Objects
from harness.sim.tester.oracle import Site
from harness.sim.tester.sites import Sites
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, User, Users
from harness.sim.tester.world import Answer, Host, World

LATE_DAYS: Final = 13
LATE_CHANCE: Final = 0.4
KILL_CHANCE: Final = 0.3
KILL_TRIPS_MAX: Final = 40  # one-way trips between regions; a restore takes about as many
MOMENT_S: Final = 1.5  # times are given in whole seconds
PERIODS: Final = ("14d", "20d", "60d")  # none is shorter than the default
TERM: Final = "1y"
Restore = Callable[[float | None], Awaitable[Answer]]  # is given when to kill it


async def moment_of(world: World) -> str:
    """A time for `--at` that is after all earlier steps, and before all later ones."""
    await asyncio.sleep(MOMENT_S)
    moment = iso_text(world.now_ms())
    await asyncio.sleep(MOMENT_S)
    return moment


class Undoing(Objects):
    """Each step runs alone, but during whatever faults there are."""

    def __init__(self, users: Users, faults: Faults, sites: Sites, buckets: Buckets) -> None:
        super().__init__(users)
        self._faults = faults
        self._sites = sites
        self._buckets = buckets

    async def set_notice(self) -> None:
        await self._users.dds(self._users.pick()[1], "wallet notice", self._random.choice(PERIODS), "--yes")

    async def undo_removal(self) -> None:
        """The bytes are new, so that no other promise is removed with them, but a tree may share a file."""
        random = self._random
        user, home = self._users.pick()
        size = random.choice(SMALL_BYTES[2:4] + LARGE_BYTES)
        files = self._users.tree() if random.random() < 1 / 3 else {"": random.randbytes(size)}
        is_post = "" in files and size in SMALL_BYTES
        stored = await self._put(
            user, home, files, *(("--append-log",) if is_post else (*random.choice(PUT_OPTIONS), "--term", TERM))
        )
        if not stored.content:
            return
        moment = await moment_of(self._world)
        erases = random.random() < 1 / 3
        calm = self._users.calm()
        removal = await self._remove(user, home, stored, erases=erases)
        is_final = erases and "cannot be undone" in removal.stderr and not self._users.stayed(calm)
        if is_final or any(stored.is_stored.allowed()):
            return
        home = await self._later(user, home, is_shared=stored.only_listed_in is None)
        calm = self._users.calm()
        listing = await self._world.dds(home, "list", "--removed")
        if self._users.stayed(calm) and not any(
            row["content"] == stored.content for each in listing.results for row in each["removed"]
        ):
            raise Violation(f"{stored.name} is not listed as removed")
        ways: list[tuple[str, ...]] = [(stored.content,), (stored.content, "--term", "2y")]
        if not user.promises.clock_error_ms:
            ways.append((stored.content, "--at", moment))
            if user.is_tidy and not (user.promises.bucket.until_ms or user.promises.uploads.until_ms):
                ways.append(("--at", moment))
        words = *random.choice(ways), *["--erased"] * erases
        name = next(
            (row["name"] for each in listing.results for row in each["removed"] if row["content"] == stored.content), ""
        )
        if name and stored.has_own_name:
            words = tuple(name if each == stored.content else each for each in words)
        write = stored.is_stored.begin(True)
        answer = await self._restore(
            home, lambda kill_s: self._world.dds(home, "restore", *words, "--yes", kill_after_s=kill_s)
        )
        if answer is not None:
            stored.extend(answer.results[0]["ends_ms"].get(stored.content))
            stored.only_listed_in = home.disk
            write.acknowledge()
            if user.is_backed_up:
                await self._users.synchronize(user, home)

    async def undo_publication(self) -> None:
        """A site goes back to a version that its history has dropped."""
        user, home = self._users.pick()
        site = Site(name=f"site-{len(user.promises.sites)}")
        user.promises.sites[site.name] = site
        await self._sites.publish_files(site, home, good := self._users.tree(), TERM)
        moment = await moment_of(self._world)
        await self._sites.publish_files(site, home, self._users.tree(), TERM, keep=1)
        if len(site.versions) < len(site.tried) or user.promises.clock_error_ms:
            return
        home = await self._later(user, home, is_shared=user.is_backed_up and user.is_tidy)
        write = site.shows.begin(good)
        if await self._restore(
            home, lambda kill_s: self._world.dds(home, "restore", site.name, "--at", moment, "--yes", kill_after_s=kill_s)
        ):
            write.acknowledge()

    async def undo_in_bucket(self) -> None:
        """Keys are overwritten and deleted. A key whose value was in doubt at that moment stays so."""
        user = self._users.all[0]
        buckets = self._buckets
        bucket = user.promises.bucket
        for sizes in SMALL_BYTES, LARGE_BYTES:
            await buckets.put(sizes)
        moment = await moment_of(self._world)
        before = {register: register.allowed() for register in bucket.keys.values()}
        for step in self._random.sample((buckets.delete, buckets.delete, buckets.overwrite, buckets.maintain), 4):
            await step()
        if user.promises.clock_error_ms or all(None in values for values in before.values()):
            return
        await buckets.stop()
        home = await self._later(user, self._random.choice(user.homes), is_shared=True)
        if not bucket.is_promised(self._world.now_ms()):
            return
        self._world.power_off(home)  # a server that was left running there would be in the way
        await self._world.dds(home, "list", "--removed", "--bucket", BUCKET)
        writes = [[register.begin(each) for each in values if each is not None] for register, values in before.items()]
        words = "--bucket", BUCKET, "--at", moment
        if await self._restore(home, lambda kill_s: self._world.dds(home, "restore", *words, "--yes", kill_after_s=kill_s)):
            for begun, values in zip(writes, before.values(), strict=True):
                for write in begun if None not in values else ():
                    write.acknowledge()

    async def _later(self, user: User, home: Host, *, is_shared: bool) -> Host:
        """Perhaps let the days pass. Returns the home that restores."""
        if self._random.random() < LATE_CHANCE:
            await Changes(self._users, self._faults).absence((LATE_DAYS,))
        if is_shared and user.is_backed_up and self._random.random() < 1 / 2:
            home = await self._users.restore(user)
            user.homes.append(home)
        return home

    async def _restore(self, home: Host, restore: Restore) -> Answer | None:
        """Repeat it after a kill, and once more when the faults are over. Returns None if it fails with an excuse."""
        world = self._world
        if self._random.random() < KILL_CHANCE:
            await restore(self._random.uniform(0, KILL_TRIPS_MAX * world.network.distance_s))
        if not self._users.calm():
            self._users.interrupted(home)
        if not (answer := await restore(None)).ok and not self._users.calm():
            disk = home.disk
            await self._faults.end()
            await world.leap(SETTLING_S + 1)
            if home.disk is not disk or self._faults.rollbacks:
                return None
            answer = await restore(None)
        if not answer.ok and self._users.calm():
            raise Violation(f"a restore fails on a healthy network: {answer.error or answer.results}")
        world.history.counts["mistakes undone"] += answer.ok
        return answer if answer.ok else None
