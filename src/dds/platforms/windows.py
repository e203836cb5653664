"""Windows 10, version 2004 and later. posix.py says what each function means.

A directory is opened like a file, and a name relative to it is appended to its current path. That is an extended path, so
Windows neither limits its length nor reads device names into it. A junction counts as a symbolic link.
Source: the Win32 documentation of CreateFileW, GetFinalPathNameByHandleW, LockFileEx and the Security Descriptor String Format.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import msvcrt
import os
import re
import signal
import stat
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from ctypes import byref, c_void_p, wintypes
from functools import cache
from typing import TYPE_CHECKING, Any, Final

assert sys.platform == "win32"

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from _typeshed import StrOrBytesPath

    from dds.platforms.windows_sockets import Readiness
    from dds.primitives.hashing import Buffer

__all__ = [
    "CONNECTING", "O_DIRECTORY", "O_NOFOLLOW", "O_NOWAIT", "access", "allocate_pages", "at_fork", "changed_ns", "copy_access",
    "copy_inheritance", "discard_typed", "entry_mode", "exposure", "forget_cached", "free_space", "fsdecode", "fsencode",
    "interrupt", "is_foreign", "link", "lock", "lstat", "make_private", "mkdir", "new_event_loop", "on_terminate", "open",
    "pread", "pread_into", "pwritev", "raise_open_files", "readiness", "readlink", "replace", "rmdir", "scandir",
    "set_blocking", "set_direct", "set_mode", "set_mtime", "socket_error", "start_writeback", "symlink", "sync_file",
    "unlink", "unlock", "wait_for_typing", "wait_readable",
]  # fmt: skip

O_DIRECTORY: Final = 1 << 28  # bits that the C runtime does not use
O_NOFOLLOW: Final = 1 << 29
O_NOWAIT: Final = 0
CONNECTING: Final = errno.WSAEWOULDBLOCK

PATH_CHARACTERS_MAX: Final = 32_768
IN_USE_WAIT_S: Final = 2.0  # for a virus scanner or another reader to close a file that is to be replaced
POLL_S: Final = 0.005  # Windows signals neither that, nor data in an anonymous pipe

_GENERIC_READ, _GENERIC_WRITE = 1 << 31, 1 << 30
_ACCESS: Final = {os.O_RDONLY: _GENERIC_READ, os.O_WRONLY: _GENERIC_WRITE, os.O_RDWR: _GENERIC_READ | _GENERIC_WRITE}
_SHARE_ALL: Final = 7  # others may read, write, rename and delete
_CREATE_NEW, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 3, 4
_BACKUP_SEMANTICS, _OPEN_REPARSE_POINT = 0x2000000, 0x200000  # the first opens directories
_NAME_SURROGATE: Final = 1 << 29  # in a reparse tag: it stands for another path, unlike a cloud placeholder
_VOLUME_NAME_NT, _FILE_NAME_OPENED = 2, 8  # RAM disks and user-mode file systems have no drive letter or normalized name
_PATH_FORMS: Final = ((0, ""), (_FILE_NAME_OPENED, ""), (_FILE_NAME_OPENED | _VOLUME_NAME_NT, r"\\?\GLOBALROOT"))
_FILE_BASIC_INFO, _UNIX_EPOCH_TICKS = 0, 116_444_736 * 10**9  # a tick is 100 ns
_DRIVE_REMOTE: Final = 4
_LOCK_AT: Final = 1 << 30  # times 4 GiB. Locks are mandatory, so they cover a byte that no file has
_LOCK_FAIL_IMMEDIATELY, _LOCK_EXCLUSIVE = 1, 2
_ERROR_LOCK_VIOLATION, _ERROR_PRIVILEGE_NOT_HELD = 33, 1314
_TOKEN_USER, _DACL, _SDDL_REVISION, _FILE_OBJECT = 1, 4, 1, 1
_CURRENT_TOKEN, _TOKEN_QUERY = c_void_p(-1), 8
_TRUSTED: Final = ("SY", "BA", "LA", "OW", "CO")  # the system, administrators and the file's owner

_kernel, _security = ctypes.WinDLL("kernel32", use_last_error=True), ctypes.WinDLL("advapi32", use_last_error=True)
_kernel.CreateFileW.restype = ctypes.c_ssize_t
_seeking: Final = threading.Lock()


class _Overlapped(ctypes.Structure):
    _fields_ = (("internal", c_void_p * 2), ("offset", wintypes.DWORD * 2), ("event", c_void_p))


class _SecurityAttributes(ctypes.Structure):
    _fields_ = (("size", wintypes.DWORD), ("descriptor", c_void_p), ("is_inherited", wintypes.BOOL))


def _check(succeeded: object) -> None:
    if not succeeded:
        raise ctypes.WinError(ctypes.get_last_error())


def _handle(fd: int) -> c_void_p:
    return c_void_p(msvcrt.get_osfhandle(fd))


# ---- names


def fsdecode(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")


def fsencode(name: str) -> bytes:
    return name.encode("utf-8", "surrogateescape")


def _path_of(fd: int) -> str:
    path = ctypes.create_unicode_buffer(PATH_CHARACTERS_MAX)
    for flags, prefix in _PATH_FORMS:
        if _kernel.GetFinalPathNameByHandleW(_handle(fd), path, len(path), flags):
            return f"{prefix}{path.value}"
    raise ctypes.WinError(ctypes.get_last_error())


def _at(name: StrOrBytesPath, dir_fd: int | None) -> str:
    text = os.fsdecode(name)
    if dir_fd is None:
        return text
    if re.search(r"[\\/:]", text):
        raise OSError(errno.EINVAL, "not the name of a directory entry", text)
    here = _path_of(dir_fd)
    return here if text == "." else os.path.dirname(here) if text == ".." else os.path.join(here, text)


def _is_link(status: os.stat_result) -> bool:
    return bool(status.st_reparse_tag & _NAME_SURROGATE)


def lstat(name: StrOrBytesPath, *, dir_fd: int | None = None) -> os.stat_result:
    status = os.lstat(_at(name, dir_fd))
    return os.stat_result((stat.S_IFLNK | 0o777, *status[1:])) if _is_link(status) else status


def set_mode(fd: int, mode: int) -> None:
    """Windows has no permission bits."""


def copy_access(name: bytes, fd: int, *, dir_fd: int) -> bool:
    """A new file has the access list that its directory passes on."""
    return True


def copy_inheritance(source_fd: int, fd: int) -> None:
    """Access lists are not copied."""


def set_mtime(name: bytes, mtime_ns: int, *, dir_fd: int) -> None:
    if not stat.S_ISLNK(lstat(name, dir_fd=dir_fd).st_mode):  # `utime` would follow it
        os.utime(_at(name, dir_fd), ns=(mtime_ns, mtime_ns))


def entry_mode(entry: os.DirEntry[str]) -> int:
    status = entry.stat(follow_symlinks=False)
    return stat.S_IFLNK if _is_link(status) else stat.S_IFMT(status.st_mode)


def open(name: StrOrBytesPath, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
    path, is_new = _at(name, dir_fd), bool(flags & os.O_EXCL)
    if flags & O_NOFOLLOW and not is_new and stat.S_ISLNK(lstat(path).st_mode):
        raise OSError(errno.ELOOP, "it is a symbolic link", path)
    handle = _kernel.CreateFileW(
        path,
        wintypes.DWORD(_ACCESS[flags & (os.O_WRONLY | os.O_RDWR)]),
        _SHARE_ALL,
        None if mode & 0o077 else byref(_SecurityAttributes(ctypes.sizeof(_SecurityAttributes), _private(""))),
        _CREATE_NEW if is_new else _OPEN_ALWAYS if flags & os.O_CREAT else _OPEN_EXISTING,
        _OPEN_REPARSE_POINT if is_new else _BACKUP_SEMANTICS,
        None,
    )
    if handle == -1:
        code = ctypes.get_last_error()
        if is_new and os.path.lexists(path):  # for a directory, Windows says that access is denied
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
        raise OSError(None, ctypes.FormatError(code), path, code)
    fd = msvcrt.open_osfhandle(handle, os.O_NOINHERIT | flags & os.O_APPEND)  # binary, because O_TEXT is not given
    try:
        if flags & O_DIRECTORY and not stat.S_ISDIR(os.fstat(fd).st_mode):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
        if flags & os.O_TRUNC:
            os.ftruncate(fd, 0)
    except OSError:
        os.close(fd)
        raise
    return fd


def access(name: StrOrBytesPath, mode: int, *, dir_fd: int | None = None) -> bool:
    path = _at(name, dir_fd)
    return os.path.exists(path) and os.access(path, mode)


def mkdir(name: StrOrBytesPath, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
    os.mkdir(_at(name, dir_fd), mode)


def rmdir(name: StrOrBytesPath, *, dir_fd: int | None = None) -> None:
    os.rmdir(_at(name, dir_fd))


def unlink(name: StrOrBytesPath, *, dir_fd: int | None = None) -> None:
    os.unlink(_at(name, dir_fd))


def scandir(fd: int) -> AbstractContextManager[Iterator[os.DirEntry[str]]]:
    return os.scandir(_path_of(fd))


def readlink(name: bytes, *, dir_fd: int | None = None) -> bytes:
    return os.fsencode(os.readlink(_at(name, dir_fd)).replace("\\", "/"))


def symlink(target: bytes, name: bytes, *, dir_fd: int | None = None) -> None:
    """Only relative links: Windows contacts the server that a link such as //host/share names, with the user's credentials."""
    text, path = fsdecode(target), _at(name, dir_fd)
    if re.search(r"^/|[\\:]", text):
        raise OSError(errno.EINVAL, "on Windows only symbolic links with relative targets are created", path)
    try:
        os.symlink(text.replace("/", "\\"), path)
    except OSError as error:
        if error.winerror != _ERROR_PRIVILEGE_NOT_HELD:
            raise
    if not os.path.lexists(path):
        raise OSError(errno.EPERM, "it is a symbolic link; turn on Developer Mode in Windows' settings to allow those", path)


