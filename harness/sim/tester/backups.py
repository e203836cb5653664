"""Backups of folders that change, move or empty, from any home; and shares of their files.

The files of an acknowledged run are promised for as long as retention.py says. The runs of one folder never overlap each other.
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
from harness.sim.tester.retention import Attempt, Policy, Span, policy_words, promised_runs
from harness.sim.tester.undoing import MOMENT_S
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, UNSYNCHRONIZED, User, Users
from harness.sim.tester.world import Answer, Host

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
DEFAULT_CHANCE: Final = 0.5  # that a folder begins without any option
DEFAULT_TERM: Final = "450d"
HELD: Final = "the state before a suspicious change"
FOLDERS_MAX: Final = 2  # of a user; only stories add more
FILE_BYTES: Final = (*SMALL_BYTES[2:], *LARGE_BYTES[:2])
FILES: Final = 6  # at first; enough that losing or rewriting all of them is suspicious
PAID_PART: Final = 7 / 8  # of the term, for which a backup leaves every kept version paid
CHANGE_CHANCE: Final = 0.25  # each, that a run has another home, policy or term
LEAVING_DEFAULT_CHANCE: Final = 0.03  # instead, for a folder with the default policy


@dataclass(eq=False)
class Run:
    stored: Object
    span: Span
    home: Host
    disk: object
    path: Path
    policy: Policy
    result: Any = None  # if it was acknowledged

    @property
    def source(self) -> tuple[Host, Path]:
        return self.home, self.path


@dataclass(eq=False)
class Folder:
    """Its sources may share a history, and so they share their options. `path` and `files` are those of the next run."""

    user: User
    path: Path
    policy: Policy
    term: str  # empty: the default
    name: str = ""  # for --name
    files: Files = field(default_factory=dict)
    runs: list[Run] = field(default_factory=list)
    held: list[Run] = field(default_factory=list)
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

    async def back_up_elsewhere(self) -> None:
        async with (folder := self._folder()).lock:
            last = await self._night(folder)
            self._move(folder, self._random.choice((self._namesake(folder), self._new_path())))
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
                answer = await self._users.dds(last.home, "backup", folder.path, *_name_words(folder), "--yes", is_valid=False)
                if answer.ok and self._is_known(folder, last):
                    raise Violation(f"the backup of {folder.path.name} has stored an empty folder")
                self._counts["empty folders refused"] += "--allow-empty" in answer.stderr
            self._write(folder, files)
            await self._night(folder)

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
        if is_known and all(each.source == run.source for each in folder.runs) and self._random.random() < 1 / 2:
            words = f"{run.result['name']}/{path}", "--at", iso_text(run.span[1] + 1000)
        answer = await self._users.dds(run.home, "share", *words, "--term", self._users.term(), "--yes", is_valid=is_known)
        if answer.ok and answer.results[0]["link"].partition("#")[2] == run.stored.link.partition("#")[2]:
            raise Violation(f"the share of {path} has the key of all of {folder.path.name}")
        return answer

    # -- folders ------------------------------------------------------------------------------------------------------------

    def _folder(self) -> Folder:
        user = self._user()
        own = [each for each in self._folders if each.user is user]
        if own and (len(own) >= FOLDERS_MAX or self._random.random() >= CHANGE_CHANCE):
            return self._random.choice(own)
        return self._new_folder(user)

    def _user(self) -> User:
        """The first backup needs a key backup."""
        return self._random.choice([each for each in self._users.all if each.is_backed_up] or self._users.all[:1])

    def _new_folder(self, user: User) -> Folder:
        folder = Folder(user, self._new_path(), {}, "")
        if self._random.random() >= DEFAULT_CHANCE:
            folder.policy, folder.term = self._random.choice(POLICIES), self._users.term()
        self._write(folder, self._files())
        self._folders.append(folder)
        return folder

    def _new_path(self) -> Path:
        return self._users.write({}, "disk") / self._users.write({}, "album").name

    def _namesake(self, folder: Folder) -> Path:
        return self._users.write({}, "disk") / folder.path.name

    def _files(self) -> Files:
        return {f"{'ab'[at % 2]}/{at}": self._data() for at in range(FILES)}

    def _data(self) -> bytes:
        return self._random.randbytes(self._random.choice(FILE_BYTES))

    def _move(self, folder: Folder, path: Path) -> None:
        if path != (old := folder.path):
            self._world.history.note(f"{self._shown(old)} moves to {self._shown(path)}")
            folder.path = shutil.copytree(old, path)
            old.unlink() if old.is_symlink() else shutil.rmtree(old)

    def _shown(self, path: Path) -> str:
        return path.relative_to(self._world.root).as_posix()

    def _write(self, folder: Folder, files: Files) -> None:
        """Dates are a part of the ContentID, so they come from the simulated clock."""
        root = folder.path
        root.mkdir(parents=True, exist_ok=True)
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

    async def _night(self, folder: Folder, home: Host | None = None) -> Run:
        """Add a file, rewrite one or change nothing; then back up."""
        random = self._random
        for name in random.choice(([f"a/new-{len(folder.runs)}"], [random.choice([*folder.files])], [f"b/{FILES}"], [])):
            self._write(folder, {**folder.files, name: self._data()})
        last = folder.runs[-1] if folder.runs else None
        stays = last and last.home in folder.user.homes and random.random() >= CHANGE_CHANCE
        return await self._run(folder, home or (last.home if last and stays else random.choice(folder.user.homes)))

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
        steps = self._steps()
        last = folder.runs[-1] if folder.runs else None
        is_known = last is not None and self._is_known(folder, last)
        is_same_source = last is not None and last.source == (home, folder.path)
        if last and is_known and not folder.name and users.varies():
            folder.name = last.result["name"].partition("@")[0]
        continued = last if last and is_known and (is_same_source or (calm and _is_namesake(folder, last))) else None
        words = (
            *self._options(folder, may_repeat=bool(calm) and is_known and is_same_source and user.is_tidy),
            *_name_words(folder),
        )
        stored, write = self._begin(user, users.write({}, "version"), folder.files)
        stored.backup = f"{self._shown(folder.path)} on {home.name} at {self._world.history.time()}"
        allowing = () if folder.files else ("--allow-empty",)
        if not folder.files:
            del user.promises.objects[stored.name]  # other steps could not put it
        began_ms = self._world.now_ms()
        folder.runs.append(run := Run(stored, (began_ms, began_ms), home, home.disk, folder.path, folder.policy))
        is_valid = (is_known or len(folder.runs) == 1) and not user.promises.has_lapsed(began_ms)
        self._doubt(folder)
        answer = await users.dds(home, "backup", folder.path, *words, *allowing, "--yes", is_valid=is_valid)
        run.span = began_ms, self._world.now_ms()
        self._doubt(folder)
        if answer.results and answer.status is not None:  # also if its retention has failed
            run.result = answer.results[0]
            self._stored(user, stored, write, home, answer)
            if continued and steps == self._steps() and run.result["history"] != continued.result["history"]:
                raise Violation(f"the backup of {self._shown(folder.path)} does not continue its history")
            if answer.ok and users.stayed(calm) and user.is_tidy and UNSYNCHRONIZED not in answer.stderr:
                self._settle(folder, run)
        await asyncio.sleep(MOMENT_S)  # so that `--at` tells runs apart
        return run

    def _steps(self) -> object:
        """Return an equal value for as long as no other step runs, which could remove a history."""
        return self._world.steps_begun if self._world.steps_running == 1 else object()

    def _options(self, folder: Folder, *, may_repeat: bool) -> list[str]:
        """Without options, a backup repeats those of the last one. So a folder cannot return to the defaults."""
        is_default = not folder.policy
        if self._random.random() < (LEAVING_DEFAULT_CHANCE if is_default else CHANGE_CHANCE):
            folder.policy = self._random.choice(POLICIES)
        elif self._random.random() < (LEAVING_DEFAULT_CHANCE if is_default else CHANGE_CHANCE):
            folder.term = self._users.term()
        elif may_repeat:
            return []
        return [*policy_words(folder.policy), *["--term", folder.term] * bool(folder.term), *map(str, self._users.any_class())]

    def _doubt(self, folder: Folder) -> None:
        """Retention may now remove all but the promised runs, and what a revocation has brought back of them."""
        promises = folder.user.promises
        reasons = {} if promises.clock_error_ms else {folder.runs.index(each): HELD for each in folder.held}
        reasons |= promised_runs(
            [Attempt(each.source, each.span, each.policy) for each in folder.runs], promises.clock_error_ms
        )
        for index, run in enumerate(folder.runs):
            run.stored.reason = reasons.get(index, "")
        contents = {each.stored.content for each in folder.runs if each.result}
        for each in promises.objects.values():
            if each.content in contents and not (each.backup and each.reason) and each.is_certain:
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
                each.stored.extend(run.span[0] + int(PAID_PART * parse_duration_ms(folder.term or DEFAULT_TERM)))


def _has_one_history(folder: Folder) -> bool:
    """A run that failed may have begun another."""
    return len({each.result and each.result["history"] for each in folder.runs}) == 1


def _is_namesake(folder: Folder, last: Run) -> bool:
    """Whether the next run has the name of the folder's only history, and all but one of the last run's several files."""
    changed = [name for name, data in last.stored.files.items() if folder.files.get(name) != data]
    is_alike = len(changed) <= 1 and len(last.stored.files) >= FILES
    return is_alike and _has_one_history(folder) and last.result["name"] == (folder.name or folder.path.name)


def _name_words(folder: Folder) -> tuple[str, ...]:
    return ("--name", folder.name) if folder.name else ()
