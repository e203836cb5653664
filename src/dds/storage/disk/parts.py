"""Temporary names for writing next to a destination, and cleanup after killed processes.

    .dds-0123456789abcdef.part    what is being written: a file or a directory, locked as long as its process lives
    .dds-0123456789abcdef.old     a directory: what was replaced, until all is in its place

An unlocked part is abandoned, and is removed when the next one is written there. Replaced files are never removed
automatically, because they may be the only copy. Parts are kept on file systems without locks, as are those of older releases,
which have shorter names and no lock.

Source: flock(2): a lock ends with the last descriptor of its file, however the process ends.
"""

from __future__ import annotations

import fcntl
import os
import re
import stat
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.storage.disk.removal import remove

STRAY_S: Final = 60  # a part is locked at once; a younger one may be about to be
_NAME_BYTES: Final = 8
_PART: Final = re.compile(r"\.dds-[0-9a-f]{16}\.(part|old)")


def new_part(directory: Path) -> Path:
    """Where nothing is yet."""
    return directory / f".dds-{os.urandom(_NAME_BYTES).hex()}.part"


def old_of(part: Path) -> Path:
    return part.with_suffix(".old")


def hold(descriptor: int) -> int:
    """Show that whoever writes a part lives, until the descriptor that is returned is closed."""
    held = os.dup(descriptor)
    with suppress(OSError):  # no locks here: then nobody sweeps either
        fcntl.flock(held, fcntl.LOCK_EX)
    return held


def sweep(directory: Path) -> None:
    """Remove the parts in `directory` whose processes are gone. What cannot be removed stays, without a word."""
    with suppress(OSError):
        found = [entry.name for entry in os.scandir(directory) if _PART.fullmatch(entry.name)]
        for path in sorted((directory / name for name in found), reverse=True):  # a part before its old
            if path.suffix == ".part":
                _sweep_part(path)
            elif not os.path.lexists(path.with_suffix(".part")) and _is_stray(path.lstat()):
                with suppress(OSError):
                    path.rmdir()  # only an empty one


def _sweep_part(path: Path) -> None:
    with suppress(OSError):
        status = path.lstat()
        if not _is_stray(status) or not (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)):
            return
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            remove(path)
        finally:
            os.close(descriptor)


def _is_stray(status: os.stat_result) -> bool:
    return time.time() - status.st_mtime > STRAY_S