def replace(
    source: StrOrBytesPath, target: StrOrBytesPath, *, src_dir_fd: int | None = None, dst_dir_fd: int | None = None
) -> None:
    paths, until_s = (_at(source, src_dir_fd), _at(target, dst_dir_fd)), time.monotonic() + IN_USE_WAIT_S
    while time.monotonic() < until_s:
        with suppress(PermissionError):
            return os.replace(*paths)
        time.sleep(POLL_S)
    return os.replace(*paths)


def link(source: bytes, target: bytes, *, src_dir_fd: int, dst_dir_fd: int) -> None:
    try:
        os.link(_at(source, src_dir_fd), _at(target, dst_dir_fd))
    except FileExistsError, FileNotFoundError:
        raise
    except OSError as error:  # FAT and network drives each have their own code
        raise OSError(errno.EOPNOTSUPP, error.strerror) from error


# ---- access control lists


@contextmanager
def _allocated() -> Iterator[c_void_p]:
    """A pointer for a result that Windows allocates."""
    pointer = c_void_p()
    try:
        yield pointer
    finally:
        _kernel.LocalFree(pointer)


@cache
def _user() -> str:
    """This user's SID."""
    token, user, size = c_void_p(), (c_void_p * 16)(), wintypes.DWORD()
    _check(_security.OpenProcessToken(_CURRENT_TOKEN, _TOKEN_QUERY, byref(token)))
    try:
        _check(_security.GetTokenInformation(token, _TOKEN_USER, user, ctypes.sizeof(user), byref(size)))
    finally:
        _kernel.CloseHandle(token)
    with _allocated() as text:
        _check(_security.ConvertSidToStringSidW(c_void_p(user[0]), byref(text)))
        return ctypes.wstring_at(text)


