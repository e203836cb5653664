"""Reads everything back on a new machine that has only the user's key, and compares it with the oracle.

Wrong data is always a violation. Data that cannot be read is a violation only if users were told that it can be read, and
retries fail too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from dds.api.client import Client
from dds.primitives.errors import DDSError, InputError, NoEntryError
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.file_search import FileSearch
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import Files, Object, Site, instant
from harness.sim.tester.trees import tree_problem
from harness.sim.tester.uploads import Uploads
from harness.sim.tester.users import User, Users
from harness.sim.tester.world import Host

PAUSES_S: Final = (8.0, 40.0, 120.0)  # before further attempts: nodes that have just returned need a moment
HOMES_MAX: Final = 4  # of a user, so that they meet


class Reading:
    def __init__(self, users: Users, buckets: Buckets, uploads: Uploads) -> None:
        self._users, self._buckets, self._uploads, self._world = users, buckets, uploads, users.world
        self.is_all_sound = False  # no node is out or was ever damaged, so none may lack a share

    async def check(self, user: User, *, must_succeed: bool) -> None:
        promises = user.promises
        if not (promises.objects or promises.sites or promises.trees or promises.bucket.keys or promises.uploads.until_ms):
            return
        self._world.history.note(f"everything of {user.name} is read back")
        home, counts = await self._users.restore(user), self._world.history.counts
        before = counts.copy()
        for pause_s in (*PAUSES_S, None):
            problem = await self._objects_and_sites(user, home) or await self._bucket(user, home)
            problem = problem or await self._trees(user, home)
            problem = problem or (await self._uploads.check(home) if promises.uploads.until_ms else "")
            if not (problem and must_succeed):
                break
            if pause_s is None:
                raise Violation(problem)
            self._world.history.note(f"  {problem}")
            await asyncio.sleep(pause_s)
        read = [f"{name}: {amount}" for name, amount in (counts - before).items() if name.endswith("read back")]
        self._world.history.note(f"  {problem or ', '.join(read) or 'nothing is promised any more'}")
        if len(user.homes) < HOMES_MAX or self._buckets.server is not None:
            user.homes.append(home)

    async def _objects_and_sites(self, user: User, home: Host) -> str:
        began, now_ms, promises = instant(), self._world.now_ms(), user.promises
        objects = promises.due(now_ms, began)
        sites = [each for each in promises.sites.values() if each.address and None not in each.shows.allowed(began)]
        sites = [each for each in sites if each.is_promised(now_ms)]
        if not (objects or sites):
            return ""
        runs = [each for each in objects if each.backup and each.only_listed_in is None]
        if runs and (problem := await FileSearch(self._users, home, runs).problem()):
            return problem
        reader = self._world.embed(home, f"{home.name}: reader")
        try:
            problem = await reader.call(self._read(home, [each for each in objects if each not in runs], sites, began))
        except DDSError as error:
            return f"nothing of {user.name} can be read: {error.message}"
        finally:
            reader.process.end()
        listed = [each for each in objects if each.only_listed_in is None]
        problem = problem or await self._listed(user, home, listed)
        return problem or (await self._private_keys(home, listed) if user.root_options else "")

    async def _trees(self, user: User, home: Host) -> str:
        began, trees = instant(), user.promises.due_trees(self._world.now_ms())
        if not trees:
            return ""

        async def read() -> str:
            async with Client(home.home.root) as client:
                return max([await tree_problem(self._users, user, client, each, began) for each in trees])

        reader = self._world.embed(home, f"{home.name}: reader")
        try:
            return await reader.call(read())
        except DDSError as error:
            return f"nothing of {user.name} can be read: {error.message}"
        finally:
            reader.process.end()

    async def _private_keys(self, home: Host, due: Sequence[Object]) -> str:
        """The tester has kept the links, but their owner may have only the backup."""
        for each in due:
            if each.link != each.content and not (each.is_adopted or each.backup):
                answer = await self._world.dds(home, "key link", each.content)
                if not answer.ok or answer.results[0]["link"] != each.link:
                    return f"{each.name} ({each.content}) has lost its key: {answer.error}"
                self._world.history.counts["private keys read back"] += 1
        return ""

    async def _read(self, home: Host, objects: Sequence[Object], sites: Sequence[Site], began: float) -> str:
        async with Client(home.home.root) as client:
            for each in objects:
                try:
                    if not await _has(client, each.link, each.files):
                        raise Violation(f"{each.name} reads back with other bytes")
                except DDSError as error:
                    return f"{each.name} ({each.content}) cannot be read: {error.message}"
                self._world.history.counts["objects read back"] += 1
            for site in sites:
                try:
                    content = await client.resolve(site.address)
                    if not any(
                        [await _has(client, content, files) for files in site.shows.allowed(began) if files is not None]
                    ):
                        raise Violation(f"the site {site.name} has gone back to {content}")
                except DDSError as error:
                    return f"the site {site.name} cannot be read: {error.message}"
                self._world.history.counts["sites read back"] += 1
        return ""

    async def _listed(self, user: User, home: Host, due: Sequence[Object]) -> str:
        if not due:
            return ""
        if not (answer := await self._world.dds(home, "list")).ok:
            return f"nothing can be listed: {answer.error}"
        listed = {row["content"]: row for row in answer.results[0]["contents"]}
        for content in user.promises.erased() if user.root_options else ():
            if content in listed:
                raise Violation(f"{content} was erased, and is listed again against its owner's choice")
            self._world.history.counts["erasures that have lasted"] += 1
        for each in due:
            if (row := listed.get(each.content)) is None:
                if each.backup:  # another version has its files
                    continue
                return f"{each.name} ({each.content}) is not listed"
            if self.is_all_sound and row["live"] != row["fragments"]:
                return (
                    f"{each.name} ({each.content}) has {row['live']} of {row['fragments']} fragments, and no disk was damaged"
                )
        return ""

    async def _bucket(self, user: User, home: Host) -> str:
        bucket = user.promises.bucket
        is_written = any(None not in each.allowed() for each in bucket.keys.values())
        if not (is_written and bucket.is_promised(self._world.now_ms())):
            return ""
        if (server := await self._buckets.start(home)) is None:
            return "the S3 server does not start"
        self._world.history.counts["buckets read back"] += 1
        return await self._buckets.check(server)


async def _has(client: Client, link: str, files: Files) -> bool:
    content, mark, key = link.partition("#")
    for path, data in files.items():
        try:
            if await client.read(f"{content}{'/' if path else ''}{path}{mark}{key}") != data:
                return False
        except NoEntryError:
            return False
        except InputError as error:  # another version may have a directory there
            if "not a file" not in error.message:
                raise
            return False
    return True
