"""Writes the bytes of one downloaded file: runs of zeros become holes, and a large file bypasses the page cache.

Source: docs/why/transfers.md, "Large transfers".
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from dds import platforms
from dds.primitives.units import KIB, MIB
from dds.storage.disk.direct import ALIGNMENT_BYTES, write_aligned
from dds.storage.disk.fileops import FileOps

HOLE_BYTES: Final = 64 * KIB  # a run of zeros this long becomes a hole, if the file system supports it
CACHED_FILE_BYTES_MAX: Final = 64 * MIB  # a longer file bypasses the cache, to avoid evicting other programs' data
BUFFER_BYTES: Final = 4 * MIB
DIRECT_BYTES_MIN: Final = MIB  # a direct write waits for the disk, so short runs between holes go through the cache
_ZEROS: Final = bytes(HOLE_BYTES)


class OutputFile:
    """Fills a file from its start. It is complete after `finish`. Methods raise OSError; the caller closes `fd`."""

    def __init__(self, ops: FileOps, fd: int, size_bytes: int, earlier_bytes: int = 0) -> None:
        """`size_bytes` only chooses how it is written. The file has `earlier_bytes` already, which are corrected in place."""
        self.earlier_bytes = earlier_bytes
        self.fd, self._ops = fd, ops
        self._buffer = _large_buffer() if size_bytes > CACHED_FILE_BYTES_MAX else None
        self._at = 0  # the offset of the buffer's first byte, or of the next byte if the buffer is empty
        self._buffered_bytes = self._cached_bytes = 0
        self._ends_in_hole = False

    def write(self, data: bytes) -> None:
        at = 0
        if self._at < self.earlier_bytes:
            overlap = data[: self.earlier_bytes - self._at]
            at = len(overlap)
            if platforms.pread(self.fd, at, self._at) != overlap:
                self._ops.write(self.fd, [overlap], self._at)
            self._at += at
        while at < len(data):
            start, self._ends_in_hole = at, data.startswith(_ZEROS, at)
            while at < len(data) and data.startswith(_ZEROS, at) == self._ends_in_hole:
                at += HOLE_BYTES
            if self._ends_in_hole:
                self._flush()
                self._at += at - start
            else:
                self._append(memoryview(data)[start:at])

    def finish(self) -> None:
        self._flush()
        if self._at < self.earlier_bytes:
            os.ftruncate(self.fd, self._at)
        if self._ends_in_hole:  # a trailing hole does not extend the file by itself
            self._ops.write(self.fd, [b"\0"], self._at - 1)

    def _append(self, data: memoryview) -> None:
        if self._buffer is None:
            self._write_cached(data)
            return
        if lead := -self._at % ALIGNMENT_BYTES:
            self._write_cached(data[:lead])
            data = data[lead:]
        while data:
            room = self._buffer[self._buffered_bytes : self._buffered_bytes + len(data)]
            room[:], data = data[: len(room)], data[len(room) :]
            self._buffered_bytes += len(room)
            if self._buffered_bytes == BUFFER_BYTES:
                self._flush()

    def _flush(self) -> None:
        if self._buffer is None:
            return
        data, self._buffered_bytes = self._buffer[: self._buffered_bytes], 0
        if len(data) < DIRECT_BYTES_MIN:
            self._write_cached(data)
        else:
            self._cached_bytes += len(data) - write_aligned(self._ops, self.fd, data, self._at)
            self._at += len(data)
        if self._cached_bytes >= BUFFER_BYTES:  # then the same few pages carry the whole file
            self._cached_bytes = 0
            with suppress(OSError):  # only advice
                self._ops.forget_cached(self.fd, self._at, 0)

    def _write_cached(self, data: memoryview) -> None:
        self._ops.write(self.fd, [data], self._at)
        self._at += len(data)
        self._cached_bytes += len(data)


def _large_buffer() -> memoryview:
    """Allocate in huge pages if available, so that the device gets a few large pieces instead of a thousand small ones."""
    return memoryview(platforms.allocate_pages(BUFFER_BYTES, huge=True))
