"""Linux and macOS. Functions raise OSError. `dir_fd` is an open directory, to which a name is relative.

Every command imports this, so heavy modules are imported where they are used.
"""

from __future__ import annotations

import errno
import fcntl
import mmap
import os
import resource
import select
import signal
import stat
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Final

assert sys.platform != "win32"

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from _typeshed import StrOrBytesPath

    from dds.primitives.hashing import Buffer

__all__ = [
    "CONNECTING", "O_DIRECTORY", "O_NOFOLLOW", "O_NOWAIT", "access", "allocate_pages", "at_fork", "changed_ns", "copy_access",
    "copy_inheritance", "discard_typed", "entry_mode", "exposure", "forget_cached", "free_space", "fsdecode", "fsencode",
    "interrupt", "is_foreign", "link", "lock", "lstat", "make_private", "mkdir", "new_event_loop", "on_terminate", "open",
    "pread", "pread_into", "pwritev", "raise_open_files", "readiness", "readlink", "replace", "rmdir", "scandir",
    "set_blocking", "set_direct", "set_mode", "set_mtime", "socket_error", "start_writeback", "symlink", "sync_file",
    "unlink", "unlock", "wait_for_typing", "wait_readable",
]  # fmt: skip

_WAIT_BEFORE_AND_WRITE: Final = 3  # flags of sync_file_range(2)
O_DIRECTORY: Final = os.O_DIRECTORY
O_NOFOLLOW: Final = os.O_NOFOLLOW
O_NOWAIT: Final = os.O_NONBLOCK | os.O_NOCTTY  # opening a pipe or a terminal neither waits nor has other effects
INODES_INVENTED_MAX: Final = 512  # for exFAT and FAT, macOS reports one inode or the root's entries, and none free
CONNECTING: Final = errno.EINPROGRESS  # from `connect_ex` on a non-blocking socket

# ---- names

fsdecode, fsencode = os.fsdecode, os.fsencode  # lossless for any name in content
open = os.open  # always binary, and never inherited; an open file may be renamed or deleted
access, mkdir, readlink, rmdir, symlink = os.access, os.mkdir, os.readlink, os.rmdir, os.symlink
lstat, scandir = os.lstat, os.scandir


def unlink(name: StrOrBytesPath, *, dir_fd: int | None = None) -> None:
    os.unlink(name, dir_fd=dir_fd)


def replace(
    source: StrOrBytesPath, target: StrOrBytesPath, *, src_dir_fd: int | None = None, dst_dir_fd: int | None = None
) -> None:
    """Rename, replacing a file of that name."""
    os.rename(source, target, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)


def link(source: bytes, target: bytes, *, src_dir_fd: int, dst_dir_fd: int) -> None:
    """Make a hard link, without following a symbolic one."""
    os.link(source, target, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd, follow_symlinks=False)


def set_mode(fd: int, mode: int) -> None:
    os.fchmod(fd, mode)


def copy_access(name: bytes, fd: int, *, dir_fd: int) -> bool:
    """Give a new file the owner, group, ACL (on Linux) and mode of the one that it will replace, without set-ID bits.

    Returns False, and grants nobody anything, if this user cannot give it that owner and group.
    """
    old = os.lstat(name, dir_fd=dir_fd)
    if _owners(os.fstat(fd)) != _owners(old):
        with suppress(OSError):
            os.fchown(fd, *_owners(old))
        if _owners(os.fstat(fd)) != _owners(old):
            return False
    mode = old.st_mode & 0o1777
    try:
        source_fd = os.open(name, os.O_RDONLY | O_NOFOLLOW | O_NOWAIT, dir_fd=dir_fd)
    except PermissionError:  # its ACL is unknown, and the group's bits may be only that list's mask
        mode &= 0o700
    else:
        try:
            _copy_acl(source_fd, fd, "system.posix_acl_access")
        finally:
            os.close(source_fd)
    with suppress(OSError):  # the file system has no modes; at worst it stays private
        os.fchmod(fd, mode)
    return True


