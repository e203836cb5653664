"""The on-disk announce queue, ordered by due time (SQLite, WAL).

Memory does not grow with the queue, and a kill loses nothing: an announcement stays queued until `reschedule` records its
outcome. protocol/announce.py sets the due times. A power loss may undo the latest changes; those announcements are then
repeated, or offered again by the store at startup.

Older releases kept the queue in announce.state, which is imported once and removed (`take_over`).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, Final

from dds.primitives.errors import FormatError
from dds.protocol.announce import ANNOUNCEMENTS_MAX, REPEAT_MS, Announcement, Lane, Turn
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.sqlite_file import SMALL_PAGE_BYTES, Durability
from dds.wire.codec import Message, decode
from dds.wire.discovery import SIGNED_RECORD_BYTES_MAX

QUEUE_VERSION: Final = 1
CACHE_KIB: Final = 2048
RENEW_ROWS: Final = 5000  # per transaction of `renew_step`
OLD_STATE_VERSION: Final = 1
OLD_STATE_BYTES_MAX: Final = 256 << 20
TAKE_OVER_ROWS: Final = 2000
KEPT_PERCENT: Final = 90  # of ANNOUNCEMENTS_MAX, when the queue has overflowed

_SCHEMA = """
CREATE TABLE queue(
  id INTEGER PRIMARY KEY AUTOINCREMENT, code INT NOT NULL, subject BLOB NOT NULL, detail TEXT NOT NULL,
  lane INT NOT NULL, due_ms INT NOT NULL, failures INT NOT NULL, signed BLOB NOT NULL, until_ms INT NOT NULL,
  UNIQUE(subject, code, detail));
