"""Moves a node's store, or one of its further disks, to another directory.

    copy       while the node runs; it can be repeated, and skips the files that it has already copied
    switch     with the store locked: copy what has changed, and the marker file last; then replace one link
    clean_up   delete the old files, their marker first

The link is the only commit point, and a directory without its marker is never opened. So a crash leaves one complete store.
Only a copy is ever overwritten. A target that has been used as the store becomes the store again, as it is.
Source: docs/spec/fragment-store.md, "Moving".
"""

from __future__ import annotations

import fcntl
import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError, DiskFullError, InputError, StorageError
from dds.primitives.units import MIB, human_bytes
from dds.storage.disk.checksum import crc32
from dds.storage.disk.fileops import FileOps, disk_errors
from dds.storage.fragments.disks import (
    COPY,
    DISKS,
    MARKER,
    REMOVING,
    add_former,
    added_disks,
    directory_name,
    disk_limits,
    formers,
    lost_disks,
    missing_disks,
    set_link,
)
from dds.storage.fragments.store_home import INDEX_FILES, StoreHome, read_salt
from dds.storage.fragments.store_identity import check_store, own_salt
from dds.storage.homes.home import NodeHome

PIECE_BYTES: Final = 4 * MIB
RACY_NS: Final = 3 * 10**9  # a file that changed this recently may change again without a new time
OLD_LINK: Final = "store.old"  # leads to the source from just before the switch until it is deleted
MARKERS: Final = ("FORMAT", MARKER)
DIRECTORIES: Final = ("packs", "frags", "quarantine", DISKS)

OnBytes = Callable[[int], None]


