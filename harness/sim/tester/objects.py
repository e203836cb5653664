"""Operations on objects: storing, renewing, moving, compacting and removing them, from any home of their owner."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

from dds.apps.cli.admin.daemon import with_daemon
from dds.apps.cli.common import exits
from dds.primitives.amounts import parse_duration_ms
from dds.wire.log import LOGGED_CLASS, POST_BYTES_MAX
from harness.sim.tester.oracle import Files, Object, Write
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, User, Users
from harness.sim.tester.world import Answer, Host

PUT_OPTIONS: Final = ((), (), (), ("--private",), ("--index",), ("--dedup", "off"), ("--chunker", "fastcdc"), ("--sealed",))
AGAIN_OPTIONS: Final = ((), (), ("--append-log",), ("--dedup", "off"))
SLOW_UPLINK: Final = ("--limit-rate", "200kB")
RACE_S_MAX: Final = 2.0  # about as long as a put takes on that uplink
ERASE_CHANCE: Final = 0.3
BY_NAME_CHANCE: Final = 0.5
CLASS_NODES_MIN: Final = {"standard": 16, "hot": 20}


class Objects:
    def __init__(self, users: Users) -> None:
        self._users, self._world, self._random = users, users.world, users.random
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
        begun = {str(path): self._begin(user, path, files) for path, files in zip(paths, photos, strict=True)}
        answer = await users.dds(home, "put", *paths, *self._random.choice(((), (), ("--private",))), "--yes")
        for at, result in enumerate(answer.results if answer.ok else ()):
            self._stored(user, *begun[result["path"]], home, answer, at)

    async def put_again(self) -> None:
        """Put any user's object or site version again, even a removed one."""
        users, random = self._users, self._random
        if known := users.known_files():
            options = random.choice((*AGAIN_OPTIONS, ("--class", *self._class(len(self._world.nodes)))))
            term = ("--term", users.term()) if random.random() < 1 / 2 and "--append-log" not in options else ()
            await self._put(*users.pick(), random.choice(known), *options, *term)

    async def put_copy(self) -> None:
        """Put an object under a second name with its own term, and remove one of the two names."""
        user = self._users.pick()[0]
        if (original := await self._of(user)) is not None:
            home = self._home_of(user, original)
            copy = await self._put(user, home, original.files, "--term", self._users.term())
            if (chosen := self._random.choice((copy, copy, original))).has_own_name:
                await self._remove(user, home, chosen, by_name=True)

    async def put_with_key(self) -> None:
        """Put a private object, and its next version with the same key."""
        user, home = self._users.pick()
        old = await self._put(user, home, self._users.tree(), "--private")
        if old.content and _is_listed(old, home):
            await self._put(user, home, {**old.files, "new": self._users.data(SMALL_BYTES)}, "--key-of", old.content)

    async def rotate(self) -> None:
        """Put the next version of an object, while any home removes the previous one."""
        users, (user, home) = self._users, self._users.pick()
        is_new = self._random.random() < 1 / 2  # and large enough that the next version shares it
        old = await (self._put(user, home, {"kept": users.data(LARGE_BYTES[1:3])}) if is_new else self._of(user))
        if old is None or not old.content:
            return
        home = self._home_of(user, old)
        files = {**{path or "kept": data for path, data in old.files.items()}, "new": users.data(LARGE_BYTES[:2])}
        putting = self._put(user, self._random.choice((home, *user.homes)), files, "--term", users.term(), *SLOW_UPLINK)
        with self._world.stepping():
            put = asyncio.create_task(putting)
            await asyncio.sleep(self._random.uniform(0, RACE_S_MAX))
            await self._remove(user, home, old)
            await put

    async def put_part(self) -> None:
        """Put one small file of a larger object, for much longer: sharing its stripe would cost more than the quote."""
        users, small = self._users, self._random.randbytes(300)
        user, home = users.pick()
        await self._put(user, home, {"small": small, "large": users.data(LARGE_BYTES)}, "--term", users.terms[0])
        await self._put(user, home, {"small": small, "other": self._random.randbytes(300)}, "--term", "3y")

    async def _put(self, user: User, home: Host, files: Files, *options: object) -> Object:
        path = self._users.write(files, "file")
        stored, write = self._begin(user, path, files)
        if not any(files.values()):  # its name may have had data
            options = (*options, "--allow-empty")
        answer = await self._users.dds(home, "put", path, *options, *self._users.disguise(path), "--yes")
        if answer.ok:
            self._stored(user, stored, write, home, answer)
        return stored

    def _begin(self, user: User, path: Path, files: Files) -> tuple[Object, Write[bool]]:
        """A concurrent removal of identical files may remove this object too."""
        name = str(path.relative_to(self._world.root))
        stored = user.promises.objects[name] = Object(name=name, files=files)
        for other in user.promises.objects.values():
            if other is not stored and other.files == files:
                stored.is_stored.share_pending(other.is_stored, False)
        return stored, stored.is_stored.begin(True)

    def _stored(self, user: User, stored: Object, write: Write[bool], home: Host, answer: Answer, at: int = 0) -> None:
        result = answer.results[at]
        stored.content, stored.link = result["content"], result["link"]
        if result["payment"] is not None:
            stored.extend(result["payment"]["until_ms"])
        stored.only_listed_in = home.disk if answer.is_unsent or not user.is_backed_up else None
        is_small = sum(map(len, stored.files.values())) <= POST_BYTES_MAX
        stored.put_ms = self._world.now_ms() + user.promises.clock_error_ms
        stored.may_be_in_log = is_small and result.get("class_name", LOGGED_CLASS) == LOGGED_CLASS
        if result["losses_survived"] is not None:
            self._users.losses_survived = min(self._users.losses_survived, result["losses_survived"])
        write.acknowledge()

    async def export_and_import(self) -> None:
        if (source := await self._of_anybody()) is None or source.link != source.content:
            return
        (user, home), car = self._users.pick(), self._users.write({}, "car")
        if (await self._world.dds(home, "export", source.content, "--out", car)).ok:
            stored, write = self._begin(user, car, source.files)
            if (answer := await self._users.dds(home, "import", car, *self._users.any_class(), "--yes")).ok:
                self._stored(user, stored, write, home, answer)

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
        old = await self._of(user) if self._random.random() < 1 / 4 else None  # which it replaces
        files = files if old is None else {**{path or "kept": data for path, data in old.files.items()}, "new": files[""]}
        stored, write = self._begin(user, path := users.write(files, "file"), files)
        disk, began_ms, term = home.disk, self._world.now_ms(), users.term()
        if (answer := await users.dds(home, "put", path, "--ack", ack, "--term", term, "--yes")).ok:
            if old is not None:
                await self._remove(user, self._home_of(user, old), old)
            is_finished = answer.results[0]["on_network"] and "daemon send" not in str(answer.results[0]["notes"])
            is_sent = is_finished or (await users.dds(home, "daemon send")).ok
            if is_sent and home.disk is disk:
                self._stored(user, stored, write, home, answer)
                stored.extend(began_ms + parse_duration_ms(term))
                stored.only_listed_in = disk

    async def keep_renewed(self) -> None:
        _, home = self._users.pick()
        await self._users.dds(home, "renew", *self._random.choice((("--all", "--keep"), ("--auto", "1", "--yes"))))

    # -- keeping ------------------------------------------------------------------------------------------------------------

    async def list(self) -> None:
        """During a fault it may show the recorded dates of copies that were removed since."""
        (user, home), calm = self._users.pick(), self._users.calm()
        if (answer := await self._world.dds(home, "list", "--no-health")).ok and self._users.stayed(calm) and not user.is_split:
            user.promises.listed(answer.results[0]["contents"], with_renewals=bool(answer.results[0]["renew_limit"]))

    async def synchronize(self) -> None:
        user, home = self._users.pick()
        if user.is_backed_up:
            await self._users.synchronize(user, home)

    async def renew(self) -> None:
        """Renewing an object that the home does not list adopts it."""
        users, (user, home), chosen = self._users, self._users.pick(), await self._of_anybody()
        chosen = chosen if self._random.random() < 1 / 2 else None
        own = [each for each in user.promises.objects.values() if each.content and each.only_listed_in in (None, home.disk)]
        if chosen is not None:
            adopted, write = self._begin(user, users.write({}, "renewed"), chosen.files)
        has_lapsed = user.promises.has_lapsed(self._world.now_ms())  # then nodes may have deleted it
        what, is_valid = (
            ("--all", bool(own) and not has_lapsed) if chosen is None else (chosen.content, _is_payable(chosen, user))
        )
        answer = await users.dds(home, "renew", what, "--term", users.term(), "--yes", is_valid=is_valid)
        rows = {row["content"]: row for each in answer.results for row in each["contents"] if not row["problem"]}
        if chosen is not None and what in rows:
            adopted.content, adopted.link, adopted.only_listed_in = what, chosen.link, home.disk
            adopted.is_adopted = True
            own.append(adopted)
            write.acknowledge()
            if not rows[what].get("adopted"):  # it keeps the roles that it had
                adopted.is_stored.doubt(False)
        for each in own:
            each.extend(rows.get(each.content, {}).get("after_ms"))

    async def endow(self) -> None:
        if chosen := await self._of_anybody():
            user, home = self._users.pick()
            await self._users.dds(home, "endow", chosen.content, "0.001", "--yes", is_valid=_is_payable(chosen, user))

    async def sponsor(self) -> None:
        if chosen := await self._of_anybody():
            user, home = self._users.pick()
            is_valid = _is_payable(chosen, user)
            answer = await self._users.dds(home, "sponsor", chosen.content, "0.01", "--yes", is_valid=is_valid)
            if answer.ok and self._users.varies():
                await self._users.dds(home, "sponsor", chosen.content, "--stop", "--yes", is_valid=is_valid)

    async def index(self) -> None:
        user = self._users.pick()[0]
        if (chosen := await self._of(user)) and chosen.link == chosen.content:
            home = self._home_of(user, chosen)
            await self._users.dds(home, "index", chosen.content, is_valid=_is_listed(chosen, home))

    async def repair(self) -> None:
        await self._users.dds(self._users.pick()[1], "repair", "--all")

    # -- moving and removing ------------------------------------------------------------------------------------------------

    async def move(self) -> None:
        """A move needs nodes that do not hold the object, so on a small network only a narrow one can move."""
        users, (user, home), nodes = self._users, self._users.pick(), len(self._world.nodes)
        narrow = 1 + (m := max(2, users.losses_survived))
        if nodes <= 2 * narrow or (chosen := await self._of(user)) is None:
            return
        if chosen.may_be_in_log:
            await users.dds(self._home_of(user, chosen), "compact", "--yes")
        shown = await self._world.dds(home, "stat", chosen.content)
        width = max((each["n"] for result in shown.results for each in result["segments"]), default=nodes)
        if width + narrow > nodes:
            options = "--class", "custom", "-k", 1, "-m", m, "--term", users.term()
            chosen, width = await self._put(user, home, {"": self._random.randbytes(LARGE_BYTES[0])}, *options), narrow
        if chosen.content:
            await self._world.next_epoch()  # nothing moves in the epoch in which it was stored
            home, target = self._home_of(user, chosen), ("--to", *self._class(nodes - width))
            await users.dds(home, "tier move", chosen.content, *target, "--yes", is_valid=_is_listed(chosen, home))

    def _class(self, nodes: int) -> tuple[object, ...]:
        """Choose a class that fits so many nodes, and survives as many losses as users were told."""
        m = max(2, self._users.losses_survived)
        custom = [("custom", "-k", k, "-m", m + more) for k in (1, 2) for more in (0, 1) if k + m + more <= nodes]
        return self._random.choice([*custom, *((name,) for name, least in CLASS_NODES_MIN.items() if least <= nodes)])

    async def upgrade(self) -> None:
        await self._users.dds(self._users.pick()[1], "tier upgrade", "--yes")

    async def tier(self) -> None:
        _, home = self._users.pick()
        if self._random.random() < 1 / 2:
            await self._users.dds(home, "tier auto", "--budget", "0.1", "--after", "2d", "--yes")
            if self._users.varies():
                await self._users.dds(home, "tier auto", "--off", "--yes")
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
        user = self._users.pick()[0]
        if (chosen := await self._of(user)) is not None:
            by_name = chosen.has_own_name and self._users.varies(BY_NAME_CHANCE)
            home = self._home_of(user, chosen)
            await self._remove(user, home, chosen, erases=self._users.aside(ERASE_CHANCE), by_name=by_name)

    async def _remove(self, user: User, home: Host, chosen: Object, *, erases: bool = False, by_name: bool = False) -> Answer:
        """A ContentID stands for every put of it that the home knows of, and a name only for its own."""
        promises, is_valid = user.promises, _is_listed(chosen, home)
        same = [
            each for each in promises.objects.values() if each.files == chosen.files and each.content in ("", chosen.content)
        ]
        if by_name:
            same = [chosen]
        unknown = [each for each in same if each.only_listed_in not in (None, home.disk)]
        if not (user.is_backed_up or promises.bucket.until_ms or promises.uploads.until_ms):  # homes share only their posts
            others = [each.disk for each in user.homes if each is not home]  # a disk that is gone may be this one's original
            same = [each for each in same if each.only_listed_in not in others or each.may_be_in_log]
        writes = [each.is_stored.begin(False) for each in same]
        target: tuple[str, ...] = (chosen.name if by_name else chosen.content,)
        if by_name and self._users.watch is None and self._users.aside(1 / 2):  # a watch exempts all names of a ContentID
            target = chosen.content, "--name", chosen.name
        answer = await self._users.dds(home, "rm", *target, *["--erase"] * erases, "--yes", is_valid=is_valid)
        is_unseen = erases and answer.ok and not any(map(answer.results[0].get, ("removed", "gone_by_ms")))
        for each, write in zip(same, writes, strict=True):
            if answer.status == exits.BAD_INPUT:
                write.withdraw()
            elif answer.status == exits.OK:
                write.acknowledge()
                promises.erasures.pop(each.content, None)
                if erases and not (by_name or is_unseen or unknown) and each.content:
                    promises.erasures[each.content] = self._world.now_ms()
                # Nodes may still have a log that the ledger has forgotten, and a new anchor then finds its posts.
                if each in unknown or (is_unseen and each.may_be_in_log and not each.is_promised(self._world.now_ms())):
                    each.is_stored.doubt(True)
        return answer

    def _home_of(self, user: User, stored: Object) -> Host:
        """Choose a home that lists it, if there is one."""
        return self._random.choice([each for each in user.homes if stored.only_listed_in in (None, each.disk)] or user.homes)

    async def _of(self, user: User) -> Object | None:
        """Choose an object that may still be stored. A user who has none puts one first."""
        for is_retry in (False, True):
            if known := [each for each in user.promises.objects.values() if each.content and any(each.is_stored.allowed())]:
                return self._random.choice(known + [each for each in known if each.is_certain] * 3)
            if not is_retry:
                await self._put(user, self._random.choice(user.homes), self._users.tree())
        return None

    async def _of_anybody(self) -> Object | None:
        return await self._of(self._users.pick()[0])


def _is_payable(stored: Object, user: User) -> bool:
    """Only its publisher can pack a post."""
    is_own = user.is_backed_up and stored.name in user.promises.objects
    return stored.is_certain and (is_own or not stored.may_be_in_log)


def _is_listed(stored: Object, home: Host) -> bool:
    return stored.is_certain and stored.only_listed_in in (None, home.disk)