def copy_inheritance(source_fd: int, fd: int) -> None:
    """Make a directory pass on to new entries what another does: its group and its default ACL, as far as this user may."""
    source = os.fstat(source_fd)
    with suppress(OSError):
        if os.fstat(fd).st_gid != source.st_gid:
            os.fchown(fd, -1, source.st_gid)
    with suppress(OSError):
        own = os.fstat(fd)
        wanted = source.st_mode & stat.S_ISGID if own.st_gid == source.st_gid else 0
        if own.st_mode & stat.S_ISGID != wanted:
            os.fchmod(fd, own.st_mode & 0o1777 | wanted)
    _copy_acl(source_fd, fd, "system.posix_acl_default")


def _owners(status: os.stat_result) -> tuple[int, int]:
    return status.st_uid, status.st_gid


def _copy_acl(source_fd: int, fd: int, attribute: str) -> None:
    if sys.platform == "linux":
        acls = []
        for each in source_fd, fd:
            try:
                acls.append(os.getxattr(each, attribute))
            except OSError as error:
                if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP, errno.ENOSYS):
                    raise
                acls.append(b"")
        wanted, own = acls
        if wanted != own:
            os.setxattr(fd, attribute, wanted) if wanted else os.removexattr(fd, attribute)


def set_mtime(name: bytes, mtime_ns: int, *, dir_fd: int) -> None:
    """Set an entry's modification and access time, without following a link."""
    os.utime(name, ns=(mtime_ns, mtime_ns), dir_fd=dir_fd, follow_symlinks=False)


def entry_mode(entry: os.DirEntry[str]) -> int:
    """An entry's type bits, without following a link, and from the listing itself where it holds them."""
    if entry.is_file(follow_symlinks=False):
        return stat.S_IFREG
    if entry.is_dir(follow_symlinks=False):
        return stat.S_IFDIR
    return stat.S_IFLNK if entry.is_symlink() else stat.S_IFMT(entry.stat(follow_symlinks=False).st_mode)


def make_private(directory: StrOrBytesPath) -> None:
    """Keep other users out of a directory that was just created with mode 0700. Here the mode has done that."""


def is_foreign(status: os.stat_result, parent: os.stat_result) -> bool:
    """Whether an entry belongs to neither this user nor its directory's owner, who could replace it anyway."""
    return status.st_uid not in (os.geteuid(), parent.st_uid)


def exposure(path: StrOrBytesPath, status: os.stat_result) -> tuple[str, str] | None:
    """If other users can read a file or write to a directory: a phrase that says so, and the command that corrects it."""
    mode, is_directory = stat.S_IMODE(status.st_mode), stat.S_ISDIR(status.st_mode)
    if status.st_uid != os.geteuid():
        owner = "another user" if is_directory else f"user {status.st_uid}, but this process runs as user {os.geteuid()}"
        return f"belongs to {owner}", ""
    if is_directory and mode & 0o022:
        return "is writable by other users", f"chmod go-w {os.fsdecode(path)}"
    if not is_directory and mode & 0o077:
        return f"is accessible to other users (mode {mode:04o})", f"chmod 600 {os.fsdecode(path)}"
    return None


# ---- open files

pread, set_blocking = os.pread, os.set_blocking


def pread_into(fd: int, buffer: memoryview, at: int) -> int:
    return os.preadv(fd, [buffer], at)


def pwritev(fd: int, parts: Sequence[Buffer], at: int) -> int:
    """Write parts end to end at an offset, and return how many bytes were taken."""
    return os.pwritev(fd, parts, at)


def sync_file(fd: int) -> None:
    """fsync(2) of a file or directory, down to the medium: on macOS plain fsync stops at the drive's cache."""
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        with suppress(OSError):  # not every file system has it
            fcntl.fcntl(fd, full_sync)
            return
    os.fsync(fd)


def start_writeback(fd: int) -> None:
    """Begin to save a file's changed pages, where the system can. The next write through a memory map then sets its times."""
    if sys.platform == "linux" and (call := _sync_file_range()) is not None:
        call(fd, 0, 0, _WAIT_BEFORE_AND_WRITE)


