"""What a home's running operations rely on, and what it may release.

    holds      per running operation and segment that it relies on: the pins that it may have set, if it pays for the segment
    pins       per segment: the pins whose objects this catalog has listed, newest first (ledger/pins.py)
    vacated    per segment and object that has left it, by a removal or for another layout: from when the segment is examined.
               A segment whose rows are lost stays paid until `dds catalog check --repair`
    unchecked  the objects that the next plan examines. The daily plan finds them too

Part of the catalog (catalog.py). Source: docs/spec/catalog.md.
"""
# ruff: noqa: S608 - all statements are built from our own text

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.storage.client_state.compaction_journal import try_lock
from dds.storage.client_state.needs_index import items
from dds.storage.client_state.put_jobs import IDLE_MS_MAX, RESUMABLE_SEGMENTS
from dds.storage.client_state.term_records import DAY_MS, TermRecords
from dds.storage.disk.database import Database
from dds.storage.disk.fileops import disk_errors
from dds.wire.catalog import PINS_KEY
from dds.wire.pins import UNRECORDED, join_pins, split_pins

RESUMABLE_MS: Final = 7 * DAY_MS  # what a failed put has stored, except drafts, stays paid this long for a repetition
TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS holds(holder TEXT, segment BLOB, pins BLOB, PRIMARY KEY(holder, segment)) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS pins(segment BLOB PRIMARY KEY, pins BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS vacated(segment BLOB, cid BLOB, after_ms INT, PRIMARY KEY(segment, cid)) WITHOUT ROWID",
    "CREATE INDEX IF NOT EXISTS vacated_due ON vacated(after_ms)",
    "CREATE TABLE IF NOT EXISTS unchecked(cid BLOB PRIMARY KEY) WITHOUT ROWID",
)
TRIGGERS: Final = (  # a row that is merely gone, or that was read again from some manifest, is no evidence
    "CREATE TRIGGER IF NOT EXISTS copy_replaced BEFORE DELETE ON needs "
    "WHEN old.put_ms != (SELECT put_ms FROM contents WHERE cid = old.cid) "
    f"BEGIN INSERT OR IGNORE INTO vacated SELECT segment, cid, 0 FROM ({items('old')}); END",
    "CREATE TRIGGER IF NOT EXISTS copy_repacked BEFORE UPDATE OF segments ON needs "  # the repack has compared both copies
    f"BEGIN INSERT OR IGNORE INTO vacated SELECT segment, x'', 0 FROM ({items('old')}); END",
    "CREATE TRIGGER IF NOT EXISTS segment_reused AFTER INSERT ON segment_users "
    "BEGIN DELETE FROM vacated WHERE segment = new.segment AND cid IN (new.cid, x''); END",
)
NO_OBJECT: Final = CID(b"")  # no object has to be paid for elsewhere first
AFTER_SALVAGE: Final = (  # a lost object may need the segments
    "DELETE FROM pins",
    "DELETE FROM holds",
    "DELETE FROM vacated",
    "DELETE FROM drafts",
)


