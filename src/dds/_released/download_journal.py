"""The journal of fragment ranges from which gets of earlier releases resumed. No get reads or writes it now."""

from __future__ import annotations

import os
import struct
import threading
import time
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.units import GIB, SLOT_BYTES_MAX
from dds.storage.disk.fileops import FileOps, close_locked

KEPT_S: Final = 7 * 86_400  # after its last write
FREE_BYTES_MIN: Final = GIB  # left on the disk, beyond what the output needs
RECORDS_MAX: Final = 1 << 18  # 256 GiB of full fragments; each takes about 300 bytes of memory
_CRC: Final = struct.Struct(">I")
_HEADER: Final = struct.Struct(">64sII")


class DownloadJournal:
    """Thread-safe; all methods but `has` block on the disk. Of two concurrent gets with the same name, only the first uses the
    journal.
    """

    def __init__(self, path: Path) -> None:
        self.output_bytes = 0  # still to be written, perhaps to the same disk
        self._path = path
        self._fd: int | None = None
        self._is_closed = False
        self._end = self._records = 0
        self._ranges: dict[bytes, list[tuple[int, int, int]]] = {}  # source -> (offset in the fragment, length, file position)
        self._lock = threading.Lock()

    def load(self) -> None:
        """Read what an earlier get left, and delete expired journals."""
        with self._lock, suppress(OSError):
            for other in self._path.parent.iterdir():
                if time.time() - other.stat().st_mtime > KEPT_S:
                    other.unlink()
            self._open(0)

    @property
    def size_bytes(self) -> int:
        return self._end

    def has(self, source: bytes) -> bool:
        """`source` is a NodeID followed by a fragment root. A node is only ever blamed for bytes that it sent."""
        return source in self._ranges

    def read(self, source: bytes, lo: int, hi: int) -> bytes:
        """Return the longest journaled prefix of [lo, hi)."""
        found = b""
        with self._lock, suppress(OSError):
            for offset, length, position in sorted(self._ranges.get(source, ())):
                at = lo + len(found)
                if self._fd is not None and offset <= at < min(offset + length, hi):
                    record = platforms.pread(self._fd, _CRC.size + _HEADER.size + length, position)
                    if record[: _CRC.size] == _CRC.pack(zlib.crc32(record[_CRC.size :])):
                        found += record[_CRC.size + _HEADER.size :][at - offset : hi - offset]
        return found

    def append(self, source: bytes, offset: int, data: bytes) -> None:
        header = _HEADER.pack(source, offset, len(data))
        parts = [_CRC.pack(zlib.crc32(data, zlib.crc32(header))), header, data]
        with self._lock, suppress(OSError):
            if self._is_closed or self._records >= RECORDS_MAX:
                return
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            if FileOps().free_bytes(self._path.parent) >= FREE_BYTES_MIN + self.output_bytes:
                fd = self._open(os.O_CREAT)
                if platforms.pwritev(fd, parts, self._end) == sum(map(len, parts)):
                    self._end, self._records = self._end + sum(map(len, parts)), self._records + 1

    def close(self, *, keep: bool) -> None:
        with self._lock:
            fd, self._fd, self._is_closed = self._fd, None, True
            if fd is None:
                return
            with suppress(OSError):
                if not keep:
                    self._path.unlink()
                    self._path.parent.rmdir()  # only if it is empty
            close_locked(fd)

    def _open(self, flags: int) -> int:
        if self._fd is None:
            fd = platforms.open(self._path, os.O_RDWR | flags, 0o600)
            try:
                platforms.lock(fd)
                self._scan(fd)
            except OSError:
                os.close(fd)
                raise
            self._fd = fd
        return self._fd

    def _scan(self, fd: int) -> None:
        size = os.fstat(fd).st_size
        while (
            self._records < RECORDS_MAX and len(raw := platforms.pread(fd, _HEADER.size, self._end + _CRC.size)) == _HEADER.size
        ):
            source, offset, length = _HEADER.unpack(raw)
            end = self._end + _CRC.size + _HEADER.size + length
            if not 0 < length <= SLOT_BYTES_MAX or end > size:
                break
            self._ranges.setdefault(source, []).append((offset, length, self._end))
            self._end, self._records = end, self._records + 1
        os.ftruncate(fd, self._end)