@cache
def _sync_file_range() -> Callable[[int, int, int, int], int] | None:
    import ctypes

    if (call := getattr(ctypes.CDLL(None), "sync_file_range", None)) is not None:
        call.argtypes = ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint
    return call


def lock(fd: int, *, shared: bool = False, wait: bool = False) -> None:
    """flock(2): an advisory lock that ends with the process. Without `wait`, a conflict raises BlockingIOError."""
    fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))


def unlock(fd: int) -> None:
    fcntl.flock(fd, fcntl.LOCK_UN)


def set_direct(fd: int, is_direct: bool) -> bool:
    """Turn direct I/O on or off. Returns False if the file does not support it."""
    flag = getattr(os, "O_DIRECT", 0)
    try:
        fcntl.fcntl(fd, fcntl.F_SETFL, flag if is_direct else 0)
    except OSError:
        return False
    return bool(flag)


def changed_ns(fd: int, status: os.stat_result) -> int:
    """When an open file or its metadata last changed, in Unix time. Copying a file's dates does not restore this one."""
    return status.st_ctime_ns


def forget_cached(fd: int, at: int, length: int) -> None:
    """Drop a range from the page cache, where the system can."""
    if sys.platform == "linux":
        os.posix_fadvise(fd, at, length, os.POSIX_FADV_DONTNEED)


def free_space(where: StrOrBytesPath | int) -> tuple[int | None, int | None]:
    """The bytes and the entries that this user may still add to a directory's file system; None where it is not reported."""
    status = os.statvfs(where)
    has_inodes = status.f_files > INODES_INVENTED_MAX
    return status.f_bavail * status.f_frsize if status.f_blocks else None, status.f_favail if has_inodes else None


def wait_readable(fd: int, timeout_ms: int | None) -> bool:
    """Wait for a stream's data or its end. False after the timeout."""
    poll = select.poll()
    poll.register(fd, select.POLLIN | select.POLLHUP)
    return bool(poll.poll(timeout_ms))


# ---- the process

at_fork = os.register_at_fork


def allocate_pages(size_bytes: int, *, huge: bool = False) -> mmap.mmap:
    """Allocate aligned memory that a forked child does not share. `huge` is advice."""
    pages = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE)
    if huge and hasattr(mmap, "MADV_HUGEPAGE"):
        with suppress(OSError):
            pages.madvise(mmap.MADV_HUGEPAGE)
    return pages


def raise_open_files(wanted: int) -> tuple[int, int] | None:
    """Raise the limit to allow `wanted` more files, as far as permitted. If that is less, return the limit and its use."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        used = len(os.listdir("/dev/fd")) - 1  # one is for the listing
    except OSError:
        used = 3
    if soft != resource.RLIM_INFINITY and soft < used + wanted:
        raised = used + wanted if hard == resource.RLIM_INFINITY else min(hard, used + wanted)
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
            soft = raised
    return (soft, used) if 0 <= soft < used + wanted else None


def new_event_loop(*, for_other_thread: bool = False) -> AbstractEventLoop:
    import uvloop

    return uvloop.new_event_loop()


def readiness(loop: AbstractEventLoop) -> AbstractEventLoop:
    """What has `add_reader`, `add_writer`, `remove_reader` and `remove_writer` for this loop's sockets."""
    return loop


def socket_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


def discard_typed() -> None:
    """Drop what waits at the terminal on standard input."""
    import termios

    with suppress(termios.error):  # it has closed
        termios.tcflush(sys.stdin, termios.TCIFLUSH)


def wait_for_typing(timeout_s: float) -> bool:
    """Whether somebody answers at that terminal in time."""
    return bool(select.select([sys.stdin], [], [], timeout_s)[0])


def interrupt() -> None:
    """Act as if Ctrl-C had been pressed. Any thread may call this."""
    os.kill(os.getpid(), signal.SIGINT)


def on_terminate(loop: AbstractEventLoop, callback: Callable[[], None]) -> None:
    """Call back on the loop when another program asks this one to end."""
    with suppress(ValueError, RuntimeError):  # only the main thread gets signals
        loop.add_signal_handler(signal.SIGTERM, callback)