@dataclass(frozen=True, slots=True)
class Move:
    """Its methods raise ConfigError or StorageError."""

    files: NodeHome
    link: Path
    source: Path
    target: Path

    @classmethod
    def plan(cls, files: NodeHome, place: Path, disk: Path | None = None) -> Move:
        """`place` exists. `disk`: where the further disk to be moved is now."""
        if (salt := own_salt(files)) is None:
            raise ConfigError("the node has no store yet", hint="start it once")
        links = added_disks(files.store_dir)
        if any(place.is_relative_to(each.resolve()) for each in (files.store_dir, *links)):
            raise InputError(f"{place} is inside the store", hint="choose a directory on the new disk")
        for link in (*missing_disks(files.store_dir, salt), *lost_disks(files.store_dir)):
            if _is_marked(target := place / directory_name(salt, link)):  # it is only mounted elsewhere
                return cls(files, link, link.resolve(), target)
        if disk is None:
            return cls(files, files.store_link, files.store_dir.resolve(), place / directory_name(salt))
        for wanted in (disk, place):  # the second, if the switch has been made
            for link in links:
                if wanted in (link.resolve(), link.resolve().parent):
                    if disk_limits(files.store_dir).get(link.name) == REMOVING:
                        raise InputError(
                            f"the disk at {wanted} is being removed", hint="add the new one: dds node add-disk DIR"
                        )
                    return cls(files, link, link.resolve(), place / directory_name(salt, link))
        raise InputError(f"the node has no further disk at {disk}", hint="'dds node status' lists its disks")

    @property
    def is_switched(self) -> bool:
        return self.source == self.target or (
            self.source.exists() and self.target.exists() and self.source.samefile(self.target)
        )

    @property
    def is_remounted(self) -> bool:
        """Whether the same disk is now mounted at the new place, so that there is nothing to copy."""
        return not _is_marked(self.source) and _is_marked(self.target)

    @property
    def is_target_used(self) -> bool:
        """Whether a node has run on the target, which may then be newer than the source. A copy has no LOCK."""
        return (self.target / "LOCK").exists()

    def adopt(self) -> None:
        """Switch to a used target, which then takes the source's shares too. The node must be stopped."""
        with (
            disk_errors(f"switching to {self.target}"),
            closing(StoreHome(self.source, FileOps(), create=False)) as source,
            closing(StoreHome(self.target, FileOps(), create=False)) as target,
        ):
            self._require_no_former()
            if not source.salt == target.salt == own_salt(self.files):
                raise ConfigError(f"{self.target} holds another store", hint="choose another directory")
            add_former(self.target, self.source, source.salt)
            set_link(self.link, self.target)

    def _require_no_former(self) -> None:
        for path in (each.link.resolve() for each in formers(self.files.store_dir)):
            if _is_marked(path) and (path == self.target or path.parent == self.source):
                raise ConfigError(f"the node has yet to take shares back from {path}", hint="let it run, and repeat this later")

    def _require_mere_copy(self) -> None:
        self._require_no_former()
        if self.is_target_used or (_is_marked(self.target) and self._has_later_fragments()):
            hint = "choose another directory; to use that data instead, rename {} and repeat this command"
            raise ConfigError(
                f"{self.target} has newer data than {self.source}; nothing was changed", hint=hint.format(self.source)
            )

    def _has_later_fragments(self) -> bool:
        """Whether the target has a fragment that the source cannot have deleted since it was copied."""
        last = max((path.name for path in _entries(self.source) if path.suffix == ".frag"), default="")
        for path in (each for each in self._stale() if each.suffix == ".frag"):
            original = self.source / path.relative_to(self.target)
            if path.name > last or (original.exists() and original.read_bytes() != path.read_bytes()):
                return True
        return False

    def bytes_left(self) -> int:
        """Also checks that they fit."""
        check_store(self.files)
        with disk_errors(f"examining {self.source}"):
            left = sum(size for _, size in self._changed(with_index=True))
            if left > (free := FileOps().free_bytes(self.target.parent)) + sum(map(_size, self._stale())):
                raise DiskFullError(
                    f"{human_bytes(left)} is to be copied, but {self.target.parent} has {human_bytes(free)} free"
                )
        return left

    def copy(self, on_bytes: OnBytes) -> None:
        with disk_errors(f"copying the store to {self.target}"):
            self._copy(on_bytes, is_locked=False)

    def switch(self, on_bytes: OnBytes) -> None:
        """The node must be stopped."""
        ops = FileOps()
        with disk_errors(f"moving the store to {self.target}"):
            if self.is_remounted:
                set_link(self.link, self.target)
                return
            with closing(StoreHome(self.files.store_dir, ops, create=False)) as home:
                self._copy(on_bytes, is_locked=True)
                if not home.is_in_place() or home.mounted_disks() != home.disks:
                    raise StorageError("a disk went away during the copy", hint="mount it, and repeat the command")
                set_link(self.files.root / OLD_LINK, self.source)
                for name in MARKERS:
                    if (self.source / name).exists():
                        _copy_file(self.source / name, self.target / name, on_bytes)
                ops.sync_directory(self.target)
                set_link(self.link, self.target)
                _unmark(self.source)

    def _copy(self, on_bytes: OnBytes, *, is_locked: bool) -> None:
        ops = FileOps()
        ops.make_directory(self.target)
        if self.target.stat().st_mode & 0o077 or self.target.stat().st_uid != os.geteuid():
            raise ConfigError(f"{self.target} cannot be made private", hint="use a Linux file system, such as ext4 or XFS")
        self._require_mere_copy()
        _unmark(self.target)
        for path in list(self._stale()):
            path.unlink()
        for name, _ in self._changed(with_index=is_locked):
            source, target = self.source / name, self.target / name
            with suppress(*(() if is_locked else (FileNotFoundError,))):  # the node has deleted it
                if source.is_symlink():
                    set_link(target, Path(os.readlink(source)))
                elif source.is_dir():
                    ops.make_directory(target)
                else:
                    _copy_file(source, target, on_bytes)
        if is_locked:
            for path in (self.target.parent, self.target, *(each for each in _entries(self.target) if _is_directory(each))):
                ops.sync_directory(path)

    def _changed(self, *, with_index: bool) -> Iterator[tuple[Path, int]]:
        for path in _entries(self.source):
            name = path.relative_to(self.source)
            if (with_index or path.name not in INDEX_FILES) and not _is_same(path, self.target / name):
                yield name, _size(path)

    def _stale(self) -> Iterator[Path]:
        """The copies whose originals have changed or are gone."""
        for path in _entries(self.target) if self.target.exists() else ():
            if not _is_directory(path) and not _is_same(self.source / path.relative_to(self.target), path):
                yield path


