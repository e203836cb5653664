"""The segments that a node stored before its network had a ledger (SQLite).

Any publisher may have reused them, and a holder cannot tell who. So they stay listed until the operator deletes the file, which
exists only on a node that held data when it first met a ledger. Source: docs/spec/tiering.md, "Data from before the ledger".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from dds.primitives.ids import SegmentID
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import Durability
from dds.storage.fragments.fragment_store import FragmentStore

FILE_NAME: Final = "pre-ledger.sqlite"
SEGMENTS_PER_PAGE: Final = 1024


_LAYOUT: Final = Layout(
    "the list of segments from before the ledger",
    "Segments that it no longer lists are deleted once they have been paid for and have ended; the others stay",
    Durability.DURABLE,
    version=1,
    schema="CREATE TABLE IF NOT EXISTS segments(segment BLOB PRIMARY KEY) WITHOUT ROWID;",
)


class PreLedgerSegments:
    """Safe to use from several threads. All methods block on the disk, and raise StorageError."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME
        self._db = Database(self._path, _LAYOUT) if self._path.exists() else None

    def close(self) -> None:
        if self._db is not None:
            self._db.close()

    def record(self, store: FragmentStore) -> None:
        """List everything that the store holds. Safe to repeat until the node has met a ledger."""
        if store.segments_after(b"", 1):
            db = self._db = self._db or Database(self._path, _LAYOUT)
            with db.transaction("listing the segments from before the ledger"):
                db.executemany("INSERT OR IGNORE INTO segments VALUES (?)", ((each,) for each in _held(store)))

    def among(self, segments: Iterable[SegmentID]) -> set[SegmentID]:
        """Return those of the segments that are listed."""
        if (db := self._db) is None:
            return set()
        with db.using("looking up segments from before the ledger"):
            return {each for each in segments if db.execute("SELECT 1 FROM segments WHERE segment = ?", (each,)).fetchone()}

    def segments_after(self, after: bytes, count: int) -> list[SegmentID]:
        if (db := self._db) is None:
            return []
        query = "SELECT segment FROM segments WHERE segment > ? ORDER BY segment LIMIT ?"
        with db.using("looking up segments from before the ledger"):
            return [segment for (segment,) in db.execute(query, (after, count))]


def _held(store: FragmentStore) -> Iterator[SegmentID]:
    after = b""
    while page := store.segments_after(after, SEGMENTS_PER_PAGE):
        after = page[-1][0]
        yield from (segment for segment, _ in page)
