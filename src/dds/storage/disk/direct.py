"""Moves large files between the disk and reused buffers, bypassing the page cache (O_DIRECT).

New pages of the cache cost more CPU time than everything else in writing a file. Where the platform or the file system has no
direct I/O, the same bytes go through the cache. Direct I/O makes nothing durable: the caller still syncs.
Source: open(2), "O_DIRECT"; docs/why/fragment-store.md.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
from collections.abc import Mapping, Sequence
from typing import Final

from dds import platforms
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
    """Lend an uncleared, aligned buffer of DIRECT_BYTES_MAX. It is reused once its last view has been dropped."""
    try:
        pages = _idle.pop()
    except IndexError:
        pages = platforms.allocate_pages(DIRECT_BYTES_MAX)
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
    return write_each_aligned(ops, {fd: data}, at)[0]


def write_each_aligned(ops: FileOps, by_fd: Mapping[int, memoryview], at: int = 0) -> list[int]:
    """`write_aligned` for several files, in lockstep: a direct write sleeps, and code runs slowly after a sleep."""
    written = dict.fromkeys(by_fd, 0)
    direct = {fd: data[: len(data) - len(data) % ALIGNMENT_BYTES] for fd, data in by_fd.items() if ops.set_direct(fd, True)}
    try:
        for fd, blocks in direct.items():
            try:
                ops.write(fd, [blocks], at)
                written[fd] = len(blocks)
            except OSError as error:
                _raise_unless_misaligned(error)
    finally:
        for fd in direct:
            ops.set_direct(fd, False)
    for fd, data in by_fd.items():
        ops.write(fd, [data[written[fd] :]], at + written[fd])
    return list(written.values())


def read_uncached(ops: FileOps, fd: int, size_bytes: int) -> memoryview | None:
    """Read the first `size_bytes` of a file into a borrowed buffer. None, also for a shorter file, means: use the cache.

    Raises:
        OSError
    """
    buffer, count = borrow(), -1
    if size_bytes <= DIRECT_BYTES_MAX and ops.set_direct(fd, True):
        try:
            count = ops.read_into(fd, buffer[: size_bytes + -size_bytes % ALIGNMENT_BYTES], 0)
        except OSError as error:
            _raise_unless_misaligned(error)
        finally:
            ops.set_direct(fd, False)
    return buffer[:size_bytes] if count >= size_bytes else None


def _raise_unless_misaligned(error: OSError) -> None:
    if error.errno != errno.EINVAL:
        raise error
