"""Several nights of a new folder, in which a backup may mistake one source for another, or a bad night for a good one.

Each story runs alone. What it must not lose follows from the promises of its runs.
"""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Awaitable, Callable
from typing import Final

from harness.sim.tester.backups import CHANGE_CHANCE, FILES, Backups, Folder, Run
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import Files
from harness.sim.tester.retention import DAY_MS, DEFAULT_DAYS
from harness.sim.tester.users import User
from harness.sim.tester.world import DAY_S, HOUR_S, Host

PAUSES_S: Final = (60.0, 60.0, 2 * HOUR_S, DAY_S, DAY_S, 3 * DAY_S, 8 * DAY_S)
NIGHTS: Final = 3  # after so many, `--keep-last 3` keeps no earlier run
OWN_FILE_BYTES: Final = 700  # too few for their loss to raise an alert
LONG_ABSENCE_DAYS: Final = 100
SUDDEN_DAMAGE: Final = ("deleted", "zeroed", "encrypted")
SLOW_DAMAGE: Final = "partly encrypted"
ACCEPT_HINT: Final = re.compile(r"dds backup ([^;]*--accept[^;]*)")


class BackupStories(Backups):
    async def many_nights(self) -> None:
        """Each run has a draft that no other has. Many share their day, of which a count of days keeps only the last."""
        folder = self._new_folder(self._user())
        home = self._any_home(folder.user)
        for _ in range(NIGHTS + 2):
            self._write(folder, {**folder.files, "b/draft": self._random.randbytes(OWN_FILE_BYTES)})
            await self._night(folder, home)
            if self._random.random() < 1 / 2:
                await self._pause()

    async def next_project(self) -> None:
        """A finished project is deleted from the disk, and the next one begins with the same template."""
        folder, template, home = await self._with_own_files()
        self._world.history.note("the project is finished, and the next one has its template")
        self._move(folder, self._random.choice((self._new_path(), self._new_path(), self._namesake(folder))))
        folder.name = ""
        self._write(folder, {**template, **self._own_files(folder)})
        await self._nights(folder, home)

    async def two_machines(self) -> None:
        folder, common, home = await self._with_own_files()
        others = [each for each in folder.user.homes if each is not home]
        if not others:
            others.append(await self._users.restore(folder.user))
            folder.user.homes += others
        await self._on_other_machine(folder, common, self._random.choice(others))

    async def copied_home(self) -> None:
        """The second machine is set up with a copy of the first one's home."""
        folder, common, home = await self._with_own_files()
        copy = self._world.new_host(self._users.write({}, f"copy-of-{home.name}").name)
        shutil.copytree(home.machine.disk, copy.machine.disk, symlinks=True)
        folder.user.homes.append(copy)
        await self._on_other_machine(folder, common, copy)

    async def newest_dump(self) -> None:
        """Each dump has a folder of its own, and the source is a link to the newest."""
        folder = self._new_folder(self._user())
        home = self._any_home(folder.user)
        link = self._new_path()
        link.parent.mkdir()
        for _ in range(NIGHTS + 1):
            folder.path, folder.files = self._new_path(), {}
            self._write(folder, {"a/dump": self._data()})
            link.unlink(missing_ok=True)
            link.symlink_to(folder.path)
            folder.path = link
            await self._run(folder, home)
            await self._pause()

    async def bad_nights(self) -> None:
        """Backups go on, and the owner may accept the damage in the end. Only the first is certain to be unusual."""
        folder = self._new_folder(self._user())
        run = await self._night(folder)
        kinds = self._random.choices((*SUDDEN_DAMAGE, SLOW_DAMAGE), k=NIGHTS)
        for night, kind in enumerate(self._random.choice((kinds, kinds, [SLOW_DAMAGE] * (NIGHTS + 1)))):
            run = await self._bad_night(folder, kind, must_alert=not night and kind in SUDDEN_DAMAGE)
            await self._pause()
        if run.result and self._random.random() < CHANGE_CHANCE:
            folder.held.clear()
            words = run.result["name"], "--accept", "--until", "now", *["--ended"] * self._users.varies()
            await self._users.dds(run.home, "backup", *words, "--yes", is_valid=self._is_known(folder, run))
        await self._run(folder, run.home)

    async def open_alert(self) -> None:
        """The owner deletes files on purpose, and follows that alert's hint only after ransomware has struck."""
        folder = self._new_folder(self._user())
        before = await self._night(folder)
        harmless = await self._bad_night(folder, "deleted", must_alert=True)
        await self._pause()
        self._write(folder, {**folder.files, **self._own_files(folder)})
        await self._run(folder, before.home)
        last = await self._bad_night(folder, "encrypted", must_alert=True)
        for words in _accept_hints(harmless):
            folder.held = [each for each in folder.held if each is not before]
            await self._users.dds(before.home, "backup", *words, "--yes", is_valid=self._is_known(folder, last))
            self._counts["hints to accept followed"] += 1
        await self._nights(folder, before.home, NIGHTS - 1)

    async def resume_after(self, absence: Callable[[tuple[int, ...]], Awaitable[None]]) -> None:
        """Continue the last story on the last day for which the default policy promises its first run, or long after that."""
        folder = self._folders[-1]
        passed_days = (self._world.now_ms() - folder.runs[0].span[0]) // DAY_MS
        await absence((DEFAULT_DAYS - 1 - passed_days, LONG_ABSENCE_DAYS))
        await self._night(folder)

    async def _with_own_files(self) -> tuple[Folder, Files, Host]:
        """Back up a new folder with a few files that no look-alike will have. Returns the other files too.

        A run may come before that, because the default policy keeps the oldest version anyway.
        """
        folder = self._new_folder(self._user())
        common, home = folder.files, self._any_home(folder.user)
        if self._random.random() < 1 / 2:
            await self._run(folder, home)
        self._write(folder, {**common, **self._own_files(folder)})
        await self._run(folder, home)
        return folder, common, home

    async def _on_other_machine(self, folder: Folder, common: Files, home: Host) -> None:
        """It has a folder of the same path or name, with some of the files or none. The first machine may run again."""
        first = folder.runs[-1]
        self._world.history.note(f"{home.name} has other files in its {folder.path.name}")
        self._move(folder, self._random.choice((folder.path, folder.path, self._namesake(folder))))
        self._write(folder, {**self._random.choice((common, common, self._files())), **self._own_files(folder)})
        await self._nights(folder, home)
        if self._random.random() < CHANGE_CHANCE:
            self._move(folder, first.path)
            self._write(folder, first.stored.files)
            await self._night(folder, first.home)

    async def _bad_night(self, folder: Folder, kind: str, *, must_alert: bool) -> Run:
        last = folder.runs[-1]
        must_alert &= self._is_known(folder, last)
        if must_alert:
            folder.held.append(last)
        self._world.history.note(f"the files of {folder.path.name} are {kind}")
        self._write(folder, self._damaged(folder, kind))
        run = await self._run(folder, last.home)
        if must_alert and run.result and not run.result["doubt"] and self._is_known(folder, last):
            raise Violation(f"the files of {folder.path.name} are {kind}, and its backup raises no alert")
        self._counts["suspicious versions"] += bool(run.result and run.result["doubt"])
        return run

    def _damaged(self, folder: Folder, kind: str) -> Files:
        files = folder.files
        if kind == "deleted":
            return dict([*files.items()][: FILES // 2])
        struck = [*files] if kind in SUDDEN_DAMAGE else [[*files][len(folder.runs) % len(files)]]
        overwrite = bytes if kind == "zeroed" else self._random.randbytes
        return {**files, **{name: overwrite(len(files[name])) for name in struck}}

    async def _nights(self, folder: Folder, home: Host, count: int = NIGHTS) -> None:
        for _ in range(count):
            await self._night(folder, home)
            await self._pause()

    async def _pause(self) -> None:
        await self._world.leap(self._random.choice(PAUSES_S))

    def _own_files(self, folder: Folder) -> Files:
        return {f"b/own-{len(folder.runs)}-{at}": self._random.randbytes(OWN_FILE_BYTES) for at in range(2)}

    def _any_home(self, user: User) -> Host:
        return self._random.choice(user.homes)


def _accept_hints(run: Run) -> list[list[str]]:
    """The arguments of the commands that the run has printed for accepting its own folder's changes."""
    alerts = run.result["alerts"] if run.result else ()
    hints = [shlex.split(hint) for each in alerts for hint in ACCEPT_HINT.findall(each["todo"])]
    label = f"{run.result['name'].partition('@')[0]}@{run.result['history'][:6]}" if run.result else ""
    return [words for words in hints if label in words]
