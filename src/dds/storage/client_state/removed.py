"""What is left to do for objects that users have removed.

    removed    per object and segment that held it: from when that segment is repacked, if other objects still need it
    erasures   per erased object whose manifests may still be served: the latest date that such a manifest can have
    withdrawals  the same for a plain removal
    withdrawn  per object that was taken offline: the latest date of its withdrawn manifests, which this home no longer uses
    former     per segment and object that no longer needs it: until when nodes may keep it, once it is released
    erased     the segments of erased objects, until the ledger is known to end them in time
    folded     per block that a later version has stored again: the earlier segments that have it too

Part of the catalog (catalog.py). Source: docs/spec/erasure.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.storage.disk.database import Database
from dds.wire.catalog import Former

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS removed(cid BLOB, segment BLOB, due_ms INT, is_erased INT, PRIMARY KEY(cid, segment)) "
    "WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS erasures(cid BLOB PRIMARY KEY, through_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS withdrawals(cid BLOB PRIMARY KEY, through_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS withdrawn(cid BLOB PRIMARY KEY, through_ms INT, noted_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS former(segment BLOB, cid BLOB, until_ms INT, PRIMARY KEY(segment, cid)) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS erased(segment BLOB PRIMARY KEY, end_epoch INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS folded(cid BLOB, segment BLOB, PRIMARY KEY(cid, segment)) WITHOUT ROWID",
)
FORMER: Final = (  # triggers see every repack, second put, removal and merge
    "CREATE INDEX IF NOT EXISTS former_by_cid ON former(cid)",
    "CREATE INDEX IF NOT EXISTS former_by_end ON former(until_ms) WHERE until_ms IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS folded_by_segment ON folded(segment)",
    "CREATE TRIGGER IF NOT EXISTS segment_left AFTER DELETE ON segment_users "
    "BEGIN INSERT OR IGNORE INTO former VALUES (old.segment, old.cid, NULL); END",
    "CREATE TRIGGER IF NOT EXISTS segment_joined AFTER INSERT ON segment_users "
    "BEGIN DELETE FROM former WHERE segment = new.segment AND cid = new.cid; END",
)
UNKNOWN_OBJECT: Final = CID(b"")  # the ledger marks an erased segment, but names no object
_IS_UNUSED: Final = "NOT EXISTS (SELECT 1 FROM segment_users WHERE segment_users.segment = {}.segment)"


class RemovedRecords:
    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, cid: CID, segments: Iterable[SegmentID], due_ms: int, *, is_erased: bool = False) -> None:
        """An erasure also covers the segments that held the object earlier."""
        if is_erased:
            segments = [*segments, *(each for (each,) in self._rows("SELECT segment FROM former WHERE cid = ?", cid))]
            self._write("INSERT OR IGNORE INTO erased VALUES (?, NULL)", [(each,) for each in segments])
        statement = (
            "INSERT INTO removed VALUES (?1, ?2, ?3, ?4) "
            "ON CONFLICT DO UPDATE SET due_ms = min(due_ms, ?3), is_erased = is_erased OR ?4"
        )
        self._write(statement, [(cid, segment, due_ms, is_erased) for segment in segments])
        if is_erased:
            self._write("DELETE FROM former WHERE cid = ?", [(cid,)])

    def former(self, cid: CID) -> Former:
        """Call it, and `learn_former`, inside an operation."""
        return tuple(self._db.execute("SELECT segment, until_ms FROM former WHERE cid = ? ORDER BY segment", (cid,)))

    def learn_former(self, cid: CID, former: Former, default_ms: int | None = None) -> None:
        rows = [(segment, cid, until_ms or default_ms) for segment, until_ms in former]
        self._db.executemany("INSERT OR IGNORE INTO former VALUES (?, ?, ?)", rows)

    def note_released(self, until_ms: Mapping[SegmentID, int], now_ms: int) -> None:
        """Record until when nodes may keep these segments, and forget those that they have deleted."""
        self._write("UPDATE former SET until_ms = ?2 WHERE segment = ?1", list(until_ms.items()))
        deleted = f"FROM former WHERE until_ms < ? AND {_IS_UNUSED.format('former')}"
        self._write(f"DELETE FROM folded WHERE segment IN (SELECT segment {deleted})", [(now_ms,)])  # noqa: S608 - our own text
        self._write(f"DELETE {deleted}", [(now_ms,)])

    def erased_segments(self) -> list[SegmentID]:
        """Omits those that a listed object needs: if it has expired, nodes must go on keeping it."""
        return [each for (each,) in self._rows(f"SELECT segment FROM erased WHERE {_IS_UNUSED.format('erased')}")]  # noqa: S608 - our own text

    def note_interrupted(self, end_epochs: Mapping[SegmentID, int], now_ms: int) -> None:
        """Queue segments with erased data that are being paid for again. Once repacked, they end when they would have."""
        self.add(UNKNOWN_OBJECT, end_epochs, now_ms, is_erased=True)
        self._write("UPDATE erased SET end_epoch = ?2 WHERE segment = ?1 AND end_epoch IS NULL", list(end_epochs.items()))

    def interrupted(self) -> dict[SegmentID, int]:
        return dict(self._rows("SELECT segment, end_epoch FROM erased WHERE end_epoch IS NOT NULL"))

    def note_limited(self, segments: Iterable[SegmentID]) -> None:
        self._write("DELETE FROM erased WHERE segment = ?", [(each,) for each in segments])

    def segments(self, cid: CID) -> list[SegmentID]:
        return [segment for (segment,) in self._rows("SELECT segment FROM removed WHERE cid = ?", cid)]

    def count_left(self, segment: SegmentID) -> int:
        """A number that is positive if objects have left the segment, and changes when another does."""
        query = "SELECT (SELECT 2 * count(*) FROM former WHERE segment = ?1) + (SELECT count(*) FROM erased WHERE segment = ?1)"
        return int(self._rows(query, segment)[0][0])

    def due(self, now_ms: int, *, only_erased: bool = False) -> set[SegmentID]:
        query = "SELECT DISTINCT segment FROM removed WHERE due_ms <= ? AND is_erased >= ?"
        return {segment for (segment,) in self._rows(query, now_ms, only_erased)}

    def settle(self, clean: Iterable[SegmentID], left: Iterable[SegmentID], began_ms: int, retry_ms: int) -> None:
        """Record the outcome of a purge that began at `began_ms`. Later removals from the same segments stay due."""
        self._write("DELETE FROM removed WHERE segment = ? AND due_ms <= ?", [(each, began_ms) for each in clean])
        self._write("UPDATE removed SET due_ms = ?2 WHERE segment = ?1 AND due_ms < ?2", [(each, retry_ms) for each in left])
        self._spare_clean()

    def _spare_clean(self) -> None:
        """A segment that stays in use with nothing erased in it gets the full notice at a later removal."""
        is_clean = f"NOT {_IS_UNUSED.format('erased')} AND segment NOT IN (SELECT segment FROM removed)"  # noqa: S608 - our own text
        self._write(f"DELETE FROM erased WHERE {is_clean}", [()])  # noqa: S608 - our own text

    def begin_erasure(self, cid: CID, through_ms: int) -> None:
        statement = "INSERT INTO erasures VALUES (?1, ?2) ON CONFLICT DO UPDATE SET through_ms = max(through_ms, ?2)"
        self._write(statement, [(cid, through_ms)])

    def begin_withdrawal(self, cid: CID, through_ms: int) -> None:
        """For a plain removal, which leaves the segments their full notice."""
        statement = "INSERT INTO withdrawals VALUES (?1, ?2) ON CONFLICT DO UPDATE SET through_ms = max(through_ms, ?2)"
        self._write(statement, [(cid, through_ms)])

    def cancel_withdrawals(self, listed: Iterable[CID]) -> None:
        self._write("DELETE FROM withdrawals WHERE cid = ?", [(each,) for each in listed])

    def cancel(self, restored: Iterable[CID]) -> None:
        rows = [(each,) for each in restored]
        self._write("DELETE FROM removed WHERE cid = ?", rows)
        self._write("DELETE FROM erasures WHERE cid = ?", rows)
        self._write("DELETE FROM withdrawals WHERE cid = ?", rows)
        self._spare_clean()

    def erasures(self) -> dict[CID, int]:
        return dict(self._rows("SELECT cid, through_ms FROM erasures"))

    def to_withdraw(self) -> dict[CID, int]:
        """The erased and the removed objects that nodes may still serve, each with the latest date of its manifests."""
        query = (
            "SELECT cid, max(through_ms) "
            "FROM (SELECT cid, through_ms FROM erasures UNION ALL SELECT cid, through_ms FROM withdrawals) GROUP BY cid"
        )
        return dict(self._rows(query))

    def end_withdrawal(self, cid: CID, through_ms: int) -> None:
        """A later removal of the same object stays queued."""
        self._write("DELETE FROM erasures WHERE cid = ? AND through_ms <= ?", [(cid, through_ms)])
        self._write("DELETE FROM withdrawals WHERE cid = ? AND through_ms <= ?", [(cid, through_ms)])

    def note_withdrawn(self, cid: CID, through_ms: int, now_ms: int) -> None:
        statement = (
            "INSERT INTO withdrawn VALUES (?1, ?2, ?3) "
            "ON CONFLICT DO UPDATE SET through_ms = max(through_ms, ?2), noted_ms = ?3"
        )
        self._write(statement, [(cid, through_ms, now_ms)])

    def forget_withdrawn(self, before_ms: int) -> None:
        self._write("DELETE FROM withdrawn WHERE noted_ms < ?", [(before_ms,)])

    def offline_through(self, cid: CID) -> int | None:
        """The latest date of the manifests that this home has withdrawn, or is about to; None if there are none."""
        query = (
            "SELECT through_ms FROM withdrawn WHERE cid = ?1 UNION ALL SELECT through_ms FROM withdrawals WHERE cid = ?1 "
            "UNION ALL SELECT through_ms FROM erasures WHERE cid = ?1"
        )
        return max((each for (each,) in self._rows(query, cid)), default=None)

    def _rows(self, query: str, *values: object) -> list[Any]:
        return self._db.run("looking up removed objects", lambda: self._db.execute(query, values).fetchall())

    def _write(self, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
        if rows:
            self._db.write("recording removed objects", lambda: self._db.executemany(statement, rows))
