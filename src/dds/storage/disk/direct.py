"""Moves large files between the disk and reused buffers, past the page cache (O_DIRECT).

New pages of the cache cost more CPU time than everything else in writing a file. Where the platform or the file system has no
direct I/O, the same bytes go through the cache. Direct I/O makes nothing durable: the caller still syncs.
Source: open(2), "O_DIRECT"; docs/why/fragment-store.md.
"""

from __future__ import annotations

import errno
import mmap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from dds.primitives.hashing import Buffer
from dds.primitives.units import KIB, SLOT_BYTES_MAX
from dds.storage.disk.fileops import FileOps

ALIGNMENT_BYTES: Final = 4 * KIB  # of addresses, offsets and lengths; a device that needs more refuses, and the cache is used
DIRECT_BYTES_MAX: Final = SLOT_BYTES_MAX + 64 * KIB  # the largest fragment with its tables
IDLE_BUFFERS_MAX: Final = 8  # two requests' fragments

_idle: list[memoryview] = []


def borrow() -> memoryview:
    """An aligned buffer of DIRECT_BYTES_MAX that nobody else uses (`pop` and `append` are atomic). It holds old bytes."""
    try:
        return _idle.pop()
    except IndexError:
        return memoryview(mmap.mmap(-1, DIRECT_BYTES_MAX, flags=mmap.MAP_PRIVATE))


def give_back(buffer: memoryview) -> None:
    """Once, and only when no view of it is in use. A buffer that is not given back is merely freed."""
    if len(_idle) < IDLE_BUFFERS_MAX:
        _idle.append(buffer)


def write_uncached(ops: FileOps, fd: int, parts: Sequence[Buffer]) -> None:
    """Write the parts end to end into an empty file.

    Raises:
        OSError
    """
    if not ALIGNMENT_BYTES <= sum(map(len, parts)) <= DIRECT_BYTES_MAX:
        ops.write(fd, parts, 0)
        return
    with _borrowed() as buffer:
        at = 0
        for part in parts:
            buffer[at : at + len(part)] = part
            at += len(part)
        write_aligned(ops, fd, buffer[:at])


def write_aligned(ops: FileOps, fd: int, data: memoryview) -> None:
    """Write the start of a borrowed buffer into an empty file. Only the last, partial block goes through the cache.

    Raises:
        OSError
    """
    whole, written = len(data) - len(data) % ALIGNMENT_BYTES, 0
    with _uncached(ops, fd) as is_direct:
        if is_direct:
            ops.write(fd, [data[:whole]], 0)
            written = whole
    ops.write(fd, [data[written:]], written)


@contextmanager
def read_uncached(ops: FileOps, fd: int, size_bytes: int) -> Iterator[memoryview | None]:
    """The first `size_bytes` of a file, valid within the block. None: read it through the cache, also if it is shorter.

    Raises:
        OSError
    """
    with _borrowed() as buffer:
        found = None
        if size_bytes <= DIRECT_BYTES_MAX:
            with _uncached(ops, fd) as is_direct:
                if is_direct:
                    count = ops.read_into(fd, buffer[: size_bytes + -size_bytes % ALIGNMENT_BYTES], 0)
                    found = buffer[:size_bytes] if count >= size_bytes else None
        yield found


@contextmanager
def _uncached(ops: FileOps, fd: int) -> Iterator[bool]:
    """Whether the file is in direct mode within the block. A transfer that is refused for its alignment ends the block."""
    is_direct = ops.set_direct(fd, True)
    try:
        yield is_direct
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
    finally:
        if is_direct:
            ops.set_direct(fd, False)


@contextmanager
def _borrowed() -> Iterator[memoryview]:
    buffer = borrow()
    try:
        yield buffer
    finally:
        give_back(buffer)
