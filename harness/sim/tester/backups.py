"""Backups of folders that change, move, empty or are encrypted, from any home; and shares of their files.

Each acknowledged run is an ordinary promise, until retention may remove it. The runs of one folder never overlap each other.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from dds.primitives.amounts import parse_duration_ms
from dds.primitives.cid import parse_cid
from dds.runtime.dates import iso_text
from harness.sim.tester.erasure import Erasures
from harness.sim.tester.history import Violation
from harness.sim.tester.objects import Objects
from harness.sim.tester.oracle import Files, Object
from harness.sim.tester.retention import Policy, Span, certainly_kept, policy_words
from harness.sim.tester.undoing import MOMENT_S
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, UNSYNCHRONIZED, User, Users
from harness.sim.tester.world import DAY_S, HOUR_S, Answer, Host

POLICIES: Final[tuple[Policy, ...]] = (
    {"--keep-last": 1},
    {"--keep-last": 2},
    {"--keep-last": 3},
    {"--keep-daily": 2},
    {"--keep-hourly": 2, "--keep-weekly": 2},
    {"--keep-last": 1, "--keep-monthly": 2, "--keep-yearly": 2},
    {"--keep-within": 2},
    {"--keep-within-hourly": 1, "--keep-within-daily": 3},
    {"--keep-within-weekly": 9, "--keep-within-monthly": 40, "--keep-within-yearly": 400},
)
FOLDERS_MAX: Final = 2  # of a user
FILE_BYTES: Final = (*SMALL_BYTES[2:], *LARGE_BYTES[:2])
FILES: Final = 6  # at first; enough that losing or rewriting all of them is suspicious
PAUSES_S: Final = (2 * HOUR_S, DAY_S, DAY_S, 3 * DAY_S, 8 * DAY_S)
PAID_PART: Final = 7 / 8  # of the term, for which a backup leaves every kept version paid
CHANGE_CHANCE: Final = 0.25  # each, that a run has another home, policy or term


@dataclass(eq=False)
class Run:
    stored: Object
    span: Span
    home: Host
    disk: object
    result: Any = None  # if it was acknowledged


@dataclass(eq=False)
class Folder:
    user: User
    path: Path
    policy: Policy
    term: str
    files: Files = field(default_factory=dict)
    runs: list[Run] = field(default_factory=list)
    held: list[Run] = field(default_factory=list)
    was_spoiled: bool = False  # only the first such change is certain to be unusual
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class Backups(Objects):
    def __init__(self, users: Users, erasures: Erasures) -> None:
        super().__init__(users)
        self._erasures = erasures
        self._folders: list[Folder] = []
        self._counts = users.world.history.counts

    # -- steps --------------------------------------------------------------------------------------------------------------

    async def back_up(self) -> None:
        async with (folder := self._folder()).lock:
            for _ in range(self._random.choice((1, 2))):
                await self._night(folder)

    async def back_up_for_days(self) -> None:
        """Runs alone."""
        folder = self._folder()
        for _ in range(self._random.choice((3, 4, 5))):
            await self._night(folder)
            await self._world.leap(self._random.choice(PAUSES_S))

    async def back_up_elsewhere(self) -> None:
        async with (folder := self._folder()).lock:
            last = await self._night(folder)
            moved = self._users.write({}, "disk") / self._random.choice((folder.path.name, "renamed"))
            shutil.copytree(folder.path, moved)
            shutil.rmtree(folder.path)
            self._world.history.note(f"{folder.path.name} moves to {moved.parent.name}/{moved.name}")
            folder.path = moved
            self._counts["folders moved"] += bool(last.result and (await self._night(folder)).result)

    async def back_up_nothing(self) -> None:
        """The disk is not mounted."""
        async with (folder := self._folder()).lock:
            last = await self._night(folder)
            files = folder.files
            if not self._is_known(folder, last):
                return
            self._write(folder, {})
            if self._random.random() < CHANGE_CHANCE:
                folder.held.append(last)
                await self._run(folder, last.home)
            else:
                answer = await self._users.dds(last.home, "backup", folder.path, "--yes", is_valid=False)
                if answer.ok and self._is_known(folder, last):
                    raise Violation(f"the backup of {folder.path.name} has stored an empty folder")
                self._counts["empty folders refused"] += "--allow-empty" in answer.stderr
            self._write(folder, files)
            await self._night(folder)

    async def back_up_ruins(self) -> None:
        """All files are encrypted, or most are lost. Backups go on, and the owner may accept that in the end."""
        async with (folder := self._folder()).lock:
            last = await self._night(folder)
            if folder.was_spoiled or not self._is_known(folder, last):
                return
            folder.was_spoiled = True
            folder.held.append(last)
            encrypted = {name: self._random.randbytes(len(data)) for name, data in folder.files.items()}
            self._world.history.note(f"{folder.path.name} is ruined")
            self._write(folder, self._random.choice((encrypted, dict([*folder.files.items()][:2]))))
            run = await self._run(folder, last.home)
            if run.result and not run.result["doubt"] and self._is_known(folder, last):
                raise Violation(f"the backup of the ruins of {folder.path.name} raises no alert")
            self._counts["suspicious versions"] += bool(run.result)
            for _ in range(2):
                run = await self._night(folder)
            if run.result and self._random.random() < CHANGE_CHANCE:
                folder.held.clear()
                words = run.result["name"], "--accept", *["--ended"] * self._users.varies()
                await self._users.dds(run.home, "backup", *words, is_valid=self._is_known(folder, run))

    async def share(self) -> None:
        """A file or a folder, of any version."""
        async with (folder := self._folder()).lock:
            await self._night(folder)
            if not (runs := [each for each in folder.runs if each.result and each.stored.is_certain and each.stored.files]):
                return
            run = self._random.choice(runs)
            path = self._random.choice([*run.stored.files, "a"])
            files = {
                name.removeprefix(path).lstrip("/"): data
                for name, data in run.stored.files.items()
                if f"{name}/".startswith(f"{path}/")
            }
            shared, write = self._begin(folder.user, self._users.write({}, "share"), files)
            answer = await self._share(folder, run, path)
            if answer.ok and run.stored.is_certain:
                self._stored(folder.user, shared, write, run.home, replace(answer, results=[answer.results[0]["stored"]]))
                if self._random.random() < CHANGE_CHANCE:
                    await self._remove(folder.user, run.home, shared, erases=True)

    async def erase_share(self) -> None:
        """Runs alone. The share stays outside the oracle, as in erasure.py."""
        folder = self._folder()
        run = await self._night(folder)
        name, data = max(folder.files.items(), key=lambda each: len(each[1]))
        if run.result and (answer := await self._share(folder, run, name)).ok:
            await self._erasures.erase(folder.user, run.home, parse_cid(answer.results[0]["content"]), data)

    async def _share(self, folder: Folder, run: Run, path: str) -> Answer:
        is_known = self._is_known(folder, run)
        words: tuple[str, ...] = (f"{run.stored.content}/{path}",)
        if is_known and self._random.random() < 1 / 2:
            words = f"{run.result['name']}/{path}", "--at", iso_text(run.span[1] + 1000)
        answer = await self._users.dds(run.home, "share", *words, "--term", self._users.term(), "--yes", is_valid=is_known)
        if answer.ok and answer.results[0]["link"].partition("#")[2] == run.stored.link.partition("#")[2]:
            raise Violation(f"the share of {path} has the key of all of {folder.path.name}")
        return answer

    # -- folders ------------------------------------------------------------------------------------------------------------

    def _folder(self) -> Folder:
        """A backup turns the shared catalog on, which the oracle does not expect of a user without a key backup."""
        user = self._random.choice([each for each in self._users.all if each.is_backed_up] or self._users.all[:1])
        own = [each for each in self._folders if each.user is user]
        if own and (len(own) == FOLDERS_MAX or self._random.random() >= CHANGE_CHANCE):
            return self._random.choice(own)
        folder = Folder(user, self._users.write({}, "album"), self._random.choice(POLICIES), self._users.term())
        self._write(folder, {f"{'ab'[at % 2]}/{at}": self._data() for at in range(FILES)})
        self._folders.append(folder)
        return folder

    def _data(self) -> bytes:
        return self._random.randbytes(self._random.choice(FILE_BYTES))

    def _write(self, folder: Folder, files: Files) -> None:
        """Dates are a part of the ContentID, so they come from the simulated clock."""
        root = folder.path
        root.mkdir(exist_ok=True)
        now_s = self._world.now_ms() // 1000
        for name in sorted(folder.files.keys() - files.keys()):
            (root / name).unlink()
        for name, data in files.items():
            if folder.files.get(name) != data:
                (root / name).parent.mkdir(exist_ok=True)
                (root / name).write_bytes(data)
                os.utime(root / name, (now_s, now_s))
        for directory in (each for each in root.iterdir() if each.is_dir()):
            os.utime(directory, (0, 0)) if any(directory.iterdir()) else directory.rmdir()
        os.utime(root, (0, 0))
        folder.files = files

    # -- runs ---------------------------------------------------------------------------------------------------------------

    async def _night(self, folder: Folder) -> Run:
        """Add a file, rewrite one or change nothing; then back up."""
        random = self._random
        for name in random.choice(([f"a/new-{len(folder.runs)}"], [random.choice([*folder.files])], [f"b/{FILES}"], [])):
            self._write(folder, {**folder.files, name: self._data()})
        last = folder.runs[-1] if folder.runs else None
        stays = last and last.home in folder.user.homes and random.random() >= CHANGE_CHANCE
        calm = self._users.calm()
        is_known = last is not None and self._is_known(folder, last)
        run = await self._run(folder, last.home if last and stays else random.choice(folder.user.homes))
        if last and is_known and run.result and self._users.stayed(calm) and run.result["history"] != last.result["history"]:
            raise Violation(f"the backup of {folder.path.name} does not continue its history")
        return run

    def _is_known(self, folder: Folder, run: Run) -> bool:
        """Whether every home must find this run's version, and in the same history as the folder's other versions."""
        user = folder.user
        is_listed = run.stored.is_certain and run.stored.only_listed_in is None and run.stored.is_promised(self._world.now_ms())
        is_sound = run.home in user.homes and run.home.disk is run.disk and not user.promises.clock_error_ms
        return bool(run.result) and is_listed and is_sound and not user.has_lost_records

    async def _run(self, folder: Folder, home: Host) -> Run:
        users = self._users
        user = folder.user
        calm = users.calm()
        is_known = bool(folder.runs) and self._is_known(folder, folder.runs[-1])
        words = self._options(folder, may_repeat=bool(calm) and is_known and user.is_tidy)
        if is_known and users.varies():
            words = [*words, "--name", folder.runs[-1].result["name"].partition("@")[0]]
        stored, write = self._begin(user, users.write({}, "version"), folder.files)
        allowing = () if folder.files else ("--allow-empty",)
        if not folder.files:
            del user.promises.objects[stored.name]  # other steps could not put it
        began_ms = self._world.now_ms()
        folder.runs.append(run := Run(stored, (began_ms, began_ms), home, home.disk))
        is_valid = (is_known or len(folder.runs) == 1) and not user.promises.has_lapsed(began_ms)
        self._doubt(folder)
        answer = await users.dds(home, "backup", folder.path, *words, *allowing, "--yes", is_valid=is_valid)
        run.span = began_ms, self._world.now_ms()
        self._doubt(folder)
        if answer.results and answer.status is not None:  # also if its retention has failed
            run.result = answer.results[0]
            self._stored(user, stored, write, home, answer)
            if answer.ok and users.stayed(calm) and user.is_tidy and UNSYNCHRONIZED not in answer.stderr:
                self._settle(folder, run)
        await asyncio.sleep(MOMENT_S)  # so that `--at` tells runs apart
        return run

    def _options(self, folder: Folder, *, may_repeat: bool) -> list[str]:
        """Without options, a backup repeats those of the last one."""
        if self._random.random() < CHANGE_CHANCE:
            folder.policy = self._random.choice(POLICIES)
        elif self._random.random() < CHANGE_CHANCE:
            folder.term = self._users.term()
        elif may_repeat:
            return []
        return [*policy_words(folder.policy), "--term", folder.term, *map(str, self._users.any_class())]

    def _doubt(self, folder: Folder) -> None:
        """Retention may now remove all but the runs that it certainly keeps, and what a revocation has brought back of them."""
        promises = folder.user.promises
        kept = {len(folder.runs) - 1}
        if not promises.clock_error_ms:
            kept |= certainly_kept([each.span for each in folder.runs], folder.policy)
            kept.update(map(folder.runs.index, folder.held))
        staying = [folder.runs[at].stored for at in kept]
        contents = {each.stored.content for each in folder.runs if each.result}
        for each in promises.objects.values():
            if each.content in contents and each not in staying and each.is_certain:
                each.is_stored.begin(False)

    def _settle(self, folder: Folder, run: Run) -> None:
        """What a run without faults has removed stays removed, and what it has kept is paid for most of its term."""
        removed = {each["content"] for each in run.result["removed"]} - {run.stored.content}
        removed -= {each.stored.content for each in folder.runs if each.stored.is_certain}  # the checks then miss it
        for each in folder.runs:
            if each.stored.content in removed and not each.stored.was_removed:
                each.stored.is_stored.begin(False).acknowledge()
                self._counts["versions removed by retention"] += 1
            elif self._is_known(folder, each) and each.result["history"] == run.result["history"]:
                each.stored.extend(run.span[0] + int(PAID_PART * parse_duration_ms(folder.term)))
