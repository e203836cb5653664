"""A user with a working key does what a failed command advises, and nothing else gives a home the current key."""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from typing import Final

from harness.sim.tester.changes import Changes
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.objects import Objects
from harness.sim.tester.users import KEY_NAME, LARGE_BYTES, User, Users
from harness.sim.tester.world import HOUR_S, Answer, Host

GIVE_UP: Final = "--give-up-unreachable"
GIVING_UP: Final = ("key protect", "key revoke", "publish", "s3 repair", "gateway repair")  # the commands that take it
NO_STORAGE: Final = re.compile(r"nodes are needed|needs \d+ storage nodes")
TRIES_MAX: Final = 3  # of a succession, each after the hint of the one before


class Hints(Objects):
    def __init__(self, users: Users, faults: Faults, user: User) -> None:
        super().__init__(users)
        self._faults = faults
        self._user = user
        self.has_waited = False  # for the faults to end; a node that is still offline is gone for good
        self._locks: dict[Host, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._world.follow_hint = self._follow
        faults.on_end.append(self.update_homes)

    async def _follow(self, home: Host, command: str, answer: Answer) -> tuple[str, ...]:
        """Returns the words with which the command is to be repeated, if any."""
        user = self._user
        if not user.root_options or not (home in user.homes or home in user.new_homes):
            return ()
        if GIVE_UP in answer.stderr and command in GIVING_UP and (self._faults.are_all_online or self.has_waited):
            self.count(GIVE_UP)
            return (GIVE_UP,)
        if command.startswith("key ") or self._locks[home].locked():
            return ()
        async with self._locks[home]:
            if "dds key use" in answer.stderr:
                await self._use_new_key(home)
            elif "dds key protect" in answer.stderr:
                self.count("key protect")
                await self.protect(home)
        return ()

    def count(self, hint: str) -> None:
        self._world.history.note(f"  {self._user.name} follows the hint: {hint}")
        self._world.history.counts[f"hints followed: {hint}"] += 1

    async def _use_new_key(self, home: Host) -> None:
        world = self._world
        self.count("key use")
        trusted = world.new_host(f"trusted-{len(world.network.machines)}")
        added = await world.dds(trusted, "key add", KEY_NAME, *self._user.root_options)
        if added.ok:
            path = self._users.write({"": added.results[0]["key"].encode()}, "key")
            self.stop_servers(home)
            await world.dds(home, "key use", path)

    async def protect(self, home: Host, kill_after_s: float | None = None) -> Answer:
        """The manual says to stop the home's servers first."""
        self.stop_servers(home)
        words = "--name", KEY_NAME, *self._user.root_options, "--yes"
        for _ in range(TRIES_MAX):
            answer = await self._world.dds(home, "key protect", *words, kill_after_s=kill_after_s)
            if not await self.remove_obstacle(home, answer):
                break
        return answer

    async def remove_obstacle(self, home: Host, answer: Answer) -> bool:
        """Do what a failed succession asks for. Returns whether it asked for anything."""
        if answer.ok:
            return False
        if "dds job abandon" in answer.stderr:
            self.count("job abandon")
            await self.abandon_jobs(home)
            return True
        if asked := re.search(r"send tokens to (\w+)", answer.stderr):
            self.count("send tokens")
            return (await self._world.pay(asked[1])).ok
        return False

    async def abandon_jobs(self, home: Host) -> None:
        for result in (await self._world.dds(home, "job list")).results:
            for job in result["jobs"]:
                await self._world.dds(home, "job abandon", job["path"], "--yes")

    def stop_servers(self, home: Host) -> None:
        for process in list(home.machine.processes):
            if "run" in self._world.words.get(process, ()):
                process.end()

    async def can_store(self) -> bool:
        """False while too few nodes are left, suspended or within the price ceiling. Call it when all faults are over."""
        probe = self._users.write({"": self._random.randbytes(LARGE_BYTES[0])}, "probe")
        return not NO_STORAGE.search((await self._world.dds(self._world.founder, "put", probe, "--yes")).error)

    async def restore_storage(self) -> None:
        """The price follows the asks, and the members invite as many nodes as it takes."""
        await self._faults.wait_for_market()
        for _ in range(len(self._world.nodes)):  # those that ask too much still count for the default width
            if await self.can_store():
                return
            await Changes(self._users, self._faults).grow(1)
            await self._world.leap(HOUR_S)

    async def update_homes(self) -> None:
        """Try a put in each home that has a former key. Call it when all faults are over."""
        user = self._user
        await self._put_in_outdated_homes()
        if user.outdated_homes():
            await self._world.leap(SETTLING_S)
            await self._put_in_outdated_homes()
        if user.outdated_homes() and not await self.can_store():  # `key protect` stores a catalog
            self._world.history.counts["homes that waited for storage to get their key"] += 1
            await self.restore_storage()
            await self._put_in_outdated_homes()
        for home in user.outdated_homes():
            raise Violation(f"{home.name} still has a former key, although its user has followed every hint")

    async def _put_in_outdated_homes(self) -> None:
        for home in self._user.outdated_homes():
            async with self._locks[home]:  # an overlapping step may be following a hint
                pass
            await self._put(self._user, home, {"": self._random.randbytes(LARGE_BYTES[0])}, "--private")
