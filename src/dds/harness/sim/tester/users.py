"""The people of a run: their homes, what they were promised, and the files that they store."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final

from dds.harness.sim.tester.history import Violation
from dds.harness.sim.tester.oracle import Files, Promises
from dds.harness.sim.tester.world import Answer, Host, World
from dds.primitives.ids import id_text
from dds.primitives.units import KIB

SMALL_BYTES: Final = (0, 1, 700, 2 * KIB, 2 * KIB, 30 * KIB, 60 * KIB)
LARGE_BYTES: Final = (70 * KIB, 200 * KIB, 256 * KIB, 600 * KIB, 1100 * KIB)
TERMS: Final[tuple[str, ...]] = ("10d", "45d", "1y", "2y")
KILL_S_MAX: Final = 1.5  # most commands are over by then
UNSYNCHRONIZED: Final = "the catalog on the network may lack this change"


@dataclass(eq=False)
class User:
    name: str
    homes: list[Host]
    promises: Promises
    backup: Path
    account: str = ""


class Users:
    """`kill_chance` is the chance that a modifying command is killed at a random moment."""

    def __init__(self, world: World) -> None:
        self.world, self.random = world, world.random
        self.all: list[User] = []
        self.kill_chance, self.terms = 0.0, TERMS
        self.losses_survived = 0  # the fewest that any command has stated
        self._numbers = count(1)
        self._passphrase = world.root / "passphrase"
        self._passphrase.write_text("a simulated passphrase")
        self._earlier: list[bytes] = []

    async def add(self, name: str, home: Host) -> User:
        """Add a user whose key is in that home, or is created there."""
        user = User(name, [home], Promises(), self.world.root / f"{name}.backup")
        user.account = id_text(home.home.identity().public)
        self.all.append(user)
        require(await self.world.dds(home, "key backup", user.backup, "--passphrase-file", self._passphrase))
        return user

    async def restore(self, user: User) -> Host:
        """Restore a user on a new machine that has only the key."""
        home = self.world.new_host(f"{user.name}-{next(self._numbers)}", self.random.choice((0, 0, 1)))
        require(await self.world.dds(home, "key restore", user.backup, "--passphrase-file", self._passphrase))
        return home

    def pick(self) -> tuple[User, Host]:
        user = self.random.choice(self.all[:1] * 2 + self.all)
        return user, self.random.choice(user.homes)

    async def dds(self, home: Host, command: str, *words: object) -> Answer:
        """Run a modifying command."""
        is_killed = self.random.random() < self.kill_chance
        return await self.world.dds(
            home, command, *words, kill_after_s=self.random.uniform(0, KILL_S_MAX) if is_killed else None
        )

    def term(self) -> str:
        return self.random.choice(self.terms)

    def data(self, sizes: tuple[int, ...]) -> bytes:
        """Generate file contents. Some start like earlier ones, so that they share blocks."""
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
        return objects + [files for user in self.all for site in user.promises.sites.values() for files in site.tried]

    def write(self, files: Files, stem: str) -> Path:
        """Write files outside all homes."""
        root = self.world.root / f"{stem}-{next(self._numbers)}"
        for path, data in files.items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_bytes(data)
        return root


def require(answer: Answer) -> Answer:
    """Require success from a command that has no reason to fail."""
    if not answer.ok:
        raise Violation(f"a command fails without a fault: {answer.error or answer.stderr}")
    return answer
