"""Resolves a path that the user gave.

A path on a command line is followed, as `cat` and `cp` follow it: a symbolic link stands for what it points to, and /dev/stdin,
/dev/fd/N and a shell's `<(command)` for a stream that is open already. Links inside a directory are another matter (source.py,
sink.py).
"""

from __future__ import annotations

import errno
import os
import select
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from dds.content.names import spellings
from dds.primitives.errors import InputError

STANDARD_OUTPUT: Final = 1
LINKS_MAX: Final = 40  # as in the kernel's own limit
_READ: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY  # not blocking: a pipe may have no writer yet


def own_descriptor(path: Path) -> int | None:
    """The open descriptor of this process that the path stands for. It has to be used itself: opening the path anew would begin
    at the start of a file, and fails for a socket."""
    here = os.path.abspath(path)
    for _ in range(LINKS_MAX):
        directory, name = os.path.split(here)
        directory = os.path.realpath(directory)
        if directory in (f"/proc/{os.getpid()}/fd", "/dev/fd") and name.isascii() and name.isdigit():
            return int(name)
        try:
            here = os.path.normpath(os.path.join(directory, os.readlink(here)))
        except OSError:  # no link: the end of the way
            return None
    return None


def as_stored(path: str) -> str:
    """`path`, or where nothing is there what differs from it only in how the disk stores its letters (`spellings`)."""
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
        InputError: nothing is there, or it cannot be looked at.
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
    """Where something is to be written that is named `path`: absolute, and without a symbolic link in it.

    Raises:
        InputError: it is a symbolic link that leads nowhere.
    """
    if path.is_symlink():
        status_of(path)
    return Path(os.path.realpath(path))


def is_stream(path: Path) -> bool:
    """Whether what is there can only be read from its beginning to its end, once.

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
    """/dev/stdout and the like: nothing but the bytes that are asked for may be printed then."""
    return own_descriptor(path) == STANDARD_OUTPUT


def takes_stream(path: Path, *, overwrite: bool = False) -> bool:
    """Whether an output is written to as it stands, and never replaced: a device, a pipe, an open descriptor.

    Raises:
        InputError: a socket, or a disk that is not to be overwritten.
    """
    if own_descriptor(path) is not None:
        return True
    try:
        mode = os.stat(path).st_mode
    except OSError:  # whoever makes a file of it will say what is wrong
        return False
    if stat.S_ISSOCK(mode):
        raise InputError(f"{path} is a socket: it cannot be written to", path=str(path))
    if stat.S_ISBLK(mode) and not overwrite:
        raise InputError(
            f"{path} is a disk", hint="to overwrite what is on it, pass --force (in Python: overwrite=True)", path=str(path)
        )
    return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))


def open_output(path: Path) -> BinaryIO:
    """Open what takes a stream. Close it.

    Raises:
        InputError: it cannot be written to. BlockingIOError: a named pipe that nobody reads yet.
    """
    descriptor = own_descriptor(path)
    try:
        if descriptor is not None:
            return os.fdopen(os.dup(descriptor), "wb", buffering=0)
        opened = os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError as error:
        if error.errno == errno.ENXIO:
            raise BlockingIOError(errno.EAGAIN, "the pipe has no reader", str(path)) from None
        raise InputError(f"cannot write to {path}: {error.strerror}", path=str(path)) from None
    os.set_blocking(opened, True)
    return os.fdopen(opened, "wb", buffering=0)


@contextmanager
def readable(source: Path | BinaryIO) -> Iterator[Path | BinaryIO]:
    """`source`, opened where it is a path to a stream.

    Raises:
        InputError: see `is_stream`.
    """
    if not isinstance(source, Path) or not is_stream(source):
        yield source
        return
    descriptor = own_descriptor(source)
    try:
        opened = os.dup(descriptor) if descriptor is not None else os.open(source, _READ)
    except OSError as error:
        raise InputError(f"cannot read {source}: {error.strerror}", path=str(source)) from None
    if descriptor is None:
        os.set_blocking(opened, True)  # from here on whoever reads waits until there is something
    with os.fdopen(opened, "rb") as stream:
        yield stream


def wait_for_bytes(stream: BinaryIO) -> None:
    """Return when there is something to read, or the end: a named pipe without a writer looks like one at its end."""
    poll = select.poll()
    poll.register(stream.fileno(), select.POLLIN | select.POLLHUP)
    poll.poll()


def kind_text(mode: int) -> str:
    """What a file that is neither regular nor a directory is called."""
    kinds = {stat.S_IFIFO: "a named pipe", stat.S_IFSOCK: "a socket", stat.S_IFCHR: "a device", stat.S_IFBLK: "a device"}
    return kinds.get(stat.S_IFMT(mode), "a special file")


def _has_bytes(path: Path) -> bool:
    """Of a file whose size is said to be 0, as those of /proc are.

    Raises:
        InputError: it cannot be read.
    """
    try:
        descriptor = os.open(path, _READ)
        try:
            return bool(os.pread(descriptor, 1, 0))
        finally:
            os.close(descriptor)
    except OSError as error:
        raise InputError(f"cannot read {path}: {error.strerror}", path=str(path)) from None