@cache
def _private(inheritance: str) -> c_void_p:
    """A security descriptor that admits only this user and the system, and inherits nothing."""
    text, descriptor = f"D:P(A;{inheritance};FA;;;{_user()})(A;{inheritance};FA;;;SY)", c_void_p()
    _check(_security.ConvertStringSecurityDescriptorToSecurityDescriptorW(text, _SDDL_REVISION, byref(descriptor), None))
    return descriptor


def make_private(directory: StrOrBytesPath) -> None:
    _check(_security.SetFileSecurityW(os.fsdecode(directory), _DACL, _private("OICI")))


def is_foreign(status: os.stat_result, parent: os.stat_result) -> bool:
    """Owners are not checked, as in `exposure`."""
    return False


def exposure(path: StrOrBytesPath, status: os.stat_result) -> tuple[str, str] | None:
    """Directories are not checked: most inherit entries for groups, and each key file has a list of its own."""
    if stat.S_ISDIR(status.st_mode):
        return None
    name, write_out = os.fsdecode(path), _security.ConvertSecurityDescriptorToStringSecurityDescriptorW
    with _allocated() as descriptor, _allocated() as text:
        if code := _security.GetNamedSecurityInfoW(name, _FILE_OBJECT, _DACL, None, None, None, None, byref(descriptor)):
            raise ctypes.WinError(code)
        _check(write_out(descriptor, _SDDL_REVISION, _DACL, byref(text), None))
        admitted = re.findall(r"\(A;[^)]*;([^;)]+)\)", ctypes.wstring_at(text))
    if admitted and set(admitted) <= {_user(), *_TRUSTED}:  # without a list, as on FAT, everyone is admitted
        return None
    return "is accessible to other users", f'icacls "{name}" /reset, then icacls "{name}" /inheritance:r /grant *{_user()}:F'


