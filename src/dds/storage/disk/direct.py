"""Moves large files between the disk and reused buffers, past the page cache (O_DIRECT).

New pages of the cache cost more CPU time than everything else in writing a file. Where the platform or the file system has no
direct I/O, the same bytes go through the cache. Direct I/O makes nothing durable: the caller still syncs.
Source: open(2), "O_DIRECT"; docs/why/fragment-store.md.
"""

from __future__ import annotations

import ctypes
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

_idle: list[mmap.mmap] = []  # `pop` and `append` are atomic


class _Loan(ctypes.Array[ctypes.c_ubyte]):
    """Every view of a borrowed buffer refers to this object, so the buffer is not lent again while anything can reach it."""

    _type_, _length_ = ctypes.c_ubyte, DIRECT_BYTES_MAX
    pages: mmap.mmap

    def __del__(self, idle: list[mmap.mmap] = _idle, idle_max: int = IDLE_BUFFERS_MAX) -> None:  # globals are gone at exit
        if len(idle) < idle_max:
            idle.append(self.pages)


def borrow() -> memoryview:
    """An aligned buffer of DIRECT_BYTES_MAX that holds old bytes. It is reused once the last view of it has been dropped."""
    try:
        pages = _idle.pop()
    except IndexError:
        pages = mmap.mmap(-1, DIRECT_BYTES_MAX, flags=mmap.MAP_PRIVATE)
    loan = _Loan.from_buffer(pages)
    loan.pages = pages
    return memoryview(loan).cast("B")


def write_uncached(ops: FileOps, fd: int, parts: Sequence[Buffer]) -> None:
    """Write the parts end to end into an empty file.

    Raises:
        OSError
    """
    if not ALIGNMENT_BYTES <= sum(map(len, parts)) <= DIRECT_BYTES_MAX:
        ops.write(fd, parts, 0)
        return
    buffer, at = borrow(), 0
    for part in parts:
        buffer[at : at + len(part)] = part
        at += len(part)
    write_aligned(ops, fd, buffer[:at])


def write_aligned(ops: FileOps, fd: int, data: memoryview, at: int = 0) -> int:
    """Write the start of an aligned buffer at an aligned offset. Only the last, partial block goes through the cache.

    Returns how many bytes bypassed it.

    Raises:
        OSError
    """
    whole, written = len(data) - len(data) % ALIGNMENT_BYTES, 0
    with _uncached(ops, fd) as is_direct:
        if is_direct:
            ops.write(fd, [data[:whole]], at)
            written = whole
    ops.write(fd, [data[written:]], at + written)
    return written


def read_uncached(ops: FileOps, fd: int, size_bytes: int) -> memoryview | None:
    """The first `size_bytes` of a file, in a borrowed buffer. None: read it through the cache, also if it is shorter.

    Raises:
        OSError
    """
    buffer, count = borrow(), -1
    if size_bytes <= DIRECT_BYTES_MAX:
        with _uncached(ops, fd) as is_direct:
            if is_direct:
                count = ops.read_into(fd, buffer[: size_bytes + -size_bytes % ALIGNMENT_BYTES], 0)
    return buffer[:size_bytes] if count >= size_bytes else None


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
