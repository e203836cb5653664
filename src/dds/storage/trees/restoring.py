"""Gives a get's output the dates and modes that its content states.

The content is untrusted: set-user-ID and set-group-ID bits are dropped, others may write only if the umask allows it, an
existing directory gains no permission, and no link is followed. A file system that refuses a date or mode does not fail the
get. Source: docs/manual/storing.md, "Dates and modes".
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import product
from typing import Final

from dds import platforms
from dds.content.unixfs import NO_METADATA, Metadata
from dds.storage.trees.overlay import OPEN_DIRECTORY, DirectoryCursor

RESTORED_BITS: Final = 0o777 | stat.S_ISVTX
NO_MODES: Final = "this file system does not store modes, so other users may be able to read private files"
_DROPPED_BITS: Final = tuple(map(sum, product((0, stat.S_ISUID), (0, stat.S_ISGID), (0, stat.S_IWOTH))))  # each combination


def restored_forms(status: os.stat_result) -> tuple[Metadata, ...]:
    """What the content may state about a file that an earlier get has written."""
    modes = dict.fromkeys(status.st_mode & RESTORED_BITS | dropped for dropped in _DROPPED_BITS)
    if status.st_mode & (stat.S_ISUID | stat.S_ISGID):  # no stored mode is restored as this one
        modes = {}
    return tuple(Metadata(mode, mtime_ns) for mode in (None, *modes) for mtime_ns in (status.st_mtime_ns, None))


class Restorer:
    """For one tree. Directories come last: moving entries changes their dates, and their modes may forbid it."""

    def __init__(self) -> None:
        self._open: list[Metadata] = []
        self._directories: list[tuple[tuple[bytes, ...], int, Metadata]] = []  # path and inode; children first
        self._files: list[tuple[tuple[bytes, ...], Metadata]] = []  # that stay in the destination
        self._checked_modes: set[int] = set()
        self.problem = ""  # the first refusal, for the user

    def opened(self, fd: int, metadata: Metadata) -> None:
        """Before a file or directory is filled, keep out those whom its mode will keep out."""
        self._open.append(metadata)
        if metadata.mode is not None:
            with self._trying():
                platforms.set_mode(fd, _allowed(fd, metadata.mode & 0o057) | stat.S_IRWXU)

    def opened_again(self, metadata: Metadata) -> None:
        """As `opened`, for a directory that the destination has. Its temporary counterpart is never moved there."""
        self._open.append(metadata)

    def stays(self, path: tuple[bytes, ...], metadata: Metadata) -> None:
        """A file of the destination is not replaced, and gets its date and mode in `finish`. `path` starts at the base."""
        if metadata != NO_METADATA:
            self._files.append((path, metadata))

    def closing_file(self, fd: int) -> Metadata:
        """Returns what `set_date` needs once the file is closed, which on some file systems changes its date."""
        metadata = self._open.pop()
        self._set_mode(fd, metadata)
        return metadata

    def closing_directory(self, fd: int, path: list[bytes]) -> None:
        if (metadata := self._open.pop()) != NO_METADATA:
            self._directories.append((tuple(path), os.fstat(fd).st_ino, metadata))

    def set_date(self, name: bytes, directory_fd: int, metadata: Metadata) -> None:
        if metadata.mtime_ns is not None:
            with self._trying():
                platforms.set_mtime(name, metadata.mtime_ns, dir_fd=directory_fd)

    def finish(self, base_fd: int, root: tuple[bytes, ...], *, overwrite: bool) -> None:
        """The tree is now at `root`. A directory that was there before changes only with `overwrite`, and the base never."""
        with closing(DirectoryCursor(base_fd)) as cursor:
            for path, metadata in self._files:
                with self._trying():
                    cursor.go(path[:-1])
                    self._finish_file(path[-1], cursor.fd, metadata)
            for below, inode, metadata in self._directories:
                if path := (*root, *below):
                    with self._trying():
                        cursor.go(path[:-1])
                        self._finish_directory(path[-1], cursor.fd, inode, metadata, overwrite=overwrite)

    def _finish_file(self, name: bytes, parent_fd: int, metadata: Metadata) -> None:
        fd = platforms.open(name, os.O_RDONLY | platforms.O_NOFOLLOW | platforms.O_NOWAIT, dir_fd=parent_fd)
        try:
            self._set_mode(fd, metadata)
        finally:
            os.close(fd)
        self.set_date(name, parent_fd, metadata)

    def _finish_directory(self, name: bytes, parent_fd: int, inode: int, metadata: Metadata, *, overwrite: bool) -> None:
        fd = platforms.open(name, OPEN_DIRECTORY, dir_fd=parent_fd)
        try:
            status = os.fstat(fd)
            if status.st_ino == inode:
                self.set_date(name, parent_fd, metadata)
                self._set_mode(fd, metadata)
            elif overwrite:
                self.set_date(name, parent_fd, metadata)
                if metadata.mode is not None:  # its special bits stay: without the sticky bit, others could delete more
                    platforms.set_mode(fd, stat.S_IMODE(status.st_mode) & (metadata.mode | ~0o777))
        finally:
            os.close(fd)

    def _set_mode(self, fd: int, metadata: Metadata) -> None:
        if metadata.mode is not None:
            with self._trying():
                mode = _allowed(fd, metadata.mode & RESTORED_BITS)
                platforms.set_mode(fd, mode)
                if mode not in self._checked_modes and not platforms.IS_WINDOWS:  # exFAT ignores it without an error
                    self._checked_modes.add(mode)
                    if (os.fstat(fd).st_mode ^ mode) & 0o777:
                        self.problem = NO_MODES

    @contextmanager
    def _trying(self) -> Iterator[None]:
        try:
            yield
        except (OSError, OverflowError) as error:
            self.problem = self.problem or f"some dates or modes cannot be restored: {error}"


def _allowed(fd: int, mode: int) -> int:
    """Let others write only if the entry was created so: reading the umask itself would change it for all threads. A directory
    keeps the set-group-ID bit that it has inherited.
    """
    own = os.fstat(fd).st_mode
    inherited = own & stat.S_ISGID if stat.S_ISDIR(own) else 0
    return mode & (own | ~stat.S_IWOTH) | inherited
