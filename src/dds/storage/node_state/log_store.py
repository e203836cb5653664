"""A node's replicas of append logs on disk (SQLite), and the index of the posts in them.

Applies fences, truncations and the capacity in the transaction that stores a batch. Callers verify signatures.
Source: docs/spec/log.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, LimitError
from dds.primitives.ids import SegmentID
from dds.protocol.log import NO_FENCE, NO_MARK, Marks
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import Durability
from dds.storage.node_state.anchored_store import AnchoredStore, Due
from dds.wire.codec import decode
from dds.wire.log import (
    LISTED_MAX,
    Batch,
    BatchID,
    Fence,
    Mark,
    Post,
    Verified,
    VerifiedBatch,
    charged_bytes,
    posts_of,
    records_in,
)
from dds.wire.signed import Signed

FILE_NAME: Final = "logs.sqlite"
STORE_VERSION: Final = 1
CACHE_KIB: Final = 1024

_SCHEMA = """
CREATE TABLE logs(id INTEGER PRIMARY KEY AUTOINCREMENT, anchor BLOB UNIQUE NOT NULL, due_ms INT NOT NULL,
  failures INT NOT NULL DEFAULT 0, used INT NOT NULL DEFAULT 0, epoch INT NOT NULL DEFAULT 0, key BLOB NOT NULL DEFAULT x'',
  joined BLOB NOT NULL DEFAULT x'', fence BLOB NOT NULL DEFAULT x'', newest BLOB NOT NULL DEFAULT x'',
  truncation BLOB NOT NULL DEFAULT x'');
CREATE INDEX logs_due ON logs(due_ms);
CREATE TABLE batches(id INTEGER PRIMARY KEY, log INT NOT NULL, epoch INT NOT NULL, first INT NOT NULL, stop INT NOT NULL,
  charged INT NOT NULL, header BLOB NOT NULL, body BLOB NOT NULL, UNIQUE(log, epoch, first));
CREATE TABLE posts(content BLOB NOT NULL, batch INT NOT NULL, PRIMARY KEY(content, batch)) WITHOUT ROWID;
CREATE INDEX posts_batch ON posts(batch)
"""
_LAYOUT: Final = Layout(
    "the store of append logs",
    "Missing batches are fetched again from their holders",
    Durability.DURABLE,
    STORE_VERSION,
    _SCHEMA,
    cache_kib=CACHE_KIB,
    after_salvage=(
        "DELETE FROM batches WHERE log NOT IN (SELECT id FROM logs)",
        "DELETE FROM posts WHERE batch NOT IN (SELECT id FROM batches)",
        "UPDATE logs SET due_ms = 0, used = (SELECT coalesce(sum(charged), 0) FROM batches WHERE log = logs.id)",
    ),
)


class Held(NamedTuple):
    """One log, without its batches."""

    key: bytes = b""  # empty until somebody has told a new holder
    fence: Verified[Fence] = NO_FENCE
    marks: Marks = Marks()
    joined: bytes = b""
    used_bytes: int = 0


class Offer(NamedTuple):
    key: bytes
    fence: Verified[Fence]
    marks: Sequence[Verified[Mark]] = ()
    batches: Sequence[VerifiedBatch] = ()


class LogStore(AnchoredStore):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory / FILE_NAME, _LAYOUT, "using append logs")

    def held(self, anchor: SegmentID) -> Held:
        return self._read(lambda db: _held(db, anchor)[1], Held())

    def merge(self, anchor: SegmentID, offer: Offer, capacity_bytes: int, due_ms: int) -> Held:
        """What is held afterwards, durably; unchanged if the offer's fence is outdated. A new log is due at `due_ms`.

        Raises:
            LimitError: the batches do not fit; nothing has changed.
        """

        def write(db: Database) -> Held:
            log, old = _held(db, anchor)
            if offer.fence.value.epoch < old.fence.value.epoch:
                return old
            log = log or _schedule(db, anchor, due_ms, 0)
            marks, used = old.marks.merge(offer.marks), old.used_bytes
            if marks.start != old.marks.start:
                used -= _delete_batches(db, log, marks.start.position)
            added = sum(_insert(db, log, each) for each in offer.batches if each.header.end.position > marks.start.position)
            if added and used + added > capacity_bytes:
                raise LimitError(f"the anchor of this log pays this node for {capacity_bytes:,} bytes, and they are used")
            new = Held(offer.key, offer.fence, marks, old.joined, used + added)
            if new != old:
                db.execute(
                    "UPDATE logs SET key = ?, epoch = ?, fence = ?, newest = ?, truncation = ?, used = ? WHERE id = ?",
                    (new.key, new.fence.value.epoch, new.fence.raw, *(each.raw for each in marks), new.used_bytes, log),
                )
            return new

        return self._write(write)

    def join(self, anchor: SegmentID, assignment: bytes) -> None:
        self._write(lambda db: db.execute("UPDATE logs SET joined = ? WHERE anchor = ?", (assignment, anchor)))

    def tail(self, anchor: SegmentID) -> bytes:
        """The signed header of the batch with the highest id; empty without one."""
        query = (
            "SELECT header FROM batches b JOIN logs l ON l.id = log WHERE anchor = ? ORDER BY b.epoch DESC, first DESC LIMIT 1"
        )
        return next((header for (header,) in self._rows(query, anchor)), b"")

    def listing(self, anchor: SegmentID) -> list[BatchID]:
        query = (
            "SELECT b.epoch, first FROM batches b JOIN logs ON logs.id = log WHERE anchor = ? ORDER BY 1 DESC, 2 DESC LIMIT ?"
        )
        return [BatchID(*row) for row in self._rows(query, anchor, LISTED_MAX)]

    def batch(self, anchor: SegmentID, batch: BatchID) -> Batch | None:
        query = (
            "SELECT header, body FROM batches WHERE log = (SELECT id FROM logs WHERE anchor = ?) AND epoch = ? AND first = ?"
        )
        return next((Batch(*row) for row in self._rows(query, anchor, *batch)), None)

    def discard(self, anchor: SegmentID, batch: BatchID) -> None:
        """Delete a damaged batch, so that it is fetched again."""

        def write(db: Database) -> None:
            log, _ = _held(db, anchor)
            freed = _delete(db, "log = ? AND epoch = ? AND first = ?", log, *batch)
            db.execute("UPDATE logs SET used = used - ? WHERE id = ?", (freed, log))

        self._write(write)

    # -- posts ------------------------------------------------------------------------------------------------------------

    def posts(self, content: CID, count: int) -> list[tuple[SegmentID, Post]]:
        """With their anchors: one from each log, the earliest first, so that nobody displaces another's."""
        query = (
            "SELECT anchor, body FROM batches JOIN logs ON logs.id = log WHERE batches.id IN (SELECT min(batch) FROM posts "
            "JOIN batches ON batch = id WHERE content = ? GROUP BY log ORDER BY 1 LIMIT ?) ORDER BY batches.id"
        )
        found = []
        for anchor, body in self._rows(query, content, count):
            try:
                found += [(anchor, post) for post in posts_of(records_in(body)) if post.content == content][:1]
            except FormatError:  # damaged on disk: other holders serve it
                continue
        return found

    def contents_between(self, low: CID, high: CID, limit: int) -> list[CID]:
        query = "SELECT DISTINCT content FROM posts WHERE content BETWEEN ? AND ? ORDER BY 1 LIMIT ?"
        return [CID(content) for (content,) in self._rows(query, low, high, limit)]

    # -- the queue of logs to compare -------------------------------------------------------------------------------------

    def schedule(self, anchor: SegmentID, due_ms: int, failures: int = 0) -> None:
        self._write(lambda db: _schedule(db, anchor, due_ms, failures))

    def first_due(self, count: int) -> list[Due]:
        return [Due(*row) for row in self._rows("SELECT anchor, due_ms, failures FROM logs ORDER BY due_ms LIMIT ?", count)]

    def delete(self, anchor: SegmentID) -> None:
        def write(db: Database) -> None:
            for (log,) in db.execute("DELETE FROM logs WHERE anchor = ? RETURNING id", (anchor,)).fetchall():
                _delete_batches(db, log, 1 << 62)

        self._write(write)


