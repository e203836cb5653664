"""File operations that fail once a store's path no longer leads to the store.

Without this, a disk that is unmounted under a running node would look like lost files, which witnesses punish, and the node
would write to, or delete from, whatever has taken its place.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from pathlib import Path

from dds.primitives.hashing import Buffer
from dds.storage.disk.fileops import FileOps


class GuardedOps(FileOps):
    """Checks the store's path before every operation that takes a path, and before each write."""

    def __init__(self, ops: FileOps, is_in_place: Callable[[], bool]) -> None:
        self._ops, self._is_in_place = ops, is_in_place

    def _checked(self) -> FileOps:
        if not self._is_in_place():
            raise OSError(errno.ENODEV, "the store's disk is gone or was replaced")
        return self._ops

    def create(self, path: Path) -> int:
        return self._checked().create(path)

    def open(self, path: Path, *, write: bool = False) -> int:
        return self._checked().open(path, write=write)

    def write(self, fd: int, parts: Sequence[Buffer], at: int) -> None:
        self._checked().write(fd, parts, at)

    def sync_directory(self, path: Path) -> None:
        self._checked().sync_directory(path)

    def rename(self, source: Path, target: Path) -> None:
        self._checked().rename(source, target)

    def unlink(self, path: Path) -> None:
        self._checked().unlink(path)

    def make_directory(self, path: Path) -> None:
        self._checked().make_directory(path)

    def free_bytes(self, path: Path) -> int:
        return self._checked().free_bytes(path)

    def close(self, fd: int) -> None:
        self._ops.close(fd)

    def sync(self, fd: int) -> None:
        self._ops.sync(fd)

    def truncate(self, fd: int, size: int) -> None:
        self._ops.truncate(fd, size)

    def read(self, fd: int, length: int, at: int) -> bytes:
        return self._ops.read(fd, length, at)

    def read_into(self, fd: int, buffer: memoryview, at: int) -> int:
        return self._ops.read_into(fd, buffer, at)

    def set_direct(self, fd: int, is_direct: bool) -> bool:
        return self._ops.set_direct(fd, is_direct)

    def forget_cached(self, fd: int, length: int, at: int) -> None:
        self._ops.forget_cached(fd, length, at)
