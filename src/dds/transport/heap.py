"""Settings of the C heap for processes that move bodies.

glibc gives memory back to the kernel as soon as 128 KiB at the top of the heap are free, and takes allocations above 128 KiB
from the kernel directly. A process that allocates and frees a body per request then pays page faults for every one of them, or
not, depending on what happens to be at the top of its heap: measured on 64 KiB bodies, 140 or 240 us of CPU per PUT in the
server, stable for the life of the process. Fixed thresholds remove this variation, and on 1 MiB bodies save a quarter of the
CPU.

Source: mallopt(3), M_TRIM_THRESHOLD and M_MMAP_THRESHOLD; benchmarks/transport.py.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dds.primitives.units import MIB

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
KEPT_BYTES: Final = 16 * MIB  # free memory that a process keeps at the top of its heap
MAPPED_BYTES_MIN: Final = 5 * MIB  # larger allocations come from the kernel and go back to it; a batch of fragments is smaller
ARENAS: Final = 1  # heaps; by default every thread may get one, and cannot use what is free in another
CLIENT_KEPT_BYTES: Final = 48 * MIB  # a client holds whole stripes: the same, at their size
CLIENT_MAPPED_BYTES_MIN: Final = 32 * MIB

_wanted_bytes: list[int] = []  # bytes to keep: the process's setting, then each active `keeping_freed` block's


def keep_freed_memory(kept_bytes: int = KEPT_BYTES, mapped_bytes_min: int = MAPPED_BYTES_MIN) -> bool:
    """Let this process keep up to `kept_bytes` of freed memory. Call once, at the start of a daemon or a bulk transfer.

    Returns False, and changes nothing, if the C library is not glibc.
    """
    settings = ((_M_MMAP_THRESHOLD, mapped_bytes_min), (_M_ARENA_MAX, ARENAS))
    if not all(_set(name, value) for name, value in settings):
        return False
    _wanted_bytes[:1] = [kept_bytes]
    return _set(_M_TRIM_THRESHOLD, max(_wanted_bytes))


@contextmanager
def keeping_freed(kept_bytes: int) -> Iterator[None]:
    """Keep at least `kept_bytes` during a block that repeatedly allocates and frees that much. Peak memory is unchanged. Does
    nothing unless `keep_freed_memory` was called.
    """
    if not _wanted_bytes:
        yield
        return
    _wanted_bytes.append(kept_bytes)
    _set(_M_TRIM_THRESHOLD, max(_wanted_bytes))
    try:
        yield
    finally:
        del _wanted_bytes[_wanted_bytes.index(kept_bytes, 1)]
        _set(_M_TRIM_THRESHOLD, max(_wanted_bytes))


def return_freed() -> None:
    """Give the kernel every free page, also those between blocks in use. Does nothing unless `keep_freed_memory` was called."""
    if _wanted_bytes:
        ctypes.CDLL(None).malloc_trim(0)


def _set(name: int, value: int) -> bool:
    try:
        return sys.platform.startswith("linux") and bool(ctypes.CDLL(None).mallopt(name, value))
    except AttributeError, OSError:
        return False