def _held(db: Database, anchor: SegmentID) -> tuple[int, Held]:
    """With the id of its row; 0 without one."""
    query = "SELECT id, key, epoch, fence, newest, truncation, joined, used FROM logs WHERE anchor = ?"
    if (row := db.execute(query, (anchor,)).fetchone()) is None:
        return 0, Held()
    log, key, epoch, fence, newest, truncation, joined, used = row
    return log, Held(key, Verified(Fence(epoch), fence), Marks(_mark(newest), _mark(truncation)), joined, used)


def _mark(raw: bytes) -> Verified[Mark]:
    return Verified(decode(decode(raw, Signed).payload, Mark), raw) if raw else NO_MARK


def _schedule(db: Database, anchor: SegmentID, due_ms: int, failures: int) -> int:
    statement = (
        "INSERT INTO logs(anchor, due_ms, failures) VALUES(?1, ?2, ?3) "
        "ON CONFLICT(anchor) DO UPDATE SET due_ms = ?2, failures = ?3 RETURNING id"
    )
    return int(db.execute(statement, (anchor, due_ms, failures)).fetchall()[0][0])


def _insert(db: Database, log: int, batch: VerifiedBatch) -> int:
    """The bytes that are charged more. It replaces a copy that is shorter, because posts were withheld from it."""
    header, charged, posts = batch.header, charged_bytes(batch.raw.body), posts_of(batch.records)
    freed = _delete(db, "log = ? AND epoch = ? AND first = ? AND charged < ?", log, *header.id, charged) if posts else 0
    values = (log, *header.id, header.end.position, charged, batch.raw.header, batch.raw.body)
    cursor = db.execute("INSERT OR IGNORE INTO batches VALUES(NULL, ?, ?, ?, ?, ?, ?, ?)", values)
    if not cursor.rowcount:
        return 0
    if posts:
        db.executemany("INSERT OR IGNORE INTO posts VALUES(?, ?)", [(post.content, cursor.lastrowid) for post in posts])
    return charged - freed


def _delete_batches(db: Database, log: int, start: int) -> int:
    """Those that end at or before `start`. Returns the bytes freed."""
    return _delete(db, "log = ? AND stop <= ?", log, start)


def _delete(db: Database, where: str, *values: int) -> int:
    """Batches, with their posts. Returns the bytes freed."""
    statement = f"DELETE FROM batches WHERE {where} RETURNING id, charged"  # noqa: S608 - only the texts above
    rows = db.execute(statement, values).fetchall()
    db.executemany("DELETE FROM posts WHERE batch = ?", [(row,) for row, _ in rows])
    return sum(charged for _, charged in rows)
