"""A node's replicas of append logs on disk (SQLite), and the index of the posts in them.

Applies fences, seals, truncations and the capacity in the transaction that stores a batch. Callers verify signatures.
Source: docs/spec/log.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, LimitError, LogBehind, LogSealed
from dds.primitives.ids import SegmentID
from dds.protocol.log import NO_FENCE, NO_MARK, Marks, Progress, is_behind
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import SMALL_PAGE_BYTES, Durability
from dds.storage.node_state.anchored_store import FORGET_SEATS, AnchoredStore, Due, add_seats
from dds.wire.codec import decode
from dds.wire.log import (
    LISTED_MAX,
    VARIANT_BYTES,
    Batch,
    BatchID,
    Fence,
    Header,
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
STORE_VERSION: Final = 2
CACHE_KIB: Final = 1024

_SCHEMA = """
CREATE TABLE IF NOT EXISTS logs(id INTEGER PRIMARY KEY AUTOINCREMENT, anchor BLOB UNIQUE NOT NULL, due_ms INT NOT NULL,
  failures INT NOT NULL DEFAULT 0, used INT NOT NULL DEFAULT 0, epoch INT NOT NULL DEFAULT 0, key BLOB NOT NULL DEFAULT x'',
  joined BLOB NOT NULL DEFAULT x'', fence BLOB NOT NULL DEFAULT x'', newest BLOB NOT NULL DEFAULT x'',
  truncation BLOB NOT NULL DEFAULT x'');
CREATE INDEX IF NOT EXISTS logs_due ON logs(due_ms);
CREATE TABLE IF NOT EXISTS batches(id INTEGER PRIMARY KEY, log INT NOT NULL, epoch INT NOT NULL, first INT NOT NULL,
  stop INT NOT NULL,
  charged INT NOT NULL, header BLOB NOT NULL, body BLOB NOT NULL, UNIQUE(log, epoch, first));
