"""A set of CIDs that may be larger than memory, for counting distinct blocks.

It is a temporary SQLite database, which spills from memory to an unnamed file as it grows, and is deleted on close.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.primitives.cid import CID
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.sqlite_file import connect_scratch

CACHE_KIB: Final = 8192


class DistinctBlocks:
    """One caller at a time, from any thread."""

    def __init__(self) -> None:
        """
        Raises:
            StorageError
        """
        with disk_errors("opening a temporary set of blocks", database="a temporary database"):
            self._db = connect_scratch(cache_kib=CACHE_KIB)
            self._db.execute("CREATE TABLE blocks(cid BLOB PRIMARY KEY) WITHOUT ROWID")

    def add(self, cids: Sequence[CID]) -> list[bool]:
        """Add the CIDs in order, and return for each whether it was new.

        Raises:
            StorageError: the disk is full.
        """
        with disk_errors("counting blocks", database="a temporary database"):
            self._db.execute("BEGIN")
            new = [self._db.execute("INSERT OR IGNORE INTO blocks VALUES (?)", (cid,)).rowcount == 1 for cid in cids]
            self._db.execute("COMMIT")
        return new

    def close(self) -> None:
        self._db.close()

    def __enter__(self) -> DistinctBlocks:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