class KeepingRecords:
    def __init__(self, db: Database) -> None:
        self._db, self._terms = db, TermRecords(db, db.run)

    # Doubts

    def doubt(self, *contents: CID) -> None:
        """Have the next plan compare these objects with the ledger."""
        self._write("REPLACE INTO unchecked VALUES (?)", [(cid,) for cid in contents])

    def doubted(self) -> list[CID]:
        return [cid for (cid,) in self._rows("SELECT cid FROM unchecked")]

    def note_checked(self, contents: Iterable[CID]) -> None:
        self._write("DELETE FROM unchecked WHERE cid = ?", [(cid,) for cid in contents])

    # Holds

    def lock_file(self, holder: str) -> Path:
        """A hold lasts as long as this file is locked."""
        directory = self._db.path.with_name("holds")
        with disk_errors(f"making {directory}"):
            directory.mkdir(exist_ok=True)
        return directory / holder

    def hold(self, holder: str, segments: Mapping[SegmentID, Sequence[bytes] | None]) -> None:
        rows = [(holder, at, None if pins is None else join_pins(pins)) for at, pins in segments.items()]
        self._write("REPLACE INTO holds VALUES (?, ?, ?)", rows)

    def end_hold(self, holder: str, after_ms: int) -> None:
        """Its pins become known. What it paid for and no object needs is released after `after_ms`."""

        def end() -> None:
            rows = self._db.execute("DELETE FROM holds WHERE holder = ? RETURNING segment, pins", (holder,)).fetchall()
            paid = {segment: pins for segment, pins in rows if pins is not None}
            known, needed = self.pins(paid), self._terms.needed(paid)
            self.set_pins({at: [*split_pins(pins), *known.get(at, ())] for at, pins in paid.items() if pins})
            self.vacate(paid.keys() - needed, after_ms=after_ms)

        self._db.batch("ending a hold", end)
        with suppress(OSError):
            self.lock_file(holder).unlink()

    def held(self, now_ms: int) -> set[SegmentID]:
        """Return what running operations rely on."""
        self.end_dead_holds(now_ms)
        return {segment for (segment,) in self._rows("SELECT segment FROM holds")}

    def holders_of(self, segments: Collection[SegmentID], now_ms: int) -> set[str]:
        """Name the running operations that rely on any of these."""
        self.end_dead_holds(now_ms)
        return {holder for holder, segment in self._rows("SELECT holder, segment FROM holds") if segment in segments}

    def end_dead_holds(self, now_ms: int) -> None:
        holder = ""
        while holder := self._rows("SELECT min(holder) FROM holds WHERE holder > ?", holder)[0][0]:
            with try_lock(self.lock_file(holder), shared=False) as is_dead:
                pass
            if is_dead:
                self.end_hold(holder, now_ms + RESUMABLE_MS)

    # Pins

    def pins(self, segments: Iterable[SegmentID]) -> dict[SegmentID, list[bytes]]:
        """Omits the segments without any. Those that the network's catalog has need no row of their own."""
        query = "SELECT pins FROM pins WHERE segment = ? UNION ALL SELECT value FROM synced WHERE key = ?"

        def look() -> dict[SegmentID, list[bytes]]:
            rows = ((at, self._db.execute(query, (at, PINS_KEY + at)).fetchall()) for at in segments)
            return {at: split_pins(found[0][0]) for at, found in rows if found and found[0][0]}

        return self._db.run("looking up pins", look)

    def relied_pins(self, segments: Collection[SegmentID]) -> dict[SegmentID, list[bytes]]:
        """As `pins`. A segment that is needed and has none is older than pins."""
        return {at: [UNRECORDED] for at in self._terms.needed(segments)} | self.pins(segments)

    def set_pins(self, pins: Mapping[SegmentID, Sequence[bytes]]) -> None:
        self._write("REPLACE INTO pins VALUES (?, ?)", [(at, join_pins(each)) for at, each in pins.items()])
        statement = "DELETE FROM pins WHERE segment = ? AND NOT EXISTS (SELECT 1 FROM synced WHERE key = ?)"
        self._write(statement, [(at, PINS_KEY + at) for at, each in pins.items() if not each])

    def forget_pins(self, dead: Mapping[SegmentID, Collection[bytes]]) -> None:
        def forget() -> None:
            self.set_pins({at: [pin for pin in pins if pin not in dead[at]] for at, pins in self.pins(dead).items()})

        if dead := {at: pins for at, pins in dead.items() if pins}:
            self._db.batch("deleting pins", forget)

    def pinned(self) -> set[SegmentID]:
        return {segment for (segment,) in self._rows("SELECT segment FROM pins WHERE length(pins)")}

    # Vacated segments

    def vacate(self, segments: Iterable[SegmentID], cid: CID = NO_OBJECT, *, after_ms: int = 0) -> None:
        """`cid`: the object that has left them."""
        statement = "INSERT INTO vacated VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET after_ms = min(after_ms, ?3)"
        self._write(statement, [(segment, cid, after_ms) for segment in segments])

    def vacated(self, only: Iterable[SegmentID] | None = None) -> dict[SegmentID, set[CID]]:
        query, found = "SELECT segment, cid FROM vacated", dict[SegmentID, set[CID]]()
        for segment, cid in self._db.run("looking up what is kept", lambda: self._db.rows_of(query, "segment", only)):
            found.setdefault(segment, set()).update([cid] if cid else [])
        return found

    def due(self, now_ms: int) -> set[SegmentID]:
        """The vacated segments that the next plan examines. A removal does not wait for a job."""
        query = f"SELECT segment FROM vacated WHERE after_ms <= ? AND (after_ms = 0 OR segment NOT IN ({RESUMABLE_SEGMENTS}))"
        return {segment for (segment,) in self._rows(query, now_ms, now_ms - IDLE_MS_MAX)}

    def postpone(self, leavers: Set[CID], until_ms: int) -> None:
        """For the segments that these objects have left."""
        rows = [(until_ms, at) for at, left in self.vacated().items() if left & leavers] if leavers else []
        self._write("UPDATE vacated SET after_ms = max(after_ms, ?) WHERE segment = ?", rows)

    def forget_vacated(self, segments: Iterable[SegmentID]) -> None:
        self._write("DELETE FROM vacated WHERE segment = ?", [(segment,) for segment in segments])

    def has_work(self, now_ms: int) -> bool:
        self.end_dead_holds(now_ms)
        return bool(self.due(now_ms) or self._rows("SELECT min(cid) FROM unchecked")[0][0])

    def _rows(self, query: str, *values: object) -> list[Any]:
        return self._db.run("looking up what is kept", lambda: self._db.execute(query, values).fetchall())

    def _write(self, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
        if rows:
            self._db.write("recording what is kept", lambda: self._db.executemany(statement, rows))