CREATE TABLE IF NOT EXISTS posts(content BLOB NOT NULL, batch INT NOT NULL, PRIMARY KEY(content, batch)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS posts_batch ON posts(batch);
CREATE TABLE IF NOT EXISTS seals(anchor BLOB PRIMARY KEY, epoch INT NOT NULL)
"""
_LAYOUT: Final = Layout(
    "the store of append logs",
    "Missing batches are fetched again from their holders",
    Durability.DURABLE,
    STORE_VERSION,
    _SCHEMA,
    page_bytes=SMALL_PAGE_BYTES,
    cache_kib=CACHE_KIB,
    migrate=lambda db: add_seats(db, "logs"),
    overwrites_deleted=True,  # an erased post must not stay in the file
    after_salvage=(
        *FORGET_SEATS,
        "DELETE FROM batches WHERE log NOT IN (SELECT id FROM logs)",
        "DELETE FROM posts WHERE batch NOT IN (SELECT id FROM batches)",
        "UPDATE logs SET due_ms = 0, used = (SELECT coalesce(sum(charged), 0) FROM batches WHERE log = logs.id)",
    ),
)


class LogState(NamedTuple):
    """One log, without its batches."""

    key: bytes = b""  # empty until a new holder learns it
    fence: Verified[Fence] = NO_FENCE
    marks: Marks = Marks()
    joined: bytes = b""
    used_bytes: int = 0
    sealed: int = 0  # writes of this epoch or a lower one are refused


class Offer(NamedTuple):
    key: bytes
    fence: Verified[Fence]
    marks: Sequence[Verified[Mark]] = ()
    batches: Sequence[VerifiedBatch] = ()
    writer: Progress | None = None  # None for an opening or a copy from other holders
    overrides: bool = False  # its batches replace different ones with the same ids


class LogStore(AnchoredStore):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory / FILE_NAME, _LAYOUT, "using append logs")

    def held(self, anchor: SegmentID) -> LogState:
        return self._read(lambda db: _held(db, anchor)[1], LogState())

    def merge(self, anchor: SegmentID, offer: Offer, capacity_bytes: int, due_ms: int) -> LogState:
        """Merge durably and return the log's state, which is unchanged if the offer's fence is outdated. A new log is due at
        `due_ms`.

        Raises:
            LimitError: the batches do not fit. LogSealed, LogBehind: the write is refused. Nothing has changed then.
        """

        is_truncated = False

        def write(db: Database) -> LogState:
            nonlocal is_truncated
            log, old = _held(db, anchor)
            if offer.fence.value.epoch < old.fence.value.epoch:
                return old
            if offer.writer is not None:
                _check_write(db, anchor, old, offer.writer)
            log = log or _schedule(db, anchor, due_ms, 0)
            marks, used = old.marks.merge(offer.marks), old.used_bytes
            if is_truncated := marks.start != old.marks.start:
                used -= _delete_batches(db, log, marks.start.position)
            batches = [each for each in offer.batches if each.header.end.position > marks.start.position]
            added = sum(_insert(db, log, each, offer) for each in batches)
            if added > 0 and used + added > capacity_bytes:
                raise LimitError(f"the anchor of this log pays this node for {capacity_bytes:,} bytes, and they are used")
            new = LogState(offer.key, offer.fence, marks, old.joined, used + added, old.sealed)
            if new != old:
                db.execute(
                    "UPDATE logs SET key = ?, epoch = ?, fence = ?, newest = ?, truncation = ?, used = ? WHERE id = ?",
                    (new.key, new.fence.value.epoch, new.fence.raw, *(each.raw for each in marks), new.used_bytes, log),
                )
            return new

        state = self._write(write)
        if is_truncated:
            self._drop_old_pages()
        return state

    def _drop_old_pages(self) -> None:
        """After batches were deleted: the write-ahead log still has them."""
        self._do(lambda db: db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall())

    def seal(self, anchor: SegmentID, epoch: int) -> None:
        """Refuse further writes of this epoch or a lower one."""
        statement = "INSERT INTO seals VALUES(?1, ?2) ON CONFLICT(anchor) DO UPDATE SET epoch = ?2 WHERE epoch < ?2"
        self._write(lambda db: db.execute(statement, (anchor, epoch)))

    def join(self, anchor: SegmentID, assignment: bytes) -> None:
        statement = "INSERT INTO logs(anchor, due_ms, joined) VALUES(?1, 0, ?2) ON CONFLICT(anchor) DO UPDATE SET joined = ?2"
        self._write(lambda db: db.execute(statement, (anchor, assignment)))

    def joined(self, anchor: SegmentID) -> bytes:
        return self.held(anchor).joined

    def tail(self, anchor: SegmentID) -> bytes:
        """The signed header of the batch with the highest id; empty without one."""
        return self._read(lambda db: _tail(db, anchor), b"")

    def listing(self, anchor: SegmentID) -> list[BatchID]:
        return list(self.variants(anchor))

    def variants(self, anchor: SegmentID) -> dict[BatchID, bytes]:
        """Its batches, the latest first, each with the end of its header's signature."""
        query = (
            "SELECT b.epoch, first, substr(header, ?) FROM batches b JOIN logs ON logs.id = log WHERE anchor = ? "
            "ORDER BY 1 DESC, 2 DESC LIMIT ?"
        )
        return {BatchID(epoch, first): end for epoch, first, end in self._rows(query, -VARIANT_BYTES, anchor, LISTED_MAX)}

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
        """Return posts with their anchors: one per log, earliest first, so that no log can displace another's post."""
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

    def highest_between(self, low: CID, high: CID, limit: int) -> list[tuple[SegmentID, CID]]:
        """Return each log's anchor with its highest ContentID in this range."""
        query = (
            "SELECT anchor, max(content) FROM posts JOIN batches ON batch = batches.id JOIN logs ON logs.id = log "
            "WHERE content BETWEEN ? AND ? GROUP BY log LIMIT ?"
        )
        return [(SegmentID(anchor), CID(content)) for anchor, content in self._rows(query, low, high, limit)]

    def contents_between(self, low: CID, high: CID, limit: int) -> list[CID]:
        query = "SELECT DISTINCT content FROM posts WHERE content BETWEEN ? AND ? ORDER BY 1 LIMIT ?"
        return [CID(content) for (content,) in self._rows(query, low, high, limit)]

    # -- the queue of logs to compare -------------------------------------------------------------------------------------

    def schedule(self, anchor: SegmentID, due_ms: int, failures: int = 0) -> None:
        self._write(lambda db: _schedule(db, anchor, due_ms, failures))

    def first_due(self, count: int) -> list[Due]:
        return [Due(*row) for row in self._rows("SELECT anchor, due_ms, failures FROM logs ORDER BY due_ms LIMIT ?", count)]

    def hasten(self, due_ms: int) -> None:
        """Cap the due time of every log."""
        self._read(lambda db: db.execute("UPDATE logs SET due_ms = ?1, failures = 0 WHERE due_ms > ?1", (due_ms,)), None)

    def delete(self, anchor: SegmentID) -> None:
        def write(db: Database) -> None:
            self._forget_standing(db, anchor)
            db.execute("DELETE FROM seals WHERE anchor = ?", (anchor,))
            for (log,) in db.execute("DELETE FROM logs WHERE anchor = ? RETURNING id", (anchor,)).fetchall():
                _delete_batches(db, log, 1 << 62)

        self._write(write)
        self._drop_old_pages()


def _held(db: Database, anchor: SegmentID) -> tuple[int, LogState]:
    """Also returns the log's row id, or 0 if it has no row."""
    query = "SELECT id, key, epoch, fence, newest, truncation, joined, used FROM logs WHERE anchor = ?"
    (sealed,) = db.execute("SELECT epoch FROM seals WHERE anchor = ?", (anchor,)).fetchone() or (0,)
    if (row := db.execute(query, (anchor,)).fetchone()) is None:
        return 0, LogState(sealed=sealed)
    log, key, epoch, fence, newest, truncation, joined, used = row
    return log, LogState(key, Verified(Fence(epoch), fence), Marks(_mark(newest), _mark(truncation)), joined, used, sealed)


def _tail(db: Database, anchor: SegmentID) -> bytes:
    query = (
        "SELECT header FROM batches WHERE log = (SELECT id FROM logs WHERE anchor = ?) ORDER BY epoch DESC, first DESC LIMIT 1"
    )
    return next((header for (header,) in db.execute(query, (anchor,)).fetchall()), b"")


def _check_write(db: Database, anchor: SegmentID, held: LogState, writer: Progress) -> None:
    if writer.epoch <= held.sealed:
        raise LogSealed("this log has new holders", hint="open it again")
    tail = None
    with suppress(FormatError):  # there is none, or it is damaged on disk
        tail = decode(decode(_tail(db, anchor), Signed).payload, Header)
    if is_behind(writer, tail, held.marks.newest.value):
        raise _behind()


def _behind() -> LogBehind:
    return LogBehind("this log has later writes of the same writer", hint="open it again")


def _mark(raw: bytes) -> Verified[Mark]:
    return Verified(decode(decode(raw, Signed).payload, Mark), raw) if raw else NO_MARK


def _schedule(db: Database, anchor: SegmentID, due_ms: int, failures: int) -> int:
    statement = (
        "INSERT INTO logs(anchor, due_ms, failures) VALUES(?1, ?2, ?3) "
        "ON CONFLICT(anchor) DO UPDATE SET due_ms = ?2, failures = ?3 RETURNING id"
    )
    return int(db.execute(statement, (anchor, due_ms, failures)).fetchall()[0][0])


def _insert(db: Database, log: int, batch: VerifiedBatch, offer: Offer) -> int:
    """Insert a batch and return the added charge in bytes. It replaces a shorter copy from which posts were withheld."""
    header, charged, posts = batch.header, charged_bytes(batch.raw.body), posts_of(batch.records)
    where, freed = "log = ? AND epoch = ? AND first = ?", 0
    kept = db.execute(f"SELECT header, charged FROM batches WHERE {where}", (log, *header.id)).fetchone()  # noqa: S608
    if kept is not None:
        is_other = kept[0] != batch.raw.header
        if is_other and not offer.overrides and offer.writer is not None:
            raise _behind()
        if not (offer.overrides if is_other else kept[1] < charged):
            return 0
        freed = _delete(db, where, log, *header.id)
    values = (log, *header.id, header.end.position, charged, batch.raw.header, batch.raw.body)
    cursor = db.execute("INSERT INTO batches VALUES(NULL, ?, ?, ?, ?, ?, ?, ?)", values)
    if posts:
        db.executemany("INSERT OR IGNORE INTO posts VALUES(?, ?)", [(post.content, cursor.lastrowid) for post in posts])
    return charged - freed


def _delete_batches(db: Database, log: int, start: int) -> int:
    """Delete the batches that end at or before `start`, and return the bytes freed."""
    return _delete(db, "log = ? AND stop <= ?", log, start)


def _delete(db: Database, where: str, *values: int) -> int:
    """Delete batches with their posts, and return the bytes freed."""
    statement = f"DELETE FROM batches WHERE {where} RETURNING id, charged"  # noqa: S608 - only the texts above
    rows = db.execute(statement, values).fetchall()
    db.executemany("DELETE FROM posts WHERE batch = ?", [(row,) for row, _ in rows])
    return sum(charged for _, charged in rows)
