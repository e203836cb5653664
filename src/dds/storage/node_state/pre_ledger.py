"""The segments that a node stored before its network had a ledger, with the publishers who have yet to pay for each (SQLite).

The file exists only on a node that held data when it first met a ledger. Source: docs/spec/tiering.md, "Data from before the
ledger".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import CorruptError, FormatError
from dds.primitives.ids import PublisherID, SegmentID
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import Durability
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_order import named_segments, parse_stored
from dds.wire.codec import decode
from dds.wire.signed import Signed

FILE_NAME: Final = "pre-ledger.sqlite"
SEGMENTS_PER_PAGE: Final = 1024

Owner = tuple[SegmentID, PublisherID]

_LAYOUT: Final = Layout(
    "the list of segments from before the ledger",
    "No share is lost; owners of the segments that it no longer lists need 'dds recover --upload'",
    Durability.DURABLE,
    version=1,
    schema="CREATE TABLE IF NOT EXISTS owners(segment BLOB, publisher BLOB, PRIMARY KEY(segment, publisher)) WITHOUT ROWID;",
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
                db.executemany("INSERT OR IGNORE INTO owners VALUES (?, ?)", _encoders(store))
                db.executemany("INSERT OR IGNORE INTO owners VALUES (?, ?)", _publishers(store))

    def owners(self, segments: Iterable[SegmentID]) -> list[Owner]:
        """Return the publishers who have yet to pay for these segments."""
        if (db := self._db) is None:
            return []
        query = "SELECT segment, publisher FROM owners WHERE segment = ?"
        with db.using("looking up segments from before the ledger"):
            return [row for segment in segments for row in db.execute(query, (segment,))]

    def segments_after(self, after: bytes, count: int) -> list[SegmentID]:
        if (db := self._db) is None:
            return []
        query = "SELECT DISTINCT segment FROM owners WHERE segment > ? ORDER BY segment LIMIT ?"
        with db.using("looking up segments from before the ledger"):
            return [segment for (segment,) in db.execute(query, (after, count))]

    def note_paid(self, owners: Iterable[Owner]) -> None:
        if (db := self._db) is not None:
            with db.transaction("recording payments for segments from before the ledger"):
                db.executemany("DELETE FROM owners WHERE segment = ? AND publisher = ?", owners)


def _encoders(store: FragmentStore) -> Iterator[Owner]:
    after = b""
    while page := store.segments_after(after, SEGMENTS_PER_PAGE):
        after = page[-1][0]
        for segment, _ in page:
            with suppress(CorruptError, FormatError):  # the scrub reports it
                for raw, _ in store.segment(segment):
                    yield segment, PublisherID(decode(raw, Signed, max_bytes=len(raw)).key)


def _publishers(store: FragmentStore) -> Iterator[Owner]:
    """A put may have reused another publisher's segment."""
    for name, publisher in store.query("SELECT cid, publisher FROM manifests", ()):
        if (manifest := parse_stored(store.manifest_of(name, publisher))) is not None:
            yield from ((segment, publisher) for segment in store.known(named_segments(manifest)))
