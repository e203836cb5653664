"""A get's scratch directory, and what trying things in it tells about the destination's file system.

Rules for names differ even between the drivers of one file system, so they are tried and not listed. Most gets never create
the directory: plain names need no trial. Source: docs/manual/storing.md, "What a disk cannot hold".
"""

from __future__ import annotations

import errno
import os
import string
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Final

from dds import platforms
from dds.platforms.mounts import file_system
from dds.primitives.text import printable
from dds.primitives.units import GIB
from dds.storage.disk.parts import hold
from dds.storage.disk.removal import remove, remove_at
from dds.storage.trees.overlay import OPEN_DIRECTORY, mode_at
from dds.storage.trees.portable_names import folded

PLAIN_NAME_BYTES_MAX: Final = 100  # eCryptfs, which has the shortest names, allows 143
FAT_FILE_BYTES_MAX: Final = 4 * GIB - 1
_FAT: Final = frozenset({"fat", "fat32", "fusefat", "msdos", "vfat"})
_CREATE: Final = os.O_RDWR | os.O_CREAT | os.O_EXCL | platforms.O_NOFOLLOW
_NO_LINKS: Final = (errno.EPERM, errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTSUP)
# exfat-fuse answers a forbidden character with ENOENT.
BAD_NAME: Final = (errno.ENAMETOOLONG, errno.EILSEQ, errno.EINVAL, errno.ENOENT, *_NO_LINKS)


class Scratch:
    """The directory `path`, created at its first use. Methods raise OSError. A `why_not` is empty if the disk allows it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._closing = ExitStack()
        self._allowed = set(string.ascii_letters + string.digits + " ._-")
        self._trials = 0

    def close(self) -> None:
        self._closing.close()

    @cached_property
    def _fd(self) -> int:
        remove(self._path)  # a killed get's
        self._path.mkdir(0o700)
        self._closing.callback(remove, self._path)
        fd = platforms.open(self._path, OPEN_DIRECTORY)
        self._closing.callback(os.close, fd)
        self._closing.callback(os.close, hold(fd))
        return fd

    @cached_property
    def file_fd(self) -> int:
        """An empty file, open until `close`."""
        fd = platforms.open(b"file", _CREATE, 0o600, dir_fd=self._fd)
        self._closing.callback(os.close, fd)
        return fd

    @contextmanager
    def _trial(self) -> Iterator[int]:
        """A new directory each time: under FUSE, the kernel remembers a deleted entry by its other spellings."""
        self._trials += 1
        name = b"%d" % self._trials
        platforms.mkdir(name, dir_fd=self._fd)
        fd = platforms.open(name, OPEN_DIRECTORY, dir_fd=self._fd)
        try:
            yield fd
        finally:
            os.close(fd)
            remove_at(name, self._fd)

    def why_not_name(self, name: bytes) -> str:
        text = name.decode(errors="surrogateescape")
        has_odd_end = text.endswith((".", " "))
        if len(name) <= PLAIN_NAME_BYTES_MAX and not has_odd_end and self._allowed.issuperset(text):
            return ""
        if not (code := self._try_name(name)):
            self._allowed.update(text)
            return ""
        if code == errno.ENAMETOOLONG:
            return f"its name is too long for this file system ({len(name)} bytes)"
        if any("\udc80" <= each <= "\udcff" for each in text):
            return "its name is not UTF-8, which this file system requires"
        for each in dict.fromkeys(text):
            if each not in self._allowed and self._try_name(f"a{each}a".encode()):
                return f"this file system does not allow '{printable(each)}' in a name"
        if has_odd_end:
            return "this file system does not allow a name to end with a dot or a space"
        return f"this file system does not allow its name: {os.strerror(code)}"

    def _try_name(self, name: bytes) -> int:
        """Returns the error's number, or 0."""
        with self._trial() as fd:
            try:
                os.close(platforms.open(name, _CREATE, 0o600, dir_fd=fd))
            except OSError as error:
                if error.errno not in BAD_NAME:
                    raise
                return error.errno
            with platforms.scandir(fd) as listing:  # Linux's drivers for FAT and exFAT drop trailing dots without an error
                listed = [folded(each.name) for each in listing]
        return 0 if folded(platforms.fsdecode(name)) in listed else errno.EINVAL

    def why_not_link(self, target: bytes) -> str:
        with self._trial() as fd:
            try:
                platforms.symlink(target, b"link", dir_fd=fd)
            except OSError as error:
                if error.errno not in BAD_NAME:
                    raise
                if platforms.IS_WINDOWS or error.errno not in _NO_LINKS:
                    return f"this symbolic link cannot be created: {error.strerror}"
                return "this file system has no symbolic links"
        return ""

    def why_not_size(self, size_bytes: int) -> str:
        if size_bytes <= FAT_FILE_BYTES_MAX:
            return ""
        if file_system(self._path.parent).kind in _FAT:
            return "it has 4 GiB or more, which is too large for a FAT file system"
        try:
            os.lseek(self.file_fd, size_bytes, os.SEEK_SET)  # Linux refuses an offset that no file can have
        except (OSError, OverflowError) as error:
            if isinstance(error, OSError) and error.errno != errno.EINVAL:
                raise
            return f"it is too large for this file system ({size_bytes:,} bytes)"
        return ""

    def takes_for_one(self, name: bytes, other: bytes) -> bool:
        """Whether the file system cannot tell two names apart."""
        with self._trial() as fd:
            os.close(platforms.open(name, _CREATE, 0o600, dir_fd=fd))
            return mode_at(other, fd) is not None

    def stores_modes(self) -> bool:
        """FAT and exFAT show the same mode for every file."""
        try:
            return not os.fstat(self.file_fd).st_mode & 0o177
        except OSError:  # it is full or read-only, and nothing is known
            return True