@contextmanager
def changing_disks(files: NodeHome) -> Iterator[None]:
    """Exclude other commands that change a disk."""
    with files.key_file.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigError("another command is changing this node's disks", hint="wait until it has ended") from None
        yield


def clean_up(files: NodeHome) -> None:
    """Delete what the last move left behind, unless it never switched. Other files in that directory stay."""
    if not (link := files.root / OLD_LINK).is_symlink():
        return
    check_store(files)
    with disk_errors(f"deleting the old store {(old := link.resolve())}"):
        is_ours = old.exists() and read_salt(old) in (None, own_salt(files))
        if is_ours and not any(old.samefile(each) for each in (files.store_dir, *added_disks(files.store_dir))):
            _unmark(old)
            for path in (*_top(old), old / "LOCK", old / INDEX_FILES[-1]):
                (shutil.rmtree if _is_directory(path) else FileOps().unlink)(path)
            with suppress(OSError):  # a mount point, or not empty
                old.rmdir()
        link.unlink()


def _top(root: Path) -> list[Path]:
    """SQLite rebuilds its shared memory file."""
    is_disk = root.name.startswith("dds-store-") and "-disk-" in root.name
    names = sorted(os.listdir(root))
    return [
        root / name
        for name in names
        if (name.isdecimal() or name == COPY if is_disk else name in (*DIRECTORIES, *INDEX_FILES[:-1]))
    ]


def _entries(root: Path) -> Iterator[Path]:
    """All but the markers, each directory before its contents. Links are not followed."""
    waiting = _top(root)
    while waiting:
        yield (path := waiting.pop())
        if _is_directory(path):
            waiting += sorted(path.iterdir())


def _is_directory(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def _size(path: Path) -> int:
    with suppress(FileNotFoundError):
        return path.lstat().st_size if path.is_file() else 0
    return 0


def _is_same(source: Path, copy: Path) -> bool:
    with suppress(FileNotFoundError):
        one, two = source.lstat(), copy.lstat()
        return source.is_file() and (one.st_size, one.st_mtime_ns) == (two.st_size, two.st_mtime_ns)
    return False


def _is_marked(root: Path) -> bool:
    return any((root / name).exists() for name in MARKERS)


def _unmark(root: Path) -> None:
    for name in MARKERS:
        (root / name).unlink(missing_ok=True)
    FileOps().sync_directory(root)


def _copy_file(source: Path, target: Path, on_bytes: OnBytes) -> None:
    """Copy, sync, and read the copy back from its disk. Only then does it get its name and the original's time."""
    ops, partial, sums = FileOps(), target.with_name(f"{target.name}.new"), []
    with source.open("rb") as file:
        changed_ns = os.fstat(file.fileno()).st_mtime_ns
        stamp_ns = changed_ns if time.time_ns() - changed_ns > RACY_NS else 0
        ops.unlink(partial)
        fd = ops.create(partial)
        try:
            while piece := file.read(PIECE_BYTES):
                ops.write(fd, [piece], at := file.tell() - len(piece))
                sums.append((at, len(piece), crc32(piece)))
                on_bytes(len(piece))
            ops.sync(fd)
            ops.forget_cached(fd, file.tell(), 0)
            if any(crc32(ops.read(fd, size, at)) != checksum for at, size, checksum in sums):
                raise StorageError(f"{target} reads back differently", hint="the new disk is faulty; the old store is intact")
        finally:
            ops.close(fd)
    os.utime(partial, ns=(stamp_ns, stamp_ns))
    ops.rename(partial, target)
