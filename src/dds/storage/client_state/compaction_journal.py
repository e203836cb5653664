"""The journal of compaction, and the locks that keep it apart from the home's other writers.

    retiring   per segment to be released as soon as no object needs it
    switching  per object whose new manifest may be unpublished: the segments that it will need afterwards
    forgotten  per segment that this home no longer uses, but that the ledger may still count
    leaving    per sponsorship of a forgotten segment: the epoch until which the ledger certainly counts it

Part of the catalog (catalog.py). Unlike the rest of it, the journal is synced, because
it decides which segments are released. Source: docs/spec/compaction.md.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from dds import platforms
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.storage.client_state.term_records import Need, Run, pack_needs, unpack_needs
from dds.storage.disk.database import Database
from dds.storage.disk.fileops import FILE_MODE, disk_errors
from dds.storage.disk.sqlite_file import Durability, in_transaction

T = TypeVar("T")
TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS retiring(segment BLOB PRIMARY KEY, since_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS switching(cid BLOB PRIMARY KEY, put_ms INT, moved_ms INT, segments BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS forgotten(segment BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS leaving(segment BLOB, contract BLOB, end_epoch INT, PRIMARY KEY(segment, contract)) "
    "WITHOUT ROWID",
)


@dataclass(frozen=True, slots=True)
class Switch:
    """One object's change to a new manifest."""

    content: CID
    manifest: bytes  # signed
    before: Mapping[SegmentID, Need]
    after: Mapping[SegmentID, Need]


