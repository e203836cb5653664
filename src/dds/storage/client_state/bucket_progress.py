"""How far this home has written a store's log. It only shows that holders have lost something, so it may lag or be missing."""

from __future__ import annotations

from pathlib import Path

from dds.primitives.errors import FormatError
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import private_directory
from dds.wire.buckets import Progress, decode, encode


class ProgressFile:
    def __init__(self, directory: Path, log_key: bytes) -> None:
        self._path = directory / log_key.hex()

    def read(self) -> Progress:
        with disk_errors(f"reading {self._path}"):
            try:
                return decode(Progress, self._path.read_bytes())
            except FileNotFoundError, FormatError:
                return Progress()

    def write(self, progress: Progress) -> None:
        private_directory(self._path.parent)
        write_atomic(self._path, encode(progress))
