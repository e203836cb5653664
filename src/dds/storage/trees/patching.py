"""Corrects a file of the destination in place, where a new copy would not fit or could not have the same owner.

The bytes that differ are collected in one scratch file, and written only once the whole get is verified. Unlike a rename, that
is not atomic; after an interruption the same get completes it. Source: docs/spec/transfers.md, "Replacing a file".
"""

from __future__ import annotations

import errno
import os
import stat
from contextlib import ExitStack, closing
from typing import Final

from dds import platforms
from dds.primitives.units import KIB, MIB
from dds.storage.disk.fileops import FileOps
from dds.storage.trees.overlay import DirectoryCursor

PIECE_BYTES: Final = 16 * KIB  # compared at a time
COPIED_BYTES: Final = MIB
_NO_FOLLOW: Final = platforms.O_NOFOLLOW | platforms.O_NOWAIT


class Patch:
    """Takes a file's new bytes as `OutputFile` does. Methods raise OSError; the caller closes `fd`, the old file.

    `path` leads to that file from the directory that `apply` gets, and ends in `directory_fd`. Differences are appended to
    `store_fd`.
    """

    earlier_bytes = 0

    def __init__(self, path: tuple[bytes, ...], directory_fd: int, store_fd: int) -> None:
        self.path = path
        self._store_fd = store_fd
        self._stored_at = os.fstat(store_fd).st_size
        self._store_end = self._stored_at
        self._ranges: list[tuple[int, int]] = []  # start and stop in the file
        self._at = 0
        self.fd = _open_for_writing(path[-1], directory_fd)
        self._before = os.fstat(self.fd)

    def write(self, data: bytes) -> None:
        old = platforms.pread(self.fd, len(data), self._at)
        for start in range(0, len(data) if old != data else 0, PIECE_BYTES):
            piece = data[start : start + PIECE_BYTES]
            if piece != old[start : start + PIECE_BYTES]:
                self._add(self._at + start, piece)
        self._at += len(data)

    def _add(self, at: int, piece: bytes) -> None:
        FileOps().write(self._store_fd, [piece], self._store_end)
        self._store_end += len(piece)
        start = self._ranges.pop()[0] if self._ranges and self._ranges[-1][1] == at else at
        self._ranges.append((start, at + len(piece)))

    def apply(self, base_fd: int) -> None:
        with closing(DirectoryCursor(base_fd)) as cursor:
            cursor.go(self.path[:-1])
            fd = _open_for_writing(self.path[-1], cursor.fd)
        try:
            now = os.fstat(fd)
            if (now.st_size, now.st_mtime_ns) != (self._before.st_size, self._before.st_mtime_ns):
                raise OSError(errno.ESTALE, "it was changed during the download")
            if self._ranges and now.st_mode & (stat.S_ISUID | stat.S_ISGID):  # the content is untrusted
                platforms.set_mode(fd, now.st_mode & 0o1777)
            self._copy_to(fd)
            if now.st_size > self._at:
                os.ftruncate(fd, self._at)
            platforms.sync_file(fd)
        finally:
            os.close(fd)

    def _copy_to(self, fd: int) -> None:
        stored_at = self._stored_at
        for start, stop in self._ranges:
            for at in range(start, stop, COPIED_BYTES):
                size_bytes = min(COPIED_BYTES, stop - at)
                piece = platforms.pread(self._store_fd, size_bytes, stored_at)
                if len(piece) != size_bytes:
                    raise OSError(errno.EIO, "its corrections cannot be read back")
                FileOps().write(fd, [piece], at)
                stored_at += size_bytes


def _open_for_writing(name: bytes, directory_fd: int) -> int:
    """A read-only file is opened too, if it is this user's."""
    with ExitStack() as undo:
        fd = platforms.open(name, os.O_RDONLY | _NO_FOLLOW, dir_fd=directory_fd)
        undo.callback(os.close, fd)
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:  # the other names may be those of a snapshot
            raise PermissionError(errno.EPERM, "it has hard links")
        if not status.st_mode & stat.S_IWUSR and not platforms.access(name, os.W_OK, dir_fd=directory_fd):
            platforms.set_mode(fd, stat.S_IMODE(status.st_mode) | stat.S_IWUSR)
            undo.callback(platforms.set_mode, fd, stat.S_IMODE(status.st_mode))
        return platforms.open(name, os.O_RDWR | _NO_FOLLOW, dir_fd=directory_fd)
