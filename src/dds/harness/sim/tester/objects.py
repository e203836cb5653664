"""Operations on objects: storing, renewing, moving, compacting and removing them, from any home of their owner."""

from __future__ import annotations

from typing import Final

from dds.apps.cli.admin.daemon import with_daemon
from dds.harness.sim.tester.oracle import Files, Object, Write
from dds.harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, UNSYNCHRONIZED, User, Users
from dds.harness.sim.tester.world import Answer, Host
from dds.ledger.params import HOUR_MS

PUT_OPTIONS: Final = ((), (), (), ("--private",), ("--index",), ("--dedup", "off"), ("--chunker", "fastcdc"), ("--sealed",))


class Objects:
    def __init__(self, users: Users) -> None:
        self._users, self._world, self._random = users, users.world, users.random
        self._moved_ms = 0
        self._photos: list[Files] = []  # of the last `put_photos`

    # -- storing ------------------------------------------------------------------------------------------------------------

    async def put(self) -> None:
        users, random = self._users, self._random
        files = users.tree() if random.random() < 1 / 3 else {"": users.data(SMALL_BYTES + LARGE_BYTES)}
        term = ("--term", users.term()) if random.random() < 1 / 2 else ()
        await self._put(*users.pick(), files, *random.choice(PUT_OPTIONS), *term)

    async def post(self) -> None:
        user, home = self._users.pick()
        for _ in range(self._random.choice((1, 1, 3))):
            await self._put(user, home, {"": self._users.data(SMALL_BYTES)}, "--append-log")

    async def pack_posts(self) -> None:
        """Make a pack: `compact` packs the log first."""
        user, home = self._users.pick()
        for _ in range(self._random.choice((2, 4))):
            await self._put(user, home, {"": self._users.data(SMALL_BYTES)}, "--append-log")
        await self._users.dds(home, "compact", "--yes")

    async def put_photos(self) -> None:
        """One command with several files, which share a pack. Some may have been in the previous such command."""
        users, (user, home) = self._users, self._users.pick()
        repeated = self._photos[: self._random.choice((0, 1, 3))]
        new = [{"": users.data(LARGE_BYTES[:3])} for _ in range(self._random.choice((2, 3)) - len(repeated))]
        photos = self._photos = [*repeated, *new]
        paths = [users.write(files, "photo") for files in photos]
        begun = {str(path): self._begin(user, path.name, files) for path, files in zip(paths, photos, strict=True)}
        answer = await users.dds(home, "put", *paths, *self._random.choice(((), (), ("--private",))), "--yes")
        for at, result in enumerate(answer.results if answer.ok else ()):
            self._stored(*begun[result["path"]], home, answer, at)

    async def put_again(self) -> None:
        """Put any user's object or site version again, even a removed one."""
        if known := self._users.known_files():
            await self._put(*self._users.pick(), self._random.choice(known), *self._random.choice(((), ("--append-log",))))

    async def put_part(self) -> None:
        """Put one small file of a larger object, for much longer: sharing its stripe would cost more than the quote."""
        users, small = self._users, self._random.randbytes(300)
        user, home = users.pick()
        await self._put(user, home, {"small": small, "large": users.data(LARGE_BYTES)}, "--term", users.terms[0])
        await self._put(user, home, {"small": small, "other": self._random.randbytes(300)}, "--term", "3y")

    async def _put(self, user: User, home: Host, files: Files, *options: str) -> None:
        path = self._users.write(files, "file")
        stored, write = self._begin(user, path.name, files)
        answer = await self._users.dds(home, "put", path, *options, "--yes")
        if answer.ok:
            self._stored(stored, write, home, answer)

    def _begin(self, user: User, name: str, files: Files) -> tuple[Object, Write[bool]]:
        """A concurrent removal of identical files may remove this object too."""
        stored = user.promises.objects[name] = Object(name=name, files=files)
        for other in user.promises.objects.values():
            if other is not stored and other.files == files:
                stored.is_stored.share_pending(other.is_stored, False)
        return stored, stored.is_stored.begin(True)

    def _stored(self, stored: Object, write: Write[bool], home: Host, answer: Answer, at: int = 0) -> None:
        result = answer.results[at]
        stored.content, stored.link = result["content"], result["link"]
        if result["payment"] is not None:
            stored.until_ms = result["payment"]["until_ms"] or 0
        stored.only_listed_in = home.disk if UNSYNCHRONIZED in answer.stderr else None
        if result["losses_survived"] is not None:
            self._users.losses_survived = min(self._users.losses_survived, result["losses_survived"])
        write.acknowledge()

    async def export_and_import(self) -> None:
        if (source := await self._of_anybody()) is None or source.link != source.content:
            return
        (user, home), car = self._users.pick(), self._users.write({}, "car")
        if (await self._world.dds(home, "export", source.content, "--out", car)).ok:
            stored, write = self._begin(user, car.name, source.files)
            if (answer := await self._users.dds(home, "import", car, "--yes")).ok:
                self._stored(stored, write, home, answer)

    # -- the daemon ---------------------------------------------------------------------------------------------------------

    async def start_daemon(self, home: Host | None = None) -> bool:
        home = home or self._users.pick()[1]
        if home.daemon is None or not home.daemon.is_alive:
            with_daemon(home.home)
            self._world.history.note(f"{home.name}: the daemon starts")
        return await self._world.start(home).started()

    async def put_by_daemon(self) -> None:
        """It is on the network once `daemon send` has returned, and in the catalog after a synchronization."""
        users, (user, home) = self._users, self._users.pick()
        if not await self.start_daemon(home):
            return
        files, ack = {"": users.data(SMALL_BYTES + LARGE_BYTES[:2])}, self._random.choice(("local", "fast"))
        stored, write = self._begin(user, (path := users.write(files, "file")).name, files)
        disk = home.disk
        if (answer := await users.dds(home, "put", path, "--ack", ack, "--yes")).ok:
            is_sent = answer.results[0]["on_network"] or (await users.dds(home, "daemon send")).ok
            if is_sent and home.disk is disk:
                self._stored(stored, write, home, answer)
                stored.only_listed_in = disk

    async def keep_renewed(self) -> None:
        _, home = self._users.pick()
        await self._users.dds(home, "renew", *self._random.choice((("--all", "--keep"), ("--auto", "1", "--yes"))))

    # -- keeping ------------------------------------------------------------------------------------------------------------

    async def list(self) -> None:
        user, home = self._users.pick()
        if (answer := await self._world.dds(home, "list", "--no-health")).ok:
            user.promises.listed(answer.results[0]["contents"])

    async def synchronize(self) -> None:
        user, home = self._users.pick()
        pending = [each for each in user.promises.objects.values() if each.only_listed_in is home.disk]
        if (await self._users.dds(home, "catalog sync")).ok:
            for each in pending:
                each.only_listed_in = None

    async def renew(self) -> None:
        user, home = self._users.pick()
        chosen = await self._of_anybody()
        what = chosen.content if chosen is not None and self._random.random() < 1 / 2 else "--all"
        answer = await self._users.dds(home, "renew", what, "--term", self._users.term(), "--yes")
        dates = {row["content"]: row["after_ms"] for each in answer.results for row in each["contents"] if not row["problem"]}
        for each in user.promises.objects.values():
            each.until_ms = dates.get(each.content) or each.until_ms

    async def endow(self) -> None:
        if chosen := await self._of_anybody():
            await self._users.dds(self._users.pick()[1], "endow", chosen.content, "0.001", "--yes")

    async def sponsor(self) -> None:
        if chosen := await self._of_anybody():
            await self._users.dds(self._users.pick()[1], "sponsor", chosen.content, "0.01", "--yes")

    async def index(self) -> None:
        user, home = self._users.pick()
        if chosen := await self._of(user):
            await self._users.dds(home, "index", chosen.content)

    async def repair(self) -> None:
        await self._users.dds(self._users.pick()[1], "repair", "--all")

    # -- moving and removing ------------------------------------------------------------------------------------------------

    async def move(self) -> None:
        user, home = self._users.pick()
        if chosen := await self._of(user):
            if self._world.now_ms() - self._moved_ms >= HOUR_MS:  # nothing moves in the epoch in which it was stored
                await self._world.next_epoch()
                self._moved_ms = self._world.now_ms()
            m = max(2, self._users.losses_survived)
            target = self._random.choice((("custom", "-k", 1, "-m", m), ("custom", "-k", 2, "-m", m), ("standard",), ("hot",)))
            await self._users.dds(home, "tier move", chosen.content, "--to", *target, "--yes")

    async def upgrade(self) -> None:
        await self._users.dds(self._users.pick()[1], "tier upgrade", "--yes")

    async def tier(self) -> None:
        _, home = self._users.pick()
        if self._random.random() < 1 / 2:
            await self._users.dds(home, "tier auto", "--budget", "0.1", "--after", "2d", "--yes")
        else:
            await self._users.dds(home, "tier run", "--yes")

    async def compact(self) -> None:
        await self._users.dds(self._users.pick()[1], "compact", "--yes")

    async def purge(self) -> None:
        """Remove one post of a new pack, and repack every segment that holds removed data."""
        user, home = self._users.pick()
        for _ in range(3):
            await self._put(user, home, {"": self._users.data(SMALL_BYTES)}, "--append-log")
        await self._users.dds(home, "compact", "--yes")
        if (newest := [*user.promises.objects.values()][-1]).content:
            await self._remove(user, home, newest)
        await self._users.dds(self._random.choice(user.homes), "compact", "--purge", "--yes")

    async def remove(self) -> None:
        user, home = self._users.pick()
        if (chosen := await self._of(user)) is not None:
            await self._remove(user, home, chosen)

    async def _remove(self, user: User, home: Host, chosen: Object) -> None:
        same = [each for each in user.promises.objects.values() if each.files == chosen.files]
        writes = [each.is_stored.begin(False) for each in same]
        answer = await self._users.dds(home, "rm", chosen.content, "--yes")
        if answer.ok and UNSYNCHRONIZED not in answer.stderr:
            for write in writes:
                write.acknowledge()

    async def _of(self, user: User) -> Object | None:
        """Choose an object that may still be stored. A user who has none puts one first."""
        for is_retry in (False, True):
            if known := [each for each in user.promises.objects.values() if each.content and any(each.is_stored.allowed())]:
                return self._random.choice(known)
            if not is_retry:
                await self._put(user, self._random.choice(user.homes), self._users.tree())
        return None

    async def _of_anybody(self) -> Object | None:
        return await self._of(self._users.pick()[0])
