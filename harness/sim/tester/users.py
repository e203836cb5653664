"""The people of a run: their homes, what they were promised, and the files that they store."""

from __future__ import annotations

import os
import shutil
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from random import Random
from typing import Final

from dds.apps.cli.common import exits
from dds.primitives.ids import id_text
from dds.primitives.units import KIB
from harness.sim.tester.history import Violation
from harness.sim.tester.library import Library
from harness.sim.tester.options import OPTION_CHANCE, draw_options
from harness.sim.tester.oracle import Files, Promises, Site
from harness.sim.tester.outcomes import check_refusal
from harness.sim.tester.world import Answer, Host, World

Watch = Callable[[Host, str, Sequence[object], Callable[[], Awaitable[Answer]]], Awaitable[Answer]]
SMALL_BYTES: Final = (0, 1, 700, 2 * KIB, 2 * KIB, 30 * KIB, 60 * KIB)
LARGE_BYTES: Final = (70 * KIB, 200 * KIB, 256 * KIB, 600 * KIB, 1100 * KIB)
TERMS: Final[tuple[str, ...]] = ("10d", "45d", "1y", "2y")
NAMES: Final = ("photo", "export", "blog")  # of files; the last is also a site's
POOL: Final = 3  # contents of each range of sizes that come up again and again, in every role and for every user
KILL_S_MAX: Final = 1.5  # most commands are over by then
KEY_NAME: Final = "laptop"  # of a protected user's working key
UNKNOWN_SEGMENTS: Final = "that this home does not know"
UNSYNCHRONIZED: Final = "the catalog on the network may lack this change"
ALLOW_DEGRADED: Final = "--allow-degraded"
UNFINISHED: Final = (UNSYNCHRONIZED, "the catalog may expire", "the ledger may not match")  # each says what to run


@dataclass(eq=False)
class User:
    name: str
    homes: list[Host]
    promises: Promises
    backup: Path
    account: str = ""
    is_backed_up: bool = True  # otherwise its homes keep no catalog on the network, and get the key as a copied file
    renews: bool = True  # otherwise it has turned automatic renewal off before its first put
    is_split: bool = False  # it has had several such homes
    is_tidy: bool = True  # nothing of it was interrupted, so nothing may be left paid for
    has_lost_records: bool = False  # a home or the ledger was lost or restored
    root_options: tuple[object, ...] = ()  # once its homes have a working key: those that open the backup
    taken_back: frozenset[bytes] = frozenset()  # released segments that a revocation has said it may keep, listed or not
    root_account: str = ""
    is_changing_key: bool = False  # `account` may have an heir already
    new_homes: list[Host] = field(default_factory=list)  # that are getting a key

    def outdated_homes(self) -> list[Host]:
        """Those that still have the root, or a revoked key."""
        is_settled = self.root_options and not self.is_changing_key
        return [each for each in self.homes if is_settled and account_of(each) != self.account]

    def lose_records(self) -> None:
        self.is_tidy, self.has_lost_records = False, True

    def give_up_unlisted(self) -> None:
        """Give up the objects that only a lost disk listed."""
        for each in self.promises.objects.values():
            if each.only_listed_in not in (None, *(home.disk for home in self.homes)):
                each.is_stored.doubt(False)