# ---- open files


@contextmanager
def _positioned(fd: int, at: int) -> Iterator[None]:
    with _seeking:
        before = os.lseek(fd, 0, os.SEEK_CUR)
        os.lseek(fd, at, os.SEEK_SET)
        try:
            yield
        finally:
            os.lseek(fd, before, os.SEEK_SET)


def pread(fd: int, length: int, at: int) -> bytes:
    """Not to be mixed with plain reads of the same file in another thread."""
    with _positioned(fd, at):
        return os.read(fd, length)


def pread_into(fd: int, buffer: memoryview, at: int) -> int:
    data = pread(fd, len(buffer), at)
    buffer[: len(data)] = data
    return len(data)


def pwritev(fd: int, parts: Sequence[Buffer], at: int) -> int:
    with _positioned(fd, at):
        return os.write(fd, parts[0] if len(parts) == 1 else b"".join(parts))


def set_blocking(fd: int, is_blocking: bool) -> None:
    """Files always block."""


def sync_file(fd: int) -> None:
    if not stat.S_ISDIR(os.fstat(fd).st_mode):  # NTFS journals directories, and has no call to sync one
        os.fsync(fd)


def start_writeback(fd: int) -> None:
    """Only the process that has mapped a file can flush its view."""


def lock(fd: int, *, shared: bool = False, wait: bool = False) -> None:
    unlock(fd)  # a second lock replaces the first
    how = (0 if shared else _LOCK_EXCLUSIVE) | (0 if wait else _LOCK_FAIL_IMMEDIATELY)
    is_locked = _kernel.LockFileEx(_handle(fd), how, 0, 1, 0, byref(_Overlapped(offset=(0, _LOCK_AT))))
    if not is_locked and ctypes.get_last_error() == _ERROR_LOCK_VIOLATION:
        raise BlockingIOError(errno.EAGAIN, "the file is locked")
    _check(is_locked)


def unlock(fd: int) -> None:
    _kernel.UnlockFileEx(_handle(fd), 0, 1, 0, byref(_Overlapped(offset=(0, _LOCK_AT))))  # fails if it is not locked


def set_direct(fd: int, is_direct: bool) -> bool:
    return False


