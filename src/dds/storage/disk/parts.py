"""Temporary names for writing next to a destination, and cleanup after killed processes.

    .dds-0123456789abcdef.part    the file or directory being written, locked while its process lives
    .dds-0123456789abcdef.old     a directory that holds replaced entries until the write is complete

An unlocked part is abandoned, and is removed when the next one is written there. Replaced files are never removed
automatically, because they may be the only copy. Parts are kept on file systems without locks, as are those of older releases,
which have shorter names and no lock.

Source: flock(2): a lock ends with the last descriptor of its file, however the process ends.
"""

from __future__ import annotations

import os
import re
import stat
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.storage.disk.removal import remove

STRAY_S: Final = 60  # a younger part may be about to be locked
_NAME_BYTES: Final = 8
_PART: Final = re.compile(r"\.dds-[0-9a-f]{16}\.(part|old)")


def new_part(directory: Path) -> Path:
    """Return an unused temporary path."""
    return directory / f".dds-{os.urandom(_NAME_BYTES).hex()}.part"


def old_of(part: Path) -> Path:
    return part.with_suffix(".old")


def hold(descriptor: int) -> int:
    """Lock a part to show that its writer is alive, until the returned descriptor is closed."""
    held = os.dup(descriptor)
    with suppress(OSError):  # no locks on this file system, so nothing is swept either
        platforms.lock(held, wait=True)
    return held


def sweep(directory: Path) -> None:
    """Remove the parts in `directory` whose processes are gone. Failures are ignored."""
    with suppress(OSError):
        found = [entry.name for entry in os.scandir(directory) if _PART.fullmatch(entry.name)]
        for path in sorted((directory / name for name in found), reverse=True):  # a .part before its .old
            if path.suffix == ".part":
                _sweep_part(path)
            elif not os.path.lexists(path.with_suffix(".part")) and _is_stray(path.lstat()):
                with suppress(OSError):
                    path.rmdir()  # only if it is empty


def _sweep_part(path: Path) -> None:
    with suppress(OSError):
        status = path.lstat()
        if not _is_stray(status) or not (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)):
            return
        descriptor = platforms.open(path, os.O_RDONLY | platforms.O_NOFOLLOW | platforms.O_NOWAIT)
        try:
            platforms.lock(descriptor)
            remove(path)
        finally:
            os.close(descriptor)


def _is_stray(status: os.stat_result) -> bool:
    return time.time() - status.st_mtime > STRAY_S
