"""Large fragments, one file each: frags/DDDDDDD/NNNNNNNNNN.frag, numbered in sequence, 1,024 to a directory.

Files written together share a directory, so one directory sync covers them all. A file is complete and synced before the
journal names it; unlisted.py keeps intact files that it does not name. Numbers are never reused while the index exists.
"""

from __future__ import annotations

import errno
import os
import re
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from dds.storage.disk.direct import write_each_aligned, write_uncached
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.disks import DISKS, FIRST, MARKER
from dds.storage.fragments.image import Image, identify
from dds.storage.fragments.journal import BODY_BYTES_MAX, PutFile

FILES_PER_DIRECTORY = 1024
_DIRECTORY = re.compile(r"\d{7,}")
_FILE = re.compile(r"(\d{10,})\.frag")


@lru_cache(64)
def _subdirectory(directory: Path, slot: int) -> Path:
    return directory / f"{slot:07d}"


class FragmentFiles:
    def __init__(self, ops: FileOps, directory: Path, disks: Sequence[Path] = ()) -> None:
        """`disks` may change later, and some may be missing."""
        self._ops, self.directory, self._disks = ops, directory, disks
        self._lock = threading.Lock()
        self._next = 0
        self._first_written: dict[int, int] = {}  # by directory: the first number that was taken since the start
        self._allowed: Mapping[str, int] = {}  # bytes of files, for the disks that have a limit
        self.bytes_on: Counter[str] = Counter()  # by disk; the store counts them, and writes and unlinks keep them current

    def allow(self, allowed: Mapping[str, int]) -> None:
        """From its return on, no file or directory is begun on a disk beyond these bytes."""
        with self._lock:
            self._allowed = allowed

    def disk_of(self, number: int) -> str:
        directory = self.directory_of(number)
        return directory.readlink().parent.name if self._disks and directory.is_symlink() else FIRST

    def start_at(self, number: int) -> None:
        """Set the first free number."""
        self._next = number

    def directory_of(self, number: int) -> Path:
        return _subdirectory(self.directory, number // FILES_PER_DIRECTORY)

    def path(self, number: int) -> Path:
        return self.directory_of(number) / f"{number:010d}.frag"

    def is_away(self, number: int) -> bool:
        """Whether the file may be on a disk that is missing, or that has just returned and is not linked yet."""
        directory = self.directory_of(number)
        if not self._disks or os.path.isdir(directory):
            return False
        return len(self._mounted()) < len(self._disks) or self._is_taken(directory)

    def _mounted(self) -> list[Path]:
        return [disk for disk in self._disks if os.path.exists(disk / MARKER)]

    def _is_taken(self, directory: Path) -> bool:
        return any(os.path.isdir(disk / directory.name) for disk in self._disks)

    def write(self, images: Sequence[Image]) -> list[int]:
        """Write and sync each image to a new file; their directories are still to be synced. Returns their numbers.

        All are written before the first is synced, so the file system commits their metadata once.

        Raises:
            OSError: no file is left behind, unless it cannot be removed either.
        """
        numbers: list[int] = []
        fds: list[int] = []
        taken: Counter[str] = Counter()
        try:
            aligned: dict[int, memoryview] = {}
            for image in images:
                number = self._take_number(image.length)
                taken[self.disk_of(number)] += image.length
                fds.append(self._ops.create(self.path(number)))
                numbers.append(number)
                if image.aligned is None:
                    write_uncached(self._ops, fds[-1], [image.tables, image.data])
                else:
                    aligned[fds[-1]] = image.aligned
            write_each_aligned(self._ops, aligned)
            for fd in fds:
                self._ops.sync(fd)
        except OSError:
            with self._lock:
                self.bytes_on.subtract(taken)
            with suppress(OSError):
                for number in numbers:
                    self._ops.unlink(self.path(number))
            raise
        finally:
            for fd in fds:
                self._ops.close(fd)
        return numbers

    def discard(self, numbers: Iterable[int]) -> None:
        """Remove files that the journal does not name. The next start finds what is left."""
        with suppress(OSError):
            for number in numbers:
                self._remove(number)

    def _remove(self, number: int) -> None:
        path = self.path(number)
        length = 0
        with suppress(OSError):
            length = path.stat().st_size
        self._ops.unlink(path)
        with self._lock:
            self.bytes_on[self.disk_of(number)] -= length

    def _take_number(self, length: int) -> int:
        with self._lock:
            disk = self._emptiest(length)
            while self._must_skip(self._next, length, disk):
                self._next += FILES_PER_DIRECTORY - self._next % FILES_PER_DIRECTORY
            number = self._next
            slot = number // FILES_PER_DIRECTORY
            if slot not in self._first_written:
                if not self.directory_of(number).is_dir():
                    self._make_directory(self.directory_of(number), disk)
                self._ops.sync_directory(self.directory)
                self._first_written[slot] = number
            self._next += 1
            self.bytes_on[self.disk_of(number)] += length
        return number

    def _must_skip(self, number: int, length: int, emptiest: Path) -> bool:
        """A directory is never continued on another disk, nor begun twice, so the files of a disk that returns still fit."""
        directory = self.directory_of(number)
        if os.path.isdir(directory) and not self._fits(self.disk_of(number), length):
            return True
        if number % FILES_PER_DIRECTORY == 0:
            return directory.is_symlink() or self._is_taken(directory)
        return not os.path.isdir(directory) or (bool(self._disks) and self._is_crowded(number, emptiest))

    def _is_crowded(self, number: int, emptiest: Path) -> bool:
        """Whether to leave its directory unfinished for one on a much emptier disk."""
        return 2 * self._room(self.disk_of(number), self.directory_of(number)) < self._room(self._name(emptiest), emptiest)

    def _emptiest(self, length: int) -> Path:
        disks = [each for each in (*self._mounted(), self.directory) if self._fits(self._name(each), length)]
        if not disks:
            raise OSError(errno.ENOSPC, "every disk is at its limit")
        return max(disks, key=lambda each: self._room(self._name(each), each)) if len(disks) > 1 else disks[0]

    def _name(self, disk: Path) -> str:
        return FIRST if disk == self.directory else disk.name

    def _fits(self, disk: str, length: int) -> bool:
        return disk not in self._allowed or max(0, self.bytes_on[disk]) + length <= self._allowed[disk]

    def _room(self, disk: str, path: Path) -> int:
        free = self._ops.free_bytes(path)
        return min(free, self._allowed[disk] - self.bytes_on[disk]) if disk in self._allowed else free

    def _make_directory(self, path: Path, disk: Path) -> None:
        self._ops.make_directory(disk / path.name)
        if disk != self.directory:
            self._ops.sync_directory(disk)
            with suppress(FileExistsError):  # `link_directories` was faster
                path.symlink_to(Path("..", DISKS, disk.name, path.name))

    def unlink(self, numbers: list[int]) -> None:
        """Remove files and sync their directories, so that a power loss cannot bring them back."""
        for number in numbers:
            self._remove(number)
        self.sync_directories(numbers)

    def sync_directories(self, numbers: Iterable[int]) -> None:
        """Make the names of these files durable."""
        for directory in sorted({self.directory_of(number) for number in numbers}):
            if directory.is_dir():
                self._ops.sync_directory(directory)

    def listing(self, first: int = 0) -> Iterator[tuple[int, int]]:
        """List (number, bytes) of every file, starting with the directory that holds number `first`."""
        for start in self.directories(first):
            yield from ((number, self.path(number).stat().st_size) for number in self._numbers(start))

    def directories(self, first: int = 0) -> list[int]:
        """The first number of each directory, starting with the one that holds number `first`."""
        slots = (int(name) for name in os.listdir(self.directory) if _DIRECTORY.fullmatch(name))
        return sorted(slot * FILES_PER_DIRECTORY for slot in slots if slot >= first // FILES_PER_DIRECTORY)

    def others_in(self, first: int, named: Iterable[str]) -> dict[int, int]:
        """The bytes of a directory's files that are not `named`. Those written since the start may be about to be."""
        others = {}
        for number in self._numbers(first, named):
            if number < self._first_written.get(first // FILES_PER_DIRECTORY, number + 1):
                with suppress(FileNotFoundError):
                    others[number] = self.path(number).stat().st_size
        return others

    def _numbers(self, first: int, without: Iterable[str] = ()) -> list[int]:
        """Names are compared before they are parsed: a full store has millions."""
        directory = self.directory_of(first)
        names = set(os.listdir(directory)).difference(without) if os.path.isdir(directory) else ()
        numbers = (int(match[1]) for match in map(_FILE.fullmatch, names) if match)
        return sorted(number for number in numbers if self.directory_of(number) == directory)

    def identify(self, number: int) -> PutFile | None:
        """Read a file, and return the operation that names it; None if it is no intact image. Raises OSError."""
        fd = self._ops.open(self.path(number))
        try:
            raw = self._ops.read(fd, min(os.fstat(fd).st_size, BODY_BYTES_MAX), 0)
            self._ops.sync(fd)  # a killed process may have left it in the page cache only
        finally:
            self._ops.close(fd)
        found = identify(raw)
        return None if found is None else PutFile(*found, number, len(raw))