class Users:
    """`kill_chance` is the chance that a modifying command is killed at a random moment, and `python_chance` that it is a
    call of `Client` instead. `pool_chance` is the chance that bytes or a name come from the pool.
    """

    def __init__(self, world: World) -> None:
        self.world, self.random = world, world.random
        self.all: list[User] = []
        self.builders: dict[Site, Host] = {}  # the homes of build keys
        self.kill_chance, self.terms = 0.0, TERMS
        self.python_chance = self.pool_chance = 0.0
        self.variety: Random | None = None  # draws further options, and removals by name
        self.watch: Watch | None = None  # runs each modifying command
        self.focus: tuple[User, Host] | None = None  # who does the next operations, and where
        self.library = Library(world)
        self.calm: Callable[[], object] = lambda: None  # the same true value for as long as nothing is broken or overlaps
        self.lacks_space: Callable[[str, Sequence[object], str], bool] = lambda operation, words, why: False  # an excuse
        self.losses_survived = 0  # the fewest that any command has stated
        self._numbers = count(1)
        self._passphrase = world.root / "passphrase"
        self._passphrase.write_text("a simulated passphrase")
        self._builds: list[Path] = []  # directories that no command is reading
        self._earlier: list[bytes] = []
        world.on_kill.append(self.interrupted)
        world.on_leap.append(self._lapse)

    async def add(self, name: str, home: Host, *, is_backed_up: bool = True) -> User:
        """Add a user whose key is in that home, or is created there."""
        user = User(name, [home], Promises(), self.world.root / f"{name}.backup", is_backed_up=is_backed_up)
        user.account = user.root_account = account_of(home)
        self.all.append(user)
        if is_backed_up:
            require(await self.world.dds(home, "key backup", user.backup, "--copied", "--passphrase-file", self._passphrase))
        else:
            self.world.history.note(f"{name} makes no key backup")
            shutil.copy(home.home.identity_file, user.backup)
        return user

    def backup_options(self, user: User) -> tuple[object, ...]:
        return "--backup", user.backup, "--passphrase-file", self._passphrase

    async def restore(self, user: User, random: Random | None = None) -> Host:
        """Restore a user on a new machine that has only the key."""
        home = self.world.new_host(f"{user.name}-{next(self._numbers)}", (random or self.random).choice((0, 0, 1)))
        if user.is_backed_up:
            await self._restore_key(user, home)
        else:
            self.world.connect(home)
            shutil.copy(user.backup, home.home.identity_file)
            user.is_split = True
        return home

    async def _restore_key(self, user: User, home: Host) -> None:
        """During an outage it may ask which key is meant. A user who cannot wait takes the root in the end."""
        calm = self.calm()
        named = [("--name", KEY_NAME)] if user.root_options else []
        for words in ((), *named, ("--root",)):
            answer = await self.world.dds(home, "key restore", user.backup, "--passphrase-file", self._passphrase, *words)
            if answer.status != exits.UNAVAILABLE or self.stayed(calm):
                break
            if home.home.identity_file.exists():  # later commands read the catalog
                return
        require(answer)

    async def synchronize(self, user: User, home: Host) -> bool:
        pending = [each for each in user.promises.objects.values() if each.only_listed_in is home.disk]
        answer = await self.dds(home, "catalog sync")
        for each in pending if answer.ok else ():
            each.only_listed_in = None
        return answer.ok

    def interrupted(self, home: Host) -> None:
        for user in self.all:
            user.is_tidy &= home not in user.homes

    def _lapse(self) -> None:
        for user in self.all:
            user.promises.lapse(self.world.now_ms())

    def aside(self, chance: float) -> bool:
        """Draw without advancing the generator, so that a seed's other choices do not depend on this one being made."""
        return Random(copy(self.random).getrandbits(64)).random() < chance  # noqa: S311 - seeded

    def stream(self, purpose: str) -> Random:
        """Return a separate generator, without advancing the run's."""
        return Random(f"{purpose} {copy(self.random).getrandbits(64)}")  # noqa: S311 - seeded

    def pick(self) -> tuple[User, Host]:
        if self.focus is not None:
            return self.focus
        user = self.random.choice(self.all[:1] * 2 + self.all)
        return user, self.random.choice(user.homes)

    async def dds(self, home: Host, command: str, *words: object, is_valid: bool = True) -> Answer:
        """Run a modifying command. `is_valid`: what it names certainly exists, so a healthy network must not refuse it."""
        words = (*words, *self.options(command, *words))
        if command in ("site key", "site revoke", "site set", "wallet notice"):
            words += next((user.root_options for user in self.all if home in user.homes), ())
        if self.watch is None:
            return await self._run(home, command, words, is_valid)
        return await self.watch(home, command, words, lambda: self._run(home, command, words, is_valid))

    def kill_after_s(self) -> float | None:
        return self.random.uniform(0, KILL_S_MAX) if self.random.random() < self.kill_chance else None

    async def _run(self, home: Host, command: str, words: Sequence[object], is_valid: bool) -> Answer:
        random, calm, kill_after_s = self.random, self.calm(), self.kill_after_s()
        program = self.library.start(home, command, words) if random.random() < self.python_chance else None
        answer = await self.world.finish(program or self.world.launch(home, command, *words), kill_after_s)
        if not answer.ok and any(home in user.outdated_homes() for user in self.all):
            self.interrupted(home)
        answer = await self.world.heed(home, command, words, answer)
        if ALLOW_DEGRADED in answer.stderr and answer.status == exits.BAD_INPUT:  # filling.py checks when that is due
            answer = await self.world.dds(home, command, *words, ALLOW_DEGRADED)
        if (
            (answer.status not in (exits.OK, exits.BAD_INPUT) and not _is_only_degraded(answer))
            or any(each in answer.stderr + str(answer.results) for each in UNFINISHED)
            or '"over-limit"' in answer.stderr
        ):
            self.interrupted(home)
        if (
            UNKNOWN_SEGMENTS in answer.error or "another home of this key may have stored" in answer.error
        ):  # true after an interruption, or without a shared catalog
            is_valid &= all(user.is_tidy and not user.is_split for user in self.all if home in user.homes)
        if (
            is_valid
            and not (answer.ok or _is_only_degraded(answer))
            and self.stayed(calm)
            and not self.lacks_space(command, words, answer.error)
        ):
            check_refusal(command, answer.error or f"{answer.stderr} {answer.results}")
        return answer

    def request_failed(self, user: User, operation: str, why: str, calm: object) -> None:
        """Note that a request to one of the user's servers has failed."""
        user.is_tidy = False
        self.world.history.counts[f"{operation} failed"] += 1
        if self.stayed(calm):
            check_refusal(operation, why)

    def stayed(self, calm: object) -> bool:
        """Whether it has been calm ever since `calm()` returned this."""
        return bool(calm) and calm == self.calm()

    def term(self) -> str:
        return self.random.choice(self.terms)

    def options(self, command: str, *words: object) -> list[str]:
        return [] if self.variety is None else draw_options(self.variety, command, words)

    def varies(self, chance: float = OPTION_CHANCE) -> bool:
        return self.variety is not None and self.variety.random() < chance

    def disguise(self, root: Path) -> tuple[str, ...]:
        """Sometimes change a written tree, and return the options with which a command still stores the same files."""
        if not ((page := root / "index.html").is_file() and self.varies()):
            return ()
        page.symlink_to(page.rename(self.write({}, "linked")))
        (root / ".draft").write_bytes(b"not to be stored")
        return "--follow-symlinks", "--hidden", "--exclude", ".draft"

    def any_class(self) -> tuple[object, ...]:
        """Sometimes name a class. Not while dates are watched: an escrow does not follow a site into a chosen class."""
        if self.watch is not None or not self.varies():
            return ()
        return "--class", "custom", "-k", 1, "-m", max(2, self.losses_survived)

    def data(self, sizes: tuple[int, ...]) -> bytes:
        """Generate file contents. Some are from the pool, and some start like earlier ones, so that they share blocks."""
        if (pool := [each for each in self._earlier if len(each) in sizes][:POOL]) and self.random.random() < self.pool_chance:
            return self.random.choice(pool)
        size, start = self.random.choice(sizes), b""
        if self._earlier and self.random.random() < 1 / 3:
            start = self.random.choice(self._earlier)[: max(0, size - 8)]
        self._earlier.append(start + self.random.randbytes(size - len(start)))
        return self._earlier[-1]

    def tree(self) -> Files:
        """Generate a tree. Some share a file with an earlier object."""
        shared = {"shared": self.random.choice(self._earlier)} if self._earlier and self.random.random() < 1 / 2 else {}
        return {"index.html": self.random.randbytes(300), "a/b": self.data(SMALL_BYTES + LARGE_BYTES[:2]), **shared}

    def known_files(self) -> list[Files]:
        objects = [each.files for user in self.all for each in user.promises.objects.values()]
        objects += [{"": blob} for user in self.all for blob in user.promises.uploads.blobs.values()]
        return objects + [files for user in self.all for site in user.promises.sites.values() for files in site.tried]

    def write(self, files: Files, stem: str) -> Path:
        """Write files outside all homes."""
        root = self.world.root / f"{stem}-{next(self._numbers)}"
        if stem == "file" and self.random.random() < self.pool_chance:
            root /= self.random.choice(NAMES)
        for path, data in files.items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_bytes(data)
        return root

    @contextmanager
    def rebuilt(self, files: Files) -> Iterator[Path]:
        """Write a tree over an earlier one, as a build does: unchanged files stay, and the others keep their inode and date."""
        root = self.write({}, "site")
        root = self._builds.pop() if self._builds else root
        for old in sorted(root.rglob("*"), reverse=True):
            if old.is_symlink() or (old.is_file() and old.relative_to(root).as_posix() not in files):
                old.unlink()
            elif old.is_dir() and not any(old.iterdir()):
                old.rmdir()
        for name, data in files.items():
            if not (path := root / name).exists() or path.read_bytes() != data:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(data)
                os.utime(path, (0, 0))
        yield root
        self._builds += [root] if root.is_dir() else []


def account_of(home: Host) -> str:
    return id_text(home.home.identity().public)


def _is_only_degraded(answer: Answer) -> bool:
    """Whether a backup has done all its work, and fails because the network lacks the space for the usual safety."""
    result = answer.results[0] if answer.results and answer.status == exits.FAILED else {}
    return bool(result.get("degraded")) and not any(map(result.get, ("problems", "changed", "vanished", "unreadable")))


def require(answer: Answer) -> Answer:
    """Require success from a command that has no reason to fail."""
    if not answer.ok:
        raise Violation(f"a command fails without a fault: {answer.error or answer.stderr}")
    return answer
