"""The directory beside its destination in which a get keeps its output until that is complete.

    .dds-KEY.part/lock    locked while a get uses it
    .dds-KEY.part/data    the output, which is finally renamed
    .dds-KEY.part/scratch    see scratch.py
    .dds-KEY.part/unverified-*    earlier output of which a block is unavailable now; never removed

KEY follows from what is fetched, so the same command finds it again. Nothing in it is trusted: local_blocks.py verifies it.
Source: docs/spec/transfers.md, "Resuming a get".
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.hashing import sha256
from dds.storage.disk.removal import remove
from dds.storage.trees.overlay import OPEN_DIRECTORY, mode_at

DATA: Final = b"data"
SCRATCH: Final = "scratch"
ABANDONED_S: Final = 90 * 86_400  # since a get last started to use it
_LOCK: Final = b"lock"
_NAME: Final = re.compile(r"\.dds-[0-9a-f]{32}\.part")  # longer than those that disk/parts.py sweeps after a minute
# Files may wait here for weeks, outside the directories that will protect them. On Windows they would keep the restriction.
_MODE: Final = 0o777 if platforms.IS_WINDOWS else 0o700


class Staging:
    """Opens and locks an existing staging directory.

    Raises:
        OSError: it is in use, is a link, belongs to another user, or its file system has no locks.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        with ExitStack() as opened:
            self.fd = platforms.open(path, OPEN_DIRECTORY)
            opened.callback(os.close, self.fd)
            # Its name is predictable, and another user could change the files after they are verified.
            if platforms.is_foreign(os.fstat(self.fd), path.parent.stat()):
                raise PermissionError(f"{path} belongs to another user")
            with suppress(FileExistsError):
                os.close(platforms.open(_LOCK, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666, dir_fd=self.fd))
            lock_fd = platforms.open(_LOCK, os.O_RDWR | platforms.O_NOFOLLOW | platforms.O_NOWAIT, dir_fd=self.fd)
            opened.callback(os.close, lock_fd)
            platforms.lock(lock_fd)
            if not os.path.samestat(os.fstat(self.fd), platforms.lstat(path)):
                raise FileNotFoundError(f"another get has just removed {path}")
            self.has_data = mode_at(DATA, self.fd) is not None
            self._opened = opened.pop_all()

    def set_aside(self, names: Iterable[bytes], directory_fd: int) -> None:
        """Keep entries that can be neither verified nor fetched: they may be the last copy."""
        aside = f"unverified-{os.urandom(4).hex()}"
        platforms.mkdir(aside, dir_fd=self.fd)
        fd = platforms.open(aside, OPEN_DIRECTORY, dir_fd=self.fd)
        try:
            for name in names:
                platforms.replace(name, name, src_dir_fd=directory_fd, dst_dir_fd=fd)
        finally:
            os.close(fd)

    def close(self, *, keep: bool) -> None:
        with self._opened:
            remove(self.path / SCRATCH)  # a killed get's
            if keep:
                return
            remove(self.path / os.fsdecode(DATA))  # before the lock, without which another get could start in it
            with suppress(OSError):
                platforms.unlink(_LOCK, dir_fd=self.fd)
        with suppress(OSError):
            self.path.rmdir()


def open_staging(directory: Path, key: bytes) -> Staging | None:
    """Return the staging directory for `key`, or None if it cannot be used safely."""
    path = directory / f".dds-{sha256(key)[:16].hex()}.part"
    is_new = False
    try:
        with suppress(FileExistsError):
            path.mkdir(_MODE)
            is_new = True
        staging = Staging(path)
    except OSError as error:
        if is_new and not isinstance(error, BlockingIOError | FileNotFoundError):
            remove(path)
        return None
    with suppress(OSError):
        os.utime(path)
    return staging


def staged_trees(directory: Path) -> list[Path]:
    """The paths of unfinished output in this directory."""
    with suppress(OSError):
        return [directory / name / os.fsdecode(DATA) for name in filter(_NAME.fullmatch, os.listdir(directory))]
    return []


def remove_abandoned(directory: Path) -> None:
    with suppress(OSError):
        for name in filter(_NAME.fullmatch, os.listdir(directory)):
            with suppress(OSError):
                if time.time() - platforms.lstat(directory / name).st_mtime > ABANDONED_S:
                    Staging(directory / name).close(keep=False)
