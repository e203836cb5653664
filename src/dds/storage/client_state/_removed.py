"""What is left to do for objects that users have removed.

    removed    per object and segment that held it: from when that segment is repacked, if other objects still need it
    erasures   per erased object whose manifests may still be served: the latest date that such a manifest can have

Part of the catalog (catalog.py); older releases ignore these tables. Source: docs/spec/erasure.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.storage.disk.database import Database

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS removed(cid BLOB, segment BLOB, due_ms INT, is_erased INT, PRIMARY KEY(cid, segment)) "
    "WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS erasures(cid BLOB PRIMARY KEY, through_ms INT) WITHOUT ROWID",
)


class RemovedRecords:
    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, cid: CID, segments: Iterable[SegmentID], due_ms: int, *, is_erased: bool = False) -> None:
        statement = (
            "INSERT INTO removed VALUES (?1, ?2, ?3, ?4) "
            "ON CONFLICT DO UPDATE SET due_ms = min(due_ms, ?3), is_erased = is_erased OR ?4"
        )
        self._write(statement, [(cid, segment, due_ms, is_erased) for segment in segments])

    def segments(self, cid: CID) -> list[SegmentID]:
        return [segment for (segment,) in self._rows("SELECT segment FROM removed WHERE cid = ?", cid)]

    def due(self, now_ms: int, *, only_erased: bool = False) -> set[SegmentID]:
        query = "SELECT DISTINCT segment FROM removed WHERE due_ms <= ? AND is_erased >= ?"
        return {segment for (segment,) in self._rows(query, now_ms, only_erased)}

    def settle(self, clean: Iterable[SegmentID], left: Iterable[SegmentID], began_ms: int, retry_ms: int) -> None:
        """Record the outcome of a purge that began at `began_ms`. Later removals from the same segments stay due."""
        self._write("DELETE FROM removed WHERE segment = ? AND due_ms <= ?", [(each, began_ms) for each in clean])
        self._write("UPDATE removed SET due_ms = ?2 WHERE segment = ?1 AND due_ms < ?2", [(each, retry_ms) for each in left])

    def begin_erasure(self, cid: CID, through_ms: int) -> None:
        statement = "INSERT INTO erasures VALUES (?1, ?2) ON CONFLICT DO UPDATE SET through_ms = max(through_ms, ?2)"
        self._write(statement, [(cid, through_ms)])

    def erasures(self) -> dict[CID, int]:
        return dict(self._rows("SELECT cid, through_ms FROM erasures"))

    def end_erasure(self, cid: CID, through_ms: int) -> None:
        self._write("DELETE FROM erasures WHERE cid = ? AND through_ms = ?", [(cid, through_ms)])

    def _rows(self, query: str, *values: object) -> list[Any]:
        return self._db.run("looking up removed objects", lambda: self._db.execute(query, values).fetchall())

    def _write(self, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
        if rows:
            self._db.write("recording removed objects", lambda: self._db.executemany(statement, rows))
