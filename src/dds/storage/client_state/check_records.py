"""The records of the daily check. A put or a repack adds only to `complete`.

    served     per object: the segments of the manifest that the network served, and when
    complete   per object: a digest of rows that were found to hold all its blocks
    rescued    per object and segment whose release was cancelled; this home does not release it again

Part of the catalog (catalog.py). Source: docs/spec/daily-check.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.storage.disk.database import Database

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS served(cid BLOB PRIMARY KEY, read_ms INT, segments BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS complete(cid BLOB PRIMARY KEY, digest BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS rescued(cid BLOB, segment BLOB, PRIMARY KEY(cid, segment)) WITHOUT ROWID",
)
_READING: Final = "looking up the daily check's records"


class Served(NamedTuple):
    read_ms: int
    segments: frozenset[SegmentID]


class CheckRecords:
    def __init__(self, db: Database) -> None:
        self._db = db

    def served(self, contents: Collection[CID]) -> dict[CID, Served]:
        rows = self._db.run(_READING, lambda: self._db.rows_of("SELECT * FROM served", "cid", contents))
        return {
            cid: Served(read_ms, frozenset(raw[at : at + ID_BYTES] for at in range(0, len(raw), ID_BYTES)))
            for cid, read_ms, raw in rows
        }

    def count_served(self) -> int:
        return int(self._rows("SELECT count(*) FROM served")[0][0])

    def note_served(self, segments: Mapping[CID, Collection[SegmentID]], now_ms: int) -> None:
        rows = [(cid, now_ms, b"".join(sorted(each))) for cid, each in segments.items() if each]
        self._write("REPLACE INTO served VALUES (?, ?, ?)", rows)

    def forget_served(self, before_ms: int) -> None:
        self._write("DELETE FROM served WHERE read_ms < ?", [(before_ms,)])

    def complete(self, contents: Collection[CID]) -> dict[CID, bytes]:
        return dict(self._db.run(_READING, lambda: self._db.rows_of("SELECT * FROM complete", "cid", contents)))

    def note_complete(self, digests: Mapping[CID, bytes]) -> None:
        self._write("REPLACE INTO complete VALUES (?, ?)", list(digests.items()))

    def forget_complete(self) -> None:
        """Of the objects that are neither listed nor served."""
        self._write("DELETE FROM complete WHERE cid NOT IN (SELECT cid FROM contents UNION ALL SELECT cid FROM served)", [()])

    def rescue(self, cid: CID, segments: Iterable[SegmentID]) -> None:
        self._write("REPLACE INTO rescued VALUES (?, ?)", [(cid, each) for each in segments])

    def rescued(self, only: Collection[CID] | None = None) -> dict[CID, set[SegmentID]]:
        found: dict[CID, set[SegmentID]] = {}
        for cid, segment in self._db.run(_READING, lambda: self._db.rows_of("SELECT * FROM rescued", "cid", only)):
            found.setdefault(cid, set()).add(segment)
        return found

    def protected(self) -> set[SegmentID]:
        """Return the rescued segments, except those that an erasure waits for."""
        if not self._rows("SELECT min(cid) FROM rescued")[0][0]:
            return set()
        return {at for (at,) in self._rows("SELECT segment FROM rescued EXCEPT SELECT segment FROM removed WHERE is_erased")}

    def end_rescue(self, contents: Iterable[CID]) -> None:
        self._write("DELETE FROM rescued WHERE cid = ?", [(cid,) for cid in contents])

    def listed_totals(self) -> tuple[int, int]:
        """Count the listed objects and their bytes, without the packs of the catalog and of stores."""
        ((count, size),) = self._rows(
            "SELECT count(*), coalesce(sum(size), 0) FROM (SELECT size FROM contents "
            "WHERE name NOT GLOB 'catalog/*' AND name NOT GLOB 'bucket/*' UNION ALL SELECT 0 FROM posts)"
        )
        return count, size

    def _rows(self, query: str) -> list[Any]:
        return self._db.run(_READING, lambda: self._db.execute(query).fetchall())

    def _write(self, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
        if rows:
            self._db.write("recording the daily check", lambda: self._db.executemany(statement, rows))