class CompactionJournal:
    """Owned by the catalog, which passes in `run` for database access."""

    def __init__(self, db: Database, run: Run) -> None:
        self._db, self._run = db, run

    def retire(self, segment: SegmentID, now_ms: int) -> None:
        """Call before a new segment is registered: after a crash it is released unless an object needs it by then."""
        self._synced(lambda: self._db.execute("REPLACE INTO retiring VALUES (?, ?)", (segment, now_ms)))

    def retiring(self) -> dict[SegmentID, int]:
        """Return the retiring segments, with the time at which each was marked."""
        return {SegmentID(segment): since_ms for segment, since_ms in self._rows("SELECT * FROM retiring")}

    def settle(self, segments: Iterable[SegmentID]) -> None:
        """Unmark segments that were released or turned out to be needed."""
        rows = [(each,) for each in segments]
        self._synced(lambda: self._db.executemany("DELETE FROM retiring WHERE segment = ?", rows))

    def begin(self, switches: Sequence[Switch], target: SegmentID, blocks: Sequence[CID], now_ms: int) -> None:
        """Until `finish`, each object needs its old and its new segments. Later puts find `blocks` in `target`, in order."""

        def write() -> None:
            for each in switches:
                both, after = pack_needs({**each.before, **each.after}), pack_needs(each.after)
                self._db.execute("UPDATE needs SET segments = ? WHERE cid = ?", (both, each.content))
                statement = "REPLACE INTO switching SELECT cid, put_ms, moved_ms, ? FROM needs WHERE cid = ?"
                self._db.execute(statement, (after, each.content))
                self._db.execute("REPLACE INTO manifests VALUES (?, ?)", (each.content, each.manifest))
                old = [(segment, now_ms) for segment in each.before if segment not in each.after]
                self._db.executemany("REPLACE INTO retiring VALUES (?, ?)", old)
            rows = [(block, entry, target) for entry, block in enumerate(blocks)]
            self._db.executemany("REPLACE INTO chunks SELECT ?, id, ? FROM segments WHERE segment = ?", rows)

        self._synced(write)

    def switching(self) -> list[CID]:
        return [CID(cid) for (cid,) in self._rows("SELECT cid FROM switching")]

    def switching_to(self) -> dict[CID, set[SegmentID]]:
        """Return the segments that each switching object will need afterwards."""
        return {CID(cid): set(unpack_needs(after)) for cid, after in self._rows("SELECT cid, segments FROM switching")}

    def learn_manifest(self, cid: CID, before: bytes | None, raw: bytes) -> None:
        """Record a manifest from the network, unless a put has replaced `before` meanwhile."""
        statement = "REPLACE INTO manifests SELECT :cid, :raw WHERE (SELECT raw FROM manifests WHERE cid = :cid) IS :before"
        self._run("recording a manifest", lambda: self._db.execute(statement, {"cid": cid, "raw": raw, "before": before}))

    def finish(self, contents: Iterable[CID]) -> None:
        """Record that the new manifests are published. An object that was put or moved meanwhile keeps its newer needs."""
        rows = [(each,) for each in contents]
        update = (
            "UPDATE needs SET segments = s.segments FROM switching s "
            "WHERE s.cid = ? AND (needs.cid, needs.put_ms, needs.moved_ms) = (s.cid, s.put_ms, s.moved_ms)"
        )

        def write() -> None:
            self._db.executemany(update, rows)
            self._db.executemany("DELETE FROM switching WHERE cid = ?", rows)

        self._synced(write)

    def note_releasing(self, segments: Iterable[SegmentID]) -> None:
        """Call before their rent is ended: after a crash, another home's object in one of them is still paid for again."""
        rows = [(each,) for each in segments]
        self._run("noting released segments", lambda: self._db.executemany("REPLACE INTO forgotten VALUES (?)", rows))

    def forgotten(self) -> set[SegmentID]:
        return {SegmentID(segment) for (segment,) in self._rows("SELECT segment FROM forgotten")}

    def note_leaving(self, rows: Iterable[tuple[SegmentID, bytes, int]], epoch: int) -> None:
        """Record the segment, contract and end epoch of released sponsorships. Drops those that may have ended by `epoch`."""

        def write() -> None:
            self._db.executemany("REPLACE INTO leaving VALUES (?, ?, ?)", listed)
            self._db.execute("DELETE FROM leaving WHERE end_epoch <= ?", (epoch,))

        listed = list(rows)
        self._db.write("noting released segments", write)

    def leaving(self, epoch: int) -> set[tuple[SegmentID, bytes]]:
        """Segment and contract of the released sponsorships that the ledger still counts in this epoch."""
        rows = self._rows("SELECT segment, contract, end_epoch FROM leaving")
        return {(SegmentID(segment), contract) for segment, contract, end_epoch in rows if end_epoch > epoch}

    def prune(self, ended: Iterable[SegmentID]) -> None:
        """Drop segments that the ledger no longer counts."""
        rows = [(each,) for each in ended]
        self._run("noting ended segments", lambda: self._db.executemany("DELETE FROM forgotten WHERE segment = ?", rows))

    def _rows(self, query: str) -> list[sqlite3.Row]:
        return self._run("reading the compaction journal", lambda: self._db.execute(query).fetchall())

    def _synced(self, action: Callable[[], T]) -> T:
        def write() -> T:
            self._db.execute(f"PRAGMA synchronous = {Durability.DURABLE.value}")
            try:
                return in_transaction(self._db, action)
            finally:
                self._db.execute(f"PRAGMA synchronous = {Durability.LOSABLE.value}")

        return self._run("writing the compaction journal", write)


@contextmanager
def try_lock(path: Path, *, shared: bool) -> Iterator[bool]:
    """Try the lock without waiting, and yield whether it is held. It is released if the process dies.

    Raises:
        StorageError
    """
    with disk_errors(f"opening {path}"):
        descriptor = platforms.open(path, os.O_RDWR | os.O_CREAT, FILE_MODE)
    try:
        with disk_errors(f"locking {path}"):
            try:
                platforms.lock(descriptor, shared=shared)
                is_held = True
            except BlockingIOError:
                is_held = False
        yield is_held
    finally:
        platforms.unlock(descriptor)  # a forked child may have a copy of the descriptor
        os.close(descriptor)