def changed_ns(fd: int, status: os.stat_result) -> int:
    times = (ctypes.c_int64 * 5)()  # FILE_BASIC_INFO: created, read, written, changed, and the attributes
    is_known = _kernel.GetFileInformationByHandleEx(_handle(fd), _FILE_BASIC_INFO, times, ctypes.sizeof(times)) and times[3]
    return int(times[3] - _UNIX_EPOCH_TICKS) * 100 if is_known else status.st_ctime_ns


def forget_cached(fd: int, at: int, length: int) -> None:
    """Windows has no such call."""


def free_space(where: StrOrBytesPath | int) -> tuple[int | None, int | None]:
    path, free = _path_of(where) if isinstance(where, int) else os.fsdecode(where), ctypes.c_uint64()
    _check(_kernel.GetDiskFreeSpaceExW(os.path.join(path, ""), byref(free), None, None))
    return free.value, None


def volume_of(where: StrOrBytesPath | int) -> tuple[str, str]:
    """The kind of a file system and its mount point, for mounts.py."""
    path = _path_of(where) if isinstance(where, int) else os.path.realpath(os.fsdecode(where))
    root = ctypes.create_unicode_buffer(PATH_CHARACTERS_MAX)
    kind = ctypes.create_unicode_buffer(wintypes.MAX_PATH + 1)
    _check(_kernel.GetVolumePathNameW(path, root, len(root)))
    if _kernel.GetDriveTypeW(root) == _DRIVE_REMOTE:  # a server says NTFS, whatever it has
        return "smb", root.value
    _check(_kernel.GetVolumeInformationW(root, None, 0, None, None, None, kind, len(kind)))
    return kind.value.lower(), root.value


def wait_readable(fd: int, timeout_ms: int | None) -> bool:
    """Only pipes are waited for. Peeking at anything else fails, as it does at a pipe's end."""
    started_s, waiting = time.monotonic(), wintypes.DWORD()
    while _kernel.PeekNamedPipe(_handle(fd), None, 0, None, byref(waiting), None) and not waiting.value:
        if timeout_ms is not None and time.monotonic() - started_s > timeout_ms / 1000:
            return False
        time.sleep(POLL_S)
    return True


# ---- the process


def at_fork(**hooks: Callable[[], Any]) -> None:
    """Windows does not fork."""


def allocate_pages(size_bytes: int, *, huge: bool = False) -> mmap.mmap:
    return mmap.mmap(-1, size_bytes)


def raise_open_files(wanted: int) -> tuple[int, int] | None:
    """Sockets count against no limit."""
    return None


def new_event_loop(*, for_other_thread: bool = False) -> AbstractEventLoop:
    import asyncio

    if not for_other_thread or threading.current_thread() is not threading.main_thread():
        return asyncio.ProactorEventLoop()
    before = signal.set_wakeup_fd(-1)  # a loop that is made in the main thread takes over its signals
    try:
        return asyncio.ProactorEventLoop()
    finally:
        signal.set_wakeup_fd(before)


def readiness(loop: AbstractEventLoop) -> Readiness:
    from dds.platforms.windows_sockets import Readiness

    return Readiness.of(loop)


def socket_error(code: int) -> OSError:
    return OSError(code, ctypes.FormatError(code))


def discard_typed() -> None:
    while msvcrt.kbhit():
        msvcrt.getwch()


def wait_for_typing(timeout_s: float) -> bool:
    deadline_s = time.monotonic() + timeout_s
    while not msvcrt.kbhit() and time.monotonic() < deadline_s:
        time.sleep(0.1)  # msvcrt cannot wait for a key with a timeout
    return bool(msvcrt.kbhit())


def interrupt() -> None:
    signal.raise_signal(signal.SIGINT)


def on_terminate(loop: AbstractEventLoop, callback: Callable[[], None]) -> None:
    """Ctrl-Break, which is also what service managers send to a console program."""

    def on_break(*_: object) -> None:
        signal.signal(signal.SIGBREAK, signal.SIG_DFL)
        with suppress(RuntimeError):  # the loop has closed
            loop.call_soon_threadsafe(callback)

    signal.signal(signal.SIGBREAK, on_break)
