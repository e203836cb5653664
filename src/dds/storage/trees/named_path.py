"""Resolves a path that the user gave.

A path on a command line is followed, as `cat` and `cp` follow it: a symbolic link stands for what it points to, and /dev/stdin,
/dev/fd/N and a shell's `<(command)` for a stream that is open already. Links inside a directory are another matter (source.py,
sink.py).
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from dds import platforms
from dds.content.names import check_name, check_windows_name, spellings
from dds.primitives.errors import InputError

STANDARD_OUTPUT: Final = 1
LINKS_MAX: Final = 40  # as in the kernel's own limit
_READ: Final = os.O_RDONLY | platforms.O_NOWAIT  # not blocking: a pipe may have no writer yet


def check_local_name(name: bytes) -> None:
    """Check a name that content or a link supplies, before it becomes part of a local path.

    Raises:
        FormatError: no system allows it.
        InputError: this system would take it for something other than an entry of one directory.
    """
    check_name(name)
    if platforms.IS_WINDOWS:
        check_windows_name(name)


def suggested_path(name: str) -> Path:
    """The output in the current directory for a name that the user did not choose. Raises as `check_local_name`."""
    check_local_name(platforms.fsencode(name))
    return Path(name)


def own_descriptor(path: Path) -> int | None:
    """Return the open descriptor of this process that the path refers to. It must be used directly: reopening the path would
    start at the beginning of a file, and fails for a socket.
    """
    here = os.path.abspath(path)
    for _ in range(LINKS_MAX):
        directory, name = os.path.split(here)
        directory = os.path.realpath(directory)
        if directory in (f"/proc/{os.getpid()}/fd", "/dev/fd") and name.isascii() and name.isdigit():
            return int(name)
        try:
            here = os.path.normpath(os.path.join(directory, os.readlink(here)))
        except OSError, ValueError:  # not a link: the end of the chain
            return None
    return None


def as_stored(path: str) -> str:
    """Return `path`, or if it is missing, an existing path that differs only in how its letters are encoded (`spellings`)."""
    if path.isascii() or os.path.lexists(path):
        return path
    found = "/" if path.startswith("/") else ""
    for part in path.split("/"):
        ways = (os.path.join(found, os.fsdecode(spelling)) for spelling in spellings(os.fsencode(part)))
        there = next(filter(os.path.lexists, ways), None) if part else found
        if there is None:
            return path
        found = there
    return found


def status_of(path: Path) -> os.stat_result:
    """
    Raises:
        InputError: the path is missing or inaccessible.
    """
    try:
        return os.stat(path)
    except OSError as error:
        if isinstance(error, FileNotFoundError) and path.is_symlink():
            where = os.readlink(path)
            raise InputError(f"{path} is a broken symbolic link: {where} does not exist", path=str(path)) from None
        if isinstance(error, FileNotFoundError):
            raise InputError(f"no such file or directory: {path}", path=str(path)) from None
        raise InputError(f"cannot read {path}: {error.strerror}", path=str(path)) from None


def followed(path: Path) -> Path:
    """Resolve an output path to an absolute one without symbolic links.

    Raises:
        InputError: it is a dangling symbolic link.
    """
    if path.is_symlink():
        status_of(path)
    return Path(os.path.realpath(path))


def is_stream(path: Path) -> bool:
    """Return whether the source can be read only once, sequentially.

    Raises:
        InputError: it cannot be read, or is a device or a socket.
    """
    descriptor = own_descriptor(path)
    if descriptor is not None:
        try:
            return not stat.S_ISDIR(os.fstat(descriptor).st_mode)
        except OSError:
            raise InputError(f"{path} is not open") from None
    status = status_of(path)
    if stat.S_ISREG(status.st_mode):
        return status.st_size == 0 and _has_bytes(path)
    if stat.S_ISDIR(status.st_mode) or stat.S_ISFIFO(status.st_mode):
        return stat.S_ISFIFO(status.st_mode)
    raise InputError(
        f"{path} is {kind_text(status.st_mode)}: it cannot be stored",
        hint="only files, directories and pipes can be stored; to store a program's output: program | dds put -",
        path=str(path),
    )


def is_standard_output(path: Path) -> bool:
    """Recognize /dev/stdout and its aliases. Nothing but the requested bytes may then be printed."""
    return own_descriptor(path) == STANDARD_OUTPUT


def takes_stream(path: Path, *, overwrite: bool = False) -> bool:
    """Return whether an output is written in place and never replaced: a device, a pipe, an open descriptor.

    Raises:
        InputError: a socket, or a disk that is not to be overwritten.
    """
    if own_descriptor(path) is not None:
        return True
    try:
        mode = os.stat(path).st_mode
    except OSError:  # creating the file will report the problem
        return False
    if stat.S_ISSOCK(mode):
        raise InputError(f"{path} is a socket: it cannot be written to", path=str(path))
    if stat.S_ISBLK(mode) and not overwrite:
        raise InputError(
            f"{path} is a disk", hint="to overwrite what is on it, pass --force (in Python: overwrite=True)", path=str(path)
        )
    return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))


def open_output(path: Path) -> BinaryIO:
    """Open a stream output. The caller closes it.

    Raises:
        InputError: it cannot be written to. BlockingIOError: a named pipe that nobody reads yet.
    """
    descriptor = own_descriptor(path)
    try:
        if descriptor is not None:
            return os.fdopen(os.dup(descriptor), "wb", buffering=0)
        opened = platforms.open(path, os.O_WRONLY | platforms.O_NOWAIT)
    except OSError as error:
        if error.errno == errno.ENXIO:
            raise BlockingIOError(errno.EAGAIN, "the pipe has no reader", str(path)) from None
        raise InputError(f"cannot write to {path}: {error.strerror}", path=str(path)) from None
    platforms.set_blocking(opened, True)
    return os.fdopen(opened, "wb", buffering=0)


@contextmanager
def readable(source: Path | BinaryIO) -> Iterator[Path | BinaryIO]:
    """Provide `source`, opening it if it is the path of a stream.

    Raises:
        InputError: see `is_stream`.
    """
    if not isinstance(source, Path) or not is_stream(source):
        yield source
        return
    descriptor = own_descriptor(source)
    try:
        opened = os.dup(descriptor) if descriptor is not None else platforms.open(source, _READ)
    except OSError as error:
        raise InputError(f"cannot read {source}: {error.strerror}", path=str(source)) from None
    if descriptor is None:
        platforms.set_blocking(opened, True)  # from here on, reads wait for data
    with os.fdopen(opened, "rb") as stream:
        yield stream


def wait_for_bytes(stream: BinaryIO) -> None:
    """Wait for data or the end of the stream. A named pipe without a writer would otherwise look finished."""
    platforms.wait_readable(stream.fileno(), None)


def kind_text(mode: int) -> str:
    """Name the kind of a file that is neither regular nor a directory."""
    kinds = {stat.S_IFIFO: "a named pipe", stat.S_IFSOCK: "a socket", stat.S_IFCHR: "a device", stat.S_IFBLK: "a device"}
    return kinds.get(stat.S_IFMT(mode), "a special file")


def _has_bytes(path: Path) -> bool:
    """Return whether a file that reports a size of 0, as in /proc, has content.

    Raises:
        InputError: it cannot be read.
    """
    try:
        descriptor = platforms.open(path, _READ)
        try:
            return bool(platforms.pread(descriptor, 1, 0))
        finally:
            os.close(descriptor)
    except OSError as error:
        raise InputError(f"cannot read {path}: {error.strerror}", path=str(path)) from None
