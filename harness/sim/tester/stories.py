"""Steps of several commands, in which two homes, copies or roles rely on the same bytes and then one of them lets go.

Single operations meet like this too, but only in one run of dozens. A story begins with new bytes, so while nothing else goes
on, it also knows exactly what must be listed at its end.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.protocol.fingerprints import HOOKED_BYTES_MIN
from dds.wire.ledger import AnyBody, Pay, PinSegments, RegisterSegments
from harness.sim.tester.history import Violation
from harness.sim.tester.objects import Objects
from harness.sim.tester.oracle import SLACK_MS, Files, Object, Site
from harness.sim.tester.sites import Sites
from harness.sim.tester.uploads import KEYS, Uploads
from harness.sim.tester.users import LARGE_BYTES, User, Users
from harness.sim.tester.world import Host
from harness.sim.virtual.process import Machine, resolve
from harness.sim.virtual.system import patch

LONG_TERMS: Final = ("3y", "4y")  # longer than any of `Users.term`
STALL_S: Final = 20.0  # longer than a removal takes
STALLED: Final = (RegisterSegments, PinSegments, PinSegments, PinSegments)
CONFLICT_CHANCE: Final = 3 / 4


class Stories(Objects):
    def __init__(self, users: Users, sites: Sites, uploads: Uploads) -> None:
        super().__init__(users)
        self._sites, self._uploads = sites, uploads
        self._stalls: dict[tuple[Machine, type], asyncio.Future[None]] = {}
        submit_many = LedgerClient.submit_many

        async def stalling(ledger: LedgerClient, key: SigningKey, bodies: Sequence[AnyBody], **named: Any) -> Any:
            process = self._world.scheduler.current
            sent = [body.purchase if isinstance(body, Pay) else body for body in bodies]
            for kind in (RegisterSegments, PinSegments):
                is_sent = any(isinstance(each, kind) for each in sent)  # also their subclasses for drafts
                if is_sent and (stalled := self._stalls.pop((process.machine, kind), None)) is not None:
                    self._world.history.note(f"  {process.name} stalls before {kind.__name__}")
                    resolve(stalled)
                    await asyncio.sleep(STALL_S)
            return await submit_many(ledger, key, bodies, **named)

        patch(LedgerClient, submit_many=stalling)

    # -- two objects in one segment -----------------------------------------------------------------------------------------

    async def share(self) -> None:
        """A second home stores the same bytes, or more, for longer. Then the first removes its object."""
        (user, first, second), files = await self._two_homes(), self._new_tree(HOOKED_BYTES_MIN)
        old = await self._put(user, first, files, "--term", self._users.term())
        is_same = not user.is_backed_up and self._random.random() < 1 / 2
        await self._put(user, second, files if is_same else self._grown(files), "--term", self._long_term())
        await self._drop(user, first, old)

    async def overtake(self) -> None:
        """A removal runs between two transactions of a put that reuses its data."""
        user, home = self._users.pick()
        await self._overtake(user, home, home)

    async def overtake_elsewhere(self) -> None:
        await self._overtake(*await self._two_homes())

    async def _overtake(self, user: User, removing: Host, putting: Host) -> None:
        old = await self._put(user, removing, self._new_tree(HOOKED_BYTES_MIN), "--term", term := self._users.term())
        async with self._stalled_put(self._random.choice(STALLED), user, putting, self._grown(old.files), "--term", term):
            await self._drop(user, removing, old)

    async def trim(self) -> None:
        """Keep only a part of an object, and repack it."""
        (user, home), part, term = self._users.pick(), self._new_tree(), self._long_term()
        old = await self._put(user, home, {**part, "archive": self._random.randbytes(LARGE_BYTES[1])}, "--term", term)
        await self._put(user, home, part, "--term", term)
        await self._drop(user, home, old)
        await self._users.dds(self._random.choice((home, *user.homes)), "compact", "--purge", "--yes")

    # -- two copies of one object -------------------------------------------------------------------------------------------

    async def replace(self) -> None:
        """Store a new copy for a shorter term."""
        user, home = self._users.pick()
        await self._replace(user, home, home)

    async def replace_elsewhere(self) -> None:
        await self._replace(*await self._two_homes())

    async def _replace(self, user: User, first: Host, second: Host) -> None:
        """The first copy shares a segment, so that the second differs from it."""
        base = await self._put(user, first, self._new_tree(), "--term", term := self._long_term())
        files = self._grown(base.files)
        puts = [(first, ("--term", term)), (second, ("--dedup", "off", "--term", self._users.term()))]
        if self._is_conflict(first, second):
            (slow, slow_options), (fast, fast_options) = self._random.sample(puts, 2)
            async with self._stalled_put(RegisterSegments, user, slow, files, *slow_options):
                await self._put(user, fast, files, *fast_options)
        else:
            for home, options in puts:
                await self._put(user, home, files, *options)

    # -- two roles of one object --------------------------------------------------------------------------------------------

    async def retire_version(self) -> None:
        """A site drops a version that was also put, and then one that was not."""
        user, home = self._users.pick()
        await self._retire_version(user, home, home)

    async def retire_version_elsewhere(self) -> None:
        await self._retire_version(*await self._two_homes())

    async def _retire_version(self, user: User, publishing: Host, putting: Host) -> None:
        calm = self._users.calm()
        files = self._new_tree()
        if self._is_conflict(publishing, putting):
            async with self._stalled_put(RegisterSegments, user, putting, files, "--term", self._users.term()):
                site = await self._new_site(user, publishing, files)
        else:
            site = await self._new_site(user, publishing, files)
            await self._put(user, putting, files, "--term", self._users.term())
        for _ in range(2):
            await self._sites.publish_files(site, publishing, self._new_tree(), self._users.term(), keep=1)
        if (rows := await self._rows(user, publishing, calm)) is not None and [*site.versions][1] in rows:
            raise Violation(f"the site {site.name} has dropped a version, which is still listed")

    async def remove_published(self) -> None:
        """Put a site's live version, and remove that put."""
        user, home = self._users.pick()
        site = await self._new_site(user, home)
        await self._drop(user, home, await self._put(user, home, site.tried[0], "--term", self._users.term()))

    async def delegate(self) -> None:
        """With a build key that is never used, a site's address leads through two heads."""
        (user, home), calm = self._users.pick(), self._users.calm()
        site = await self._new_site(user, home)
        if site.address:
            await self._users.dds(home, "site key", site.name, "--out", self._users.write({}, "builder"), "--budget", 1)
        for row in (await self._rows(user, home, calm) or {}).values():
            if row["name"] == f"{site.name}.site.head" and row["paid_until_ms"] + SLACK_MS < site.until_ms:
                raise Violation(f"a head of the site {site.name} ends before the site")

    async def sweep_shared(self) -> None:
        """A key deletes three blobs: the operator has put one too, another key has one too, and the third must go."""
        user, uploads, calm = self._users.all[0], self._uploads, self._users.calm()
        blobs = put, owned, alone = [self._random.randbytes(LARGE_BYTES[0]) for _ in range(3)]
        await self._put(user, home := self._random.choice(user.homes), {"": put}, "--term", self._users.term())
        await uploads.upload_blob(KEYS[1], owned)
        for blob in blobs:
            await uploads.upload_blob(KEYS[0], blob)
            await uploads.delete_blob(KEYS[0], sha256(blob).hex())
        await uploads.sweep()
        if user.is_backed_up and (rows := await self._rows(user, home, calm)) is not None:
            if cid_text(cid_of(owned)) not in rows:
                raise Violation("a blob was swept, although a key still has it")
            if cid_text(cid_of(alone)) in rows:
                raise Violation("a deleted blob is still listed after a sweep")

    # -- parts --------------------------------------------------------------------------------------------------------------

    async def _two_homes(self) -> tuple[User, Host, Host]:
        user = self._users.pick()[0]
        if len(user.homes) == 1:
            restored = await self._users.restore(user)
            user.homes.append(restored)
        first, second = self._random.sample(user.homes, 2)
        return user, first, second

    @asynccontextmanager
    async def _stalled_put(self, body: type, user: User, home: Host, files: Files, *options: object) -> AsyncIterator[None]:
        """The block runs while the put waits to submit a transaction of this type."""
        stall = home.machine, body
        stalled = self._stalls[stall] = self._world.kernel.create_future()
        with self._world.stepping():
            put = asyncio.create_task(self._put(user, home, files, *options))
            await asyncio.wait([put, stalled], return_when=asyncio.FIRST_COMPLETED)
            self._stalls.pop(stall, None)
            yield
            await put

    def _is_conflict(self, first: Host, second: Host) -> bool:
        """Whether one home's put stalls while the other works. Otherwise it reads the other's changes before it begins."""
        return second is not first and self._random.random() < CONFLICT_CHANCE

    async def _new_site(self, user: User, home: Host, files: Files | None = None) -> Site:
        name = f"site-{len(user.promises.sites)}"
        site = user.promises.sites[name] = Site(name=name)
        await self._sites.publish_files(site, home, files or self._new_tree(), self._long_term())
        return site

    async def _drop(self, user: User, home: Host, stored: Object) -> None:
        if stored.content:
            await self._remove(user, home, stored)

    async def _rows(self, user: User, home: Host, calm: object) -> dict[str, Any] | None:
        """Return the home's listing by ContentID, unless something may have disturbed the story."""
        answer = await self._world.dds(home, "list", "--no-health")
        if not (answer.ok and user.is_tidy and self._users.stayed(calm)):
            return None
        return {row["content"]: row for row in answer.results[0]["contents"]}

    def _new_tree(self, bytes_min: int = 0) -> Files:
        return {"data": self._random.randbytes(bytes_min + self._random.choice(LARGE_BYTES[:2]))}

    def _grown(self, files: Files) -> Files:
        return {**files, "more": self._random.randbytes(LARGE_BYTES[0])}

    def _long_term(self) -> str:
        return self._random.choice(LONG_TERMS)


STORIES: Final = {  # by feature
    "objects": ("put_part", "share", "overtake", "overtake_elsewhere", "trim", "replace", "replace_elsewhere"),
    "sites": ("retire_version", "retire_version_elsewhere", "remove_published", "delegate"),
    "uploads": ("sweep_shared",),
}
