"""Takes a devnet down when the program that uses it ends, however it ends.

A devnet outlives its starter on purpose. A program that starts one for itself (the demonstration, a test run) holds a guard: a
small process in its own session that waits for a pipe to close. The system closes it when the program ends, killed or not; the
guard then takes the devnet down.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from dds.primitives.errors import InputError
from dds.runtime.processes import python_command
from dds.storage.homes.home import Home

PATIENCE_S: Final = 90.0  # lets a command that is starting nodes finish
RETRY_S: Final = 0.2
AFTER_INPUT: Final = ("/bin/sh", "-c", 'read -r _; exec "$@"', "sh")  # Python starts only if it is needed


@contextmanager
def guard(home: Path, scratch: Path | None = None) -> Iterator[None]:
    """Ensure that the devnet of `home` is taken down when the block ends, and `scratch` removed if given. On a normal exit,
    both are done before this returns.
    """
    command = python_command("dds.devnet.guard", str(home), *([str(scratch)] if scratch else []))
    with subprocess.Popen([*AFTER_INPUT, *command], stdin=subprocess.PIPE, start_new_session=True) as process:
        assert process.stdin is not None
        try:
            yield
            _clean_up(home, scratch)
            process.kill()
        finally:
            process.stdin.close()
            process.wait()


def main(argv: Sequence[str]) -> int:
    sys.stdin.buffer.read()  # blocks until the other end is closed
    _clean_up(*map(Path, argv[:2]))
    return 0


def _clean_up(home: Path, scratch: Path | None = None) -> None:
    if home.is_dir():
        take_down(home)
    if scratch is not None:
        shutil.rmtree(scratch, ignore_errors=True)


def take_down(home: Path) -> None:
    """Stop and remove the devnet of `home`, waiting for any command that is using it."""
    from dds.devnet.devnet import Devnet

    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            Devnet(Home(home)).down(purge=True)
        except InputError:
            if time.monotonic() > deadline:
                raise
            time.sleep(RETRY_S)
        else:
            return


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
