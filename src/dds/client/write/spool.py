"""Spools an open segment's data to disk, for late spare nodes and for readers served before the network has the content.

Blocks that can be read again from their source are not written: they are holes in the file.
Thread-safe. After `close` nothing is read or written, so a reused file descriptor is never touched.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.erasure.stripes import EncodedStripe, Rereadable
from dds.primitives.errors import DiskFullError, StorageError
from dds.wire.segment import StripeShape

STRAY_S: Final = 3600  # spools are unlinked at once, so a named one this old was left by a killed put

_Spooled = tuple[int, StripeShape, Sequence[Rereadable]]  # a stripe, by its offset in the file


def _sweep(directory: Path) -> None:
    with suppress(OSError):
        for entry in list(os.scandir(directory)):
            if entry.is_file(follow_symlinks=False) and time.time() - entry.stat().st_mtime > STRAY_S:
                os.unlink(entry)


def _runs(rereadable: Sequence[Rereadable], lo: int, hi: int) -> Iterator[tuple[int, int, Rereadable | None]]:
    """Split bytes [lo, hi) of a stripe's data into ranges, each with its source, or None for the spool file."""
    for source in rereadable:
        start, stop = max(lo, source.offset), min(hi, source.offset + source.size_bytes)
        if start < stop:
            if lo < start:
                yield lo, start, None
            yield start, stop, source
            lo = stop
    if lo < hi:
        yield lo, hi, None


def _data_of(stripe: EncodedStripe, lo: int, hi: int) -> list[memoryview]:
    size = stripe.shape.slot_bytes
    slots = range(lo // size, -(-hi // size))
    return [memoryview(stripe.fragments[slot])[max(0, lo - slot * size) : hi - slot * size] for slot in slots]


class Spool:
    """The data fragments of one segment's stripes. The file is created on the first write and deleted on `close`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fd: int | None = None
        self._closed = False
        self._end = 0
        self._lock = threading.Lock()
        self._where: dict[int, _Spooled] = {}

    def append(self, stripe: EncodedStripe) -> None:
        """Store a stripe's k data fragments.

        Raises:
            DiskFullError, StorageError: with the spool's path.
        """
        shape = stripe.shape
        with self._lock:
            if self._closed:
                raise StorageError(f"the spool {self._path} is closed")
            for lo, hi, source in _runs(stripe.rereadable, 0, shape.k * shape.slot_bytes):
                if source is None:
                    self._write(_data_of(stripe, lo, hi), self._end + lo)
            self._where[stripe.number] = (self._end, shape, stripe.rereadable)
            self._end += shape.k * shape.slot_bytes

    def _write(self, parts: list[memoryview], offset: int) -> None:
        try:
            self._fd = self._open() if self._fd is None else self._fd
            written = platforms.pwritev(self._fd, parts, offset)
        except OSError as error:
            kind = DiskFullError if error.errno in (errno.ENOSPC, errno.EDQUOT) else StorageError
            raise kind(
                f"cannot spool to {self._path}: {error.strerror}", hint="free some space or set DDS_HOME elsewhere"
            ) from None
        if written != sum(map(len, parts)):
            raise DiskFullError(f"cannot spool to {self._path}: short write", hint="free some space")

    def _open(self) -> int:
        """Open an unlinked file, so that a concurrent put with the same upload ID cannot collide with it."""
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        _sweep(self._path.parent)
        path = f"{self._path}.{os.urandom(8).hex()}"
        fd = platforms.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
        os.unlink(path)  # it lives as long as this process has it open
        return fd

    def read(self, number: int) -> tuple[StripeShape, bytes]:
        """The stripe's shape and its k slots end to end, padding included."""
        shape = self._stripe(number)[1]
        return shape, self.read_slot(number, 0, 0, shape.k * shape.slot_bytes)

    def read_slot(self, number: int, slot: int, lo: int, hi: int) -> bytes:
        """Bytes [lo, hi) of a stripe's data, counted from the start of a slot.

        Raises:
            StorageError, SourceChangedError
        """
        offset, shape, rereadable = self._stripe(number)
        parts = [
            self._pread(offset + start, stop - start)
            if source is None
            else source.read()[start - source.offset : stop - source.offset]
            for start, stop, source in _runs(rereadable, slot * shape.slot_bytes + lo, slot * shape.slot_bytes + hi)
        ]
        return b"".join(parts)

    def _stripe(self, number: int) -> _Spooled:
        with self._lock:
            if self._closed:
                raise StorageError(f"the spool {self._path} is closed")
            return self._where[number]

    def _pread(self, offset: int, size: int) -> bytes:
        with self._lock:
            if self._fd is None:
                raise StorageError(f"the spool {self._path} is closed")
            data = platforms.pread(self._fd, size, offset)
        if len(data) != size:
            raise StorageError(f"the spool {self._path} lost bytes")
        return data

    def close(self) -> None:
        with self._lock:
            self._closed = True
            self._where.clear()  # this closes the source files
            if self._fd is not None:
                os.close(self._fd)
                self._fd = None
