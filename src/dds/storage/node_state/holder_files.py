"""Where a node keeps the holders of its segments (protocol/neighbours.py) across restarts: one checksummed file per bucket.

This is a cache of the ledger, so nothing is synced. A file that is torn or damaged counts as empty, and the node's next pass
over the ledger fills it again. A bucket that cannot be written stays in memory: a full disk must not stop repairs.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.storage.disk.checksum import crc32
from dds.storage.disk.fileops import FILE_MODE

DIRECTORY: Final = "holders"  # in the node's directory
_NAME: Final = re.compile(r"([0-9a-f]{3})\.v1")
_CRC_BYTES: Final = 4


class HolderFiles:
    """Buckets by number. One thread may write while others read. Blocks on the disk, and raises nothing."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unsaved: dict[int, bytes] = {}
        self._numbers = set[int]()
        with suppress(OSError):
            self._numbers = {int(found[1], 16) for path in directory.iterdir() if (found := _NAME.fullmatch(path.name))}

    def __iter__(self) -> Iterator[int]:
        return iter(list(self._numbers))

    def get(self, number: int, default: bytes, /) -> bytes:
        if (unsaved := self._unsaved.get(number)) is not None:
            return unsaved
        try:
            raw = self._path(number).read_bytes() if number in self._numbers else b""
        except OSError:
            return default
        packed = raw[_CRC_BYTES:]
        return packed if raw[:_CRC_BYTES] == _checksum(packed) else default

    def __setitem__(self, number: int, packed: bytes) -> None:
        self._unsaved[number] = packed
        path = self._path(number)
        with suppress(OSError):
            if packed:
                self._numbers.add(number)
                self._write(path, _checksum(packed) + packed)
            else:
                self._numbers.discard(number)
                path.unlink(missing_ok=True)
            del self._unsaved[number]

    def _write(self, path: Path, raw: bytes) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        temporary = self._directory / "new"
        with os.fdopen(platforms.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, FILE_MODE), "wb") as file:
            file.write(raw)
        temporary.replace(path)

    def _path(self, number: int) -> Path:
        return self._directory / f"{number:03x}.v1"


def _checksum(packed: bytes) -> bytes:
    return crc32(packed).to_bytes(_CRC_BYTES, "big")
