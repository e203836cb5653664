"""The system calls through which the fragment store accesses its files.

Everything that must survive a power loss goes through here: writes, syncs of files and directories, renames and unlinks. A test
can therefore substitute a `FileOps` that records their order, stops halfway or reports a full disk. `disk_errors` maps system
errors to DDS errors.

Source: open(2), pwritev(2), fdatasync(2): a file's bytes and size are durable after fdatasync, its name only after an fsync of
its directory.
"""

from __future__ import annotations

import errno
import mmap
import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from dds import platforms
from dds.primitives.errors import ConfigError, DDSError, DiskFullError, StorageError
from dds.primitives.hashing import Buffer

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700
_PAGE_BYTES = mmap.PAGESIZE
_DAMAGE_WITHOUT_CODE = ("unsupported file format", "Could not decode to UTF-8")
_FULL = (errno.ENOSPC, errno.EDQUOT)


def close_locked(fd: int) -> None:
    """Close a file that may be locked by flock(2). Closing alone leaves it locked while a forked child has a copy."""
    with suppress(OSError):
        platforms.unlock(fd)
    os.close(fd)


class FileOps:
    """The real system calls. Every method raises OSError; the store's public calls wrap them in `disk_errors`."""

    def create(self, path: Path) -> int:
        """Create a file for reading and writing; it must not exist."""
        return platforms.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, FILE_MODE)

    def open(self, path: Path, *, write: bool = False) -> int:
        return platforms.open(path, (os.O_RDWR if write else os.O_RDONLY))

    def close(self, fd: int) -> None:
        os.close(fd)

    def write(self, fd: int, parts: Sequence[Buffer], at: int) -> None:
        """Write all parts end to end at an absolute offset."""
        views = [memoryview(part).cast("B") for part in parts if len(part)]
        while views:
            done = platforms.pwritev(fd, views[:1024], at)
            at += done
            while views and done >= len(views[0]):
                done -= len(views.pop(0))
            if done:
                views[0] = views[0][done:]

    def sync(self, fd: int) -> None:
        if hasattr(os, "fdatasync"):
            os.fdatasync(fd)
        else:
            platforms.sync_file(fd)

    def sync_directory(self, path: Path) -> None:
        fd = platforms.open(path, os.O_RDONLY | platforms.O_DIRECTORY)
        try:
            platforms.sync_file(fd)
        finally:
            os.close(fd)

    def truncate(self, fd: int, size: int) -> None:
        os.ftruncate(fd, size)

    def rename(self, source: Path, target: Path) -> None:
        platforms.replace(source, target)

    def unlink(self, path: Path) -> None:
        """Remove a file, if it exists."""
        path.unlink(missing_ok=True)

    def make_directory(self, path: Path) -> None:
        path.mkdir(DIRECTORY_MODE, exist_ok=True)

    def read(self, fd: int, length: int, at: int) -> bytes:
        """Read `length` bytes, or fewer at the end of the file."""
        first = platforms.pread(fd, length, at)
        if len(first) == length or not first:
            return first
        parts, got = [first], len(first)
        while got < length and (more := platforms.pread(fd, length - got, at + got)):
            parts.append(more)
            got += len(more)
        return b"".join(parts)

    def read_into(self, fd: int, buffer: memoryview, at: int) -> int:
        """Read once, and return the number of bytes."""
        return platforms.pread_into(fd, buffer, at)

    def set_direct(self, fd: int, is_direct: bool) -> bool:
        """Turn direct I/O on or off. Returns False if the file does not support it."""
        return platforms.set_direct(fd, is_direct)

    def free_bytes(self, path: Path) -> int:
        """Return the space that this user may still use on the device."""
        return platforms.free_space(path)[0] or 0

    def forget_cached(self, fd: int, length: int, at: int) -> None:
        """Drop a range from the page cache, so that the next read comes from the disk itself."""
        start = at // _PAGE_BYTES * _PAGE_BYTES
        stop = -(-(at + length) // _PAGE_BYTES) * _PAGE_BYTES
        platforms.forget_cached(fd, start, stop - start)


@contextmanager
def disk_errors(doing: str, *, database: str = "the index", if_damaged: str = "") -> Iterator[None]:
    """Translate system errors into storage errors; `doing` completes "while ...". `database` names the SQLite file that is used
    inside, if it is not the store's index, and `if_damaged` is the advice for that case.

    Raises:
        DiskFullError: the device or the user's disk quota is full.
        StorageError: anything else (EIO, a read-only file system, a broken index).
    """
    try:
        yield
    except DDSError:
        raise
    except OSError as error:
        raise _mapped(error, doing) from error
    except sqlite3.Error as error:
        if "disk is full" in str(error):
            raise DiskFullError(f"the disk is full while {doing}", hint=_FULL_HINT) from error
        advice = _INDEX_HINT if database == "the index" else if_damaged if if_damaged and is_damage(error) else _DISK_HINT
        raise StorageError(f"{database} failed while {doing}: {error}", hint=advice) from error


_FULL_HINT = "free space on the device; nothing that was acknowledged is lost"
_INDEX_HINT = "stop the node and run `dds node fsck --repair`: the index can be rebuilt from the data"
_DISK_HINT = "check the disk, and the permissions of the file and its directory"


def is_damage(error: sqlite3.Error) -> bool:
    """Return whether the error means a corrupt file, rather than a problem with the disk, a lock or a permission."""
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF  # without the extended part
    return code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB) or str(error).startswith(_DAMAGE_WITHOUT_CODE)


def _mapped(error: OSError, doing: str) -> StorageError:
    if error.errno in _FULL:
        return DiskFullError(f"the disk is full while {doing}", hint=_FULL_HINT)
    name = errno.errorcode.get(error.errno or 0, "error")
    return StorageError(f"the disk failed while {doing}: {name}: {error.strerror or error}", errno=name)


def write_atomic(path: Path, content: bytes) -> None:
    """Atomically replace `path` with `content`, readable only by its owner. If `path` is a symbolic link, its target is
    replaced.

    Raises:
        ConfigError: it cannot be written.
    """
    target = Path(os.path.realpath(path))
    temporary = target.with_name(f".{target.name}.{os.getpid()}.tmp")
    try:
        descriptor = platforms.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, FILE_MODE)
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            platforms.sync_file(file.fileno())
        platforms.replace(temporary, target)
        FileOps().sync_directory(target.parent)
    except OSError as error:
        with suppress(OSError):  # the disk may be read-only
            temporary.unlink()
        raise ConfigError(f"cannot write {path}: {error.strerror}") from None


def write_file_durably(ops: FileOps, path: Path, data: bytes) -> None:
    """Create or replace a small file so that a power loss leaves either the old or the new version."""
    temporary = path.with_name(path.name + ".new")
    ops.unlink(temporary)
    fd = ops.create(temporary)
    try:
        ops.write(fd, [data], 0)
        ops.sync(fd)
    finally:
        ops.close(fd)
    ops.rename(temporary, path)
    ops.sync_directory(path.parent)
