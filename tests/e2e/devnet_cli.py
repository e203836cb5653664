"""The real program against a real devnet, for the end-to-end tests."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import numpy
import pytest

from dds.devnet.guard import guard
from dds.runtime import processes
from tests.e2e import warm_dds
from tests.support.patience import HANG_S

COMMAND = (sys.executable, "-m", "dds.apps.cli.main")
REMIND_EVERY_S = 20
T = TypeVar("T")


@dataclass(frozen=True)
class Program:
    """`dds` with a home."""

    home: Path

    @property
    def environment(self) -> dict[str, str]:
        return {**os.environ, "DDS_HOME": str(self.home)}

    def run(self, *argv: object, code: int = 0, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        if stdin:
            command = [*COMMAND, *map(str, argv)]
            done = subprocess.run(command, env=self.environment, input=stdin, capture_output=True, timeout=HANG_S, check=False)
        else:
            done = warm_dds.run([*map(str, argv)], self.environment)
        assert done.returncode == code, f"dds {argv}: {done.returncode}\n{done.stdout[-2000:]!r}\n{done.stderr.decode()}"
        return done

    def attempt(self, *argv: object) -> int:
        """The exit code of a command that may fail."""
        return warm_dds.run([*map(str, argv)], self.environment).returncode

    def json_when(self, holds: Callable[[Any], object], *argv: object) -> Any:
        """Repeat a command until it succeeds and its JSON is as expected.

        For those that report who answers in time, such as stat, top, doctor and node status: a starved node is silent.
        """

        def look() -> list[Any]:
            done = warm_dds.run(["--json", *map(str, argv)], self.environment)
            if done.returncode == 0 and holds(told := json.loads(done.stdout)):
                return [told]
            print(f"dds {argv}: {done.returncode} {(done.stdout + done.stderr)[-2000:]!r}")  # shown if the test fails
            return []

        return wait_until(look)[0]

    def text(self, *argv: object, stdin: bytes = b"") -> str:
        """Standard output without its last newline."""
        return self.run(*argv, stdin=stdin).stdout.decode().removesuffix("\n")

    def json(self, *argv: object) -> Any:
        return json.loads(self.run("--json", *argv).stdout)

    def error(self, *argv: object, code: int) -> dict[str, Any]:
        """The error object of a command that fails."""
        made: dict[str, Any] = json.loads(self.run("--json", *argv, code=code).stderr.splitlines()[-1])["error"]
        return made

    def start(self, *argv: object, **how: Any) -> subprocess.Popen[bytes]:
        command = [*COMMAND, *map(str, argv)]
        return subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **how)

    def nodes(self) -> list[dict[str, Any]]:
        rows: list[dict[str, Any]] = self.json("devnet", "status")["nodes"]
        return rows

    def names(self, state: str = "running") -> list[str]:
        return [row["name"] for row in self.nodes() if row["state"] == state]

    def heal(self) -> None:
        """All nodes run again."""
        if paused := self.names("paused"):
            self.run("devnet", "resume", *paused)
        if stopped := self.names("stopped"):
            self.run("devnet", "start", *stopped)


@contextmanager
def running_devnet(home: Path, *options: str) -> Iterator[Program]:
    """A devnet that is gone, process by process, when this ends."""
    program = Program(home)
    with guard(home):
        program.run("devnet", "up", *options)
        yield program
        nodes = [*(home / "devnet" / "nodes").iterdir(), home / "devnet" / "ledger"]
        program.run("devnet", "down", "--purge")
        assert processes.find(nodes) == {}


def wait_until(condition: Callable[[], T], *, timeout_s: float = HANG_S) -> T:
    """Poll what another process does, and return the first true result; the test fails when none comes. A costly look is
    taken less often, so that it leaves the machine to what is waited for."""
    looked = time.monotonic()
    deadline = looked + timeout_s
    while not (found := condition()):
        if time.monotonic() > deadline:
            pytest.fail(f"waited {timeout_s:.0f} s in vain")
        time.sleep(min(max(6 * (time.monotonic() - looked), 0.02), 2.5))
        looked = time.monotonic()
    return found


def remind_until(condition: Callable[[], bool], remind: Callable[[], object]) -> None:
    """Wait for the effect of a request that a busy machine may have dropped; `remind` makes it again."""
    due = time.monotonic() + REMIND_EVERY_S

    def look() -> bool:
        nonlocal due
        if time.monotonic() > due:
            remind()
            due = time.monotonic() + REMIND_EVERY_S
        return condition()

    wait_until(look)


def sizes(directory: Path, pattern: str) -> dict[Path, int]:
    """Of the files that match, while running nodes rename and delete them."""
    found = {}
    for path in directory.glob(pattern):
        with suppress(FileNotFoundError):
            found[path] = path.stat().st_size
    return found


@dataclass
class Daemon:
    """The home's origin daemon."""

    dds: Program
    process: subprocess.Popen[bytes]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(HANG_S)

    def jobs(self) -> list[dict[str, Any]]:
        jobs: list[dict[str, Any]] = self.dds.json("node", "status")["jobs"]
        return jobs

    def state_of(self, content: str) -> str:
        return next((job["state"] for job in self.jobs() if job["content"] == content), "")


@contextmanager
def running_origin(dds: Program) -> Iterator[Daemon]:
    state = dds.home / "node" / "state.json"
    state.unlink(missing_ok=True)
    with dds.start("node", "run", start_new_session=True) as process:  # Linux shares the cores by session; nodes have theirs
        try:
            wait_until(state.exists)
            yield Daemon(dds, process)
        finally:
            if process.poll() is None:
                process.terminate()
                assert process.wait(HANG_S) == 0


def write_random(path: Path, size: int, *, seed: int) -> Path:
    """A file of incompressible bytes, the same for the same seed."""
    source = numpy.random.default_rng(seed)
    with path.open("wb") as file:
        for at in range(0, size, 1 << 20):
            file.write(source.bytes(min(1 << 20, size - at)))
    return path


def same_file(a: Path, b: Path) -> bool:
    if a.stat().st_size != b.stat().st_size:
        return False
    with a.open("rb") as left, b.open("rb") as right:
        while piece := left.read(1 << 20):
            if piece != right.read(1 << 20):
                return False
    return True