CREATE INDEX queue_due ON queue(lane, due_ms);
"""
_ADD = (
    "INSERT INTO queue(code, subject, detail, lane, due_ms, failures, signed, until_ms) VALUES(?, ?, ?, ?, ?, ?, ?, ?) "
    "ON CONFLICT(subject, code, detail) DO UPDATE SET lane = excluded.lane, due_ms = excluded.due_ms, failures = 0, "
    "signed = excluded.signed, until_ms = excluded.until_ms WHERE signed != excluded.signed OR until_ms != excluded.until_ms"
)
_LAYOUT: Final = Layout(
    "the announce queue",
    "What the store holds is announced again",
    Durability.LOSABLE,
    QUEUE_VERSION,
    _SCHEMA,
    cache_kib=CACHE_KIB,
    is_derived=True,
    page_bytes=SMALL_PAGE_BYTES,
)


@dataclass(frozen=True, slots=True)
class Queued:
    """A queued announcement. Its `id` is never reused."""

    id: int
    announcement: Announcement
    turn: Turn


class _OldEntry(Message, frozen=True):
    announcement: Announcement
    due_ms: int
    failures: int


class _OldState(Message, frozen=True):
    version: int
    entries: list[_OldEntry]


class AnnounceQueue:
    """Thread-safe, for one process. Every method may block on the disk."""

    def __init__(self, path: Path) -> None:
        """Open the queue, creating its file if needed.

        Raises:
            ConfigError: it is from a newer release.
            StorageError
        """
        self._db = Database(path, _LAYOUT, on_open=self._count_rows)

    def _count_rows(self, db: sqlite3.Connection) -> None:
        self._count = int(db.execute("SELECT count(*) FROM queue").fetchone()[0])

    @property
    def rebuilds(self) -> int:
        """How often the file was found damaged since it was opened: announcements may be missing after each."""
        return self._db.rebuilds

    def close(self) -> None:
        self._db.close()

    def __len__(self) -> int:
        return self._count

    def add(self, wanted: Sequence[tuple[Announcement, Turn]]) -> int:
        """Queue announcements, and return how many are new. A known one keeps its due time, unless its record changed.

        Beyond ANNOUNCEMENTS_MAX a random part of the earlier ones is dropped, so holders of the same content keep different
        ones.
        """

        def add() -> int:
            known = self._last_id()
            changed = self._db.executemany(_ADD, [_row(announcement, turn) for announcement, turn in wanted]).rowcount
            query = "SELECT count(*) FROM queue WHERE id > ?"
            count = self._count + int(self._db.execute(query, (known,)).fetchone()[0])
            if count > ANNOUNCEMENTS_MAX:
                drop = "DELETE FROM queue WHERE id NOT IN (SELECT id FROM queue ORDER BY id <= ?, random() LIMIT ?)"
                count -= self._db.execute(drop, (known, ANNOUNCEMENTS_MAX * KEPT_PERCENT // 100)).rowcount
            self._count = count
            return changed

        return self._db.write("adding announcements", add)

    def _last_id(self) -> int:
        return int(self._db.execute("SELECT ifnull(max(id), 0) FROM queue").fetchone()[0])

    def remove(self, unwanted: Iterable[Announcement]) -> int:
        """Stop announcing these, and return how many were queued. Their DHT entries expire on their own."""
        query = "DELETE FROM queue WHERE code = ? AND subject = ? AND detail = ?"
        rows = [each.identity for each in unwanted]

        def remove() -> int:
            removed = self._db.executemany(query, rows).rowcount
            self._count -= removed
            return removed

        return self._db.write("withdrawing announcements", remove)

    def subjects(self, code: int, detail: str, limit: int) -> list[bytes]:
        """List up to `limit` subjects of the announcements with this kind and detail, oldest first."""
        query = "SELECT subject FROM queue WHERE code = ? AND detail = ? ORDER BY id LIMIT ?"
        return [bytes(subject) for (subject,) in self._rows(query, code, detail, limit)]

    def _rows(self, query: str, *values: object) -> list[Any]:
        return self._db.run("reading announcements", lambda: self._db.execute(query, values).fetchall())

    def due(self, now_ms: int, limit: int) -> list[Queued]:
        """List up to `limit` due announcements, by lane. They stay queued until they are rescheduled."""
        query = (
            "SELECT id, code, subject, detail, lane, due_ms, failures, signed, until_ms FROM queue "
            "WHERE lane = ? AND due_ms <= ? ORDER BY due_ms LIMIT ?"
        )
        found: list[Queued] = []
        for lane in Lane:
            rows = self._rows(query, int(lane), now_ms, limit - len(found))
            found += [
                Queued(number, Announcement(code, subject, detail, signed, until_ms), Turn(lane, due_ms, failures))
                for number, code, subject, detail, _, due_ms, failures, signed, until_ms in rows
            ]
        return found

    def reschedule(self, turns: Sequence[tuple[Queued, Turn]]) -> None:
        """Set the next due times of announcements from `due`, except those withdrawn or changed meanwhile."""
        change = "UPDATE queue SET lane = ?, due_ms = ?, failures = ? WHERE id = ? AND lane = ? AND due_ms = ?"
        rows = [
            (int(turn.lane), turn.due_ms, turn.failures, said.id, int(said.turn.lane), said.turn.due_ms) for said, turn in turns
        ]
        self._db.write("rescheduling announcements", lambda: self._db.executemany(change, rows))

    def next_due_ms(self) -> int | None:
        """Return the earliest due time, or None if the queue is empty."""
        query = "SELECT min(due_ms) FROM queue WHERE lane = ?"
        times = [self._rows(query, int(lane))[0][0] for lane in Lane]
        return min((int(time) for time in times if time is not None), default=None)

    def renew_step(self, after: int, now_ms: int) -> int | None:
        """Make a batch of our own announcements due now, starting after id `after`. Returns the last id, or None at the end."""

        def renew() -> int | None:
            query = "SELECT max(id) FROM (SELECT id FROM queue WHERE id > ? ORDER BY id LIMIT ?)"
            last = self._db.execute(query, (after, RENEW_ROWS)).fetchone()[0]
            if last is None:
                return None
            change = "UPDATE queue SET due_ms = ? WHERE id > ? AND id <= ? AND length(signed) = 0 AND due_ms > ?"
            self._db.execute(change, (now_ms, after, last, now_ms))
            return int(last)

        return self._db.write("renewing announcements", renew)

    def bring_forward(self, latest_ms: int) -> None:
        """Cap all due times, so that a clock that was far ahead cannot stop the node from announcing."""
        change = "UPDATE queue SET due_ms = ? WHERE lane = ? AND due_ms > ?"
        rows = [(latest_ms, int(lane), latest_ms) for lane in Lane]
        self._db.write("checking announcements", lambda: self._db.executemany(change, rows))

    def take_over(self, state_file: Path, now_ms: int) -> int:
        """Import an older release's queue with its due times, remove its file, and return the number of entries.

        After a crash the import is repeated, which is harmless.

        Raises:
            FormatError: the file is invalid; it is left untouched.
        """
        with disk_errors(f"reading {state_file}"):
            if not state_file.exists():
                return 0
            old = decode(state_file.read_bytes(), _OldState, max_bytes=OLD_STATE_BYTES_MAX)
        if old.version != OLD_STATE_VERSION:
            raise FormatError(f"unsupported announcement queue version {old.version}")
        taken, entries = 0, _old_entries(old.entries, now_ms + REPEAT_MS)
        while batch := list(islice(entries, TAKE_OVER_ROWS)):
            taken += self.add(batch)
        with self._db.using(f"removing {state_file}"):
            self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # durable before the old file is removed
            state_file.unlink()
        return taken


def _row(announcement: Announcement, turn: Turn) -> tuple[object, ...]:
    code, subject, detail = announcement.identity
    signed, until_ms = announcement.signed, announcement.until_ms
    return code, subject, detail, int(turn.lane), turn.due_ms, turn.failures, signed, until_ms


def _old_entries(entries: Iterable[_OldEntry], latest_ms: int) -> Iterator[tuple[Announcement, Turn]]:
    for entry in entries:
        if len(entry.announcement.signed) > SIGNED_RECORD_BYTES_MAX:
            raise FormatError("an announcement has an oversized record")
        yield entry.announcement, Turn(Lane.REPEATED, min(entry.due_ms, latest_ms), max(entry.failures, 0))
