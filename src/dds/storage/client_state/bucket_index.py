"""The local copy of a bucket index, and of the pieces that are only in the log so far.

It is an unnamed temporary file: the network has everything. Every change gets the next *stamp*, so a checkpoint finds what has
changed since an earlier one. Unread frames have their stamps reserved, so they can be loaded in any order.
Source: docs/spec/buckets.md.
"""

from __future__ import annotations

import os
import sqlite3
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import chain
from pathlib import Path
from typing import Any, Final

from dds.primitives.errors import StorageError
from dds.protocol.buckets.frames import Frame, NotLoaded, Unread
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.sqlite_file import connect_scratch
from dds.wire.buckets import Directory

CACHE_KIB: Final = 32 * 1024
ROWS_AT_ONCE: Final = 64  # per statement: a third faster than one statement per row
_SCHEMA: Final = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA synchronous = OFF;
CREATE TABLE rows (stamp INTEGER PRIMARY KEY, key BLOB NOT NULL UNIQUE, value BLOB NOT NULL);
CREATE TABLE removals (stamp INTEGER PRIMARY KEY, key BLOB NOT NULL);
CREATE INDEX removed_keys ON removals (key);
CREATE TABLE staged (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID;
CREATE TABLE bodies (stamp INTEGER PRIMARY KEY, piece BLOB NOT NULL UNIQUE, body BLOB NOT NULL);
"""
_CHANGES: Final = """
SELECT * FROM rows WHERE stamp > ? AND stamp <= ?
UNION ALL SELECT stamp, key, NULL FROM removals WHERE stamp > ? AND stamp <= ?
ORDER BY stamp LIMIT ?
"""
_CHANGED_SINCE: Final = """
SELECT key, stamp FROM rows WHERE key BETWEEN ? AND ? AND +stamp > ?
UNION ALL SELECT key, stamp FROM removals WHERE key BETWEEN ? AND ? AND +stamp > ?
"""  # the plus makes SQLite search by key
_COUNT_CHANGES: Final = "SELECT (SELECT count(*) FROM rows WHERE stamp > ?) + (SELECT count(*) FROM removals WHERE stamp > ?)"


class BucketIndex:
    """Not thread-safe. Methods raise StorageError; if `apply` does, discard the copy. Lookups also raise NotLoaded."""

    def __init__(self, directory: Path) -> None:
        self.stamp, self._directory = 0, directory
        self.unread = Unread()
        self._failure: StorageError | None = None
        with self._errors():
            descriptor, path = tempfile.mkstemp(dir=directory)
            os.close(descriptor)
            try:
                self._db = connect_scratch(Path(path), cache_kib=CACHE_KIB)
                self._db.executescript(_SCHEMA)
            finally:
                Path(path).unlink()

    def close(self) -> None:
        self.unread = Unread()  # frames that are under way are dropped
        self._db.close()

    def clear(self) -> None:
        self.unread = Unread()
        for table in "rows", "removals", "bodies":
            self._query(f"DELETE FROM {table}")  # noqa: S608 - our own names

    def get(self, key: bytes) -> bytes | None:
        if self.unread:
            self.require([key])
        rows = self._query("SELECT value FROM rows WHERE key = ?", key)
        return rows[0][0] if rows else None

    def scan(self, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        rows = self._query("SELECT key, value FROM rows WHERE key >= ? AND key < ? ORDER BY key LIMIT ?", start, stop, limit)
        reached = rows[-1][0] + b"\0" if rows and len(rows) == limit else stop
        if frames := self.unread.within(start, reached, 1):
            raise NotLoaded(frames, (start, stop))
        return rows

    def require(self, keys: Iterable[bytes]) -> None:
        """Raise one NotLoaded for all of these keys that an unread frame may change."""
        needed = []
        for key in keys if self.unread else ():
            if frames := self.unread.covering(key):
                latest = max((stamp for _, stamp in self._changed_since(key, key, 0)), default=0)
                needed += [frame for frame in frames if frame.stamp >= latest]
        if needed:
            raise NotLoaded(needed)

    def reserve(self, layer: bytes, directory: Directory) -> None:
        """Apply a layer without reading it. `fill` supplies its frames."""
        self.stamp = self.unread.add(layer, directory, self.stamp)

    def fill(self, frame: Frame, changes: Mapping[bytes, bytes | None]) -> None:
        """Add a frame's rows, except those that a later layer or commit has changed or removed."""
        if frame not in self.unread:
            return
        later = {key for key, _ in self._changed_since(frame.start, max(changes), frame.stamp)}
        rows = [(stamp, *row) for stamp, row in enumerate(changes.items(), frame.stamp + 1) if row[0] not in later]
        with self._writing():
            self._remove([row for row in rows if row[2] is None])
            self._replace("rows", [row for row in rows if row[2] is not None])
        self.unread.remove(frame)

    def _changed_since(self, first: bytes, last: bytes, stamp: int) -> list[tuple[bytes, int]]:
        return self._query(_CHANGED_SINCE, first, last, stamp, first, last, stamp)

    def apply(self, changes: Mapping[bytes, bytes | None], bodies: Mapping[bytes, bytes]) -> None:
        with self.applying():
            if removed := self._stamped({key: b"" for key, value in changes.items() if value is None}):
                self._remove(removed)
                changes = {key: value for key, value in changes.items() if value is not None}
            self._replace("rows", self._stamped(changes))
            self._replace("bodies", self._stamped(bodies))

    @contextmanager
    def applying(self) -> Iterator[None]:
        """Batch many calls of `apply`, so that each does not write a page. After any error, discard the copy."""
        with self._errors():
            if is_outermost := not self._db.in_transaction:
                self._db.execute("BEGIN")
            yield
            if is_outermost:
                self._db.execute("COMMIT")

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """As `applying`, but a failure also fails all later reads: the file has no journal, so any row may be wrong."""
        try:
            with self.applying():
                yield
        except StorageError as error:
            self._failure = error
            raise

    def _stamped(self, rows: Mapping[bytes, bytes | None]) -> list[tuple[int, bytes, bytes | None]]:
        first, self.stamp = self.stamp + 1, self.stamp + len(rows)
        return list(zip(range(first, self.stamp + 1), rows, rows.values(), strict=True))

    def _remove(self, rows: Sequence[tuple[int, bytes, bytes | None]]) -> None:
        self._db.executemany("DELETE FROM rows WHERE key = ?", [(key,) for _, key, _ in rows])
        self._db.executemany("INSERT INTO removals VALUES (?, ?)", [row[:2] for row in rows])

    def _replace(self, table: str, rows: Sequence[tuple[int, bytes, bytes | None]]) -> None:
        one, whole = f"REPLACE INTO {table} VALUES (?, ?, ?)", len(rows) - len(rows) % ROWS_AT_ONCE  # noqa: S608 - our own names
        for at in range(0, whole, ROWS_AT_ONCE):
            self._db.execute(one + ", (?, ?, ?)" * (ROWS_AT_ONCE - 1), [*chain.from_iterable(rows[at : at + ROWS_AT_ONCE])])
        self._db.executemany(one, rows[whole:])

    def count_changes(self, after: int) -> int:
        return int(self._query(_COUNT_CHANGES, after, after)[0][0])

    def changes(self, after: int, until: int, limit: int) -> list[tuple[int, bytes, bytes | None]]:
        """Stamp, key and value of the first rows whose latest change has a stamp in (after, until]. Removals are listed
        even if the key was set again."""
        return self._query(_CHANGES, after, until, after, until, limit)

    def stage(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Collect the rows of a new layer, to sort them on disk."""
        with self._writing():
            self._db.executemany("REPLACE INTO staged VALUES (?, ?)", changes.items())

    def staged(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes | None]]:
        query = "SELECT key, value FROM staged WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
        while rows := self._query(query, start, stop, ROWS_AT_ONCE):
            yield from rows
            start = rows[-1][0] + b"\0"

    def drop_staged(self) -> None:
        with self._writing():
            self._db.execute("DELETE FROM staged")

    def drop_removals(self, until: int) -> None:
        self._query("DELETE FROM removals WHERE stamp <= ?", until)

    def body(self, piece: bytes) -> bytes:
        """Return an empty body if the log has lost it."""
        rows = self._query("SELECT body FROM bodies WHERE piece = ?", piece)
        return bytes(rows[0][0]) if rows else b""

    def count_bodies(self) -> int:
        return int(self._query("SELECT count(*) FROM bodies")[0][0])

    def logged_pieces(self, until: int) -> list[bytes]:
        return [piece for (piece,) in self._query("SELECT piece FROM bodies WHERE stamp <= ? ORDER BY stamp", until)]

    def drop_bodies(self, until: int) -> None:
        self._query("DELETE FROM bodies WHERE stamp <= ?", until)

    def _query(self, statement: str, *values: object) -> list[Any]:
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        try:
            return self._db.execute(statement, values).fetchall()
        except sqlite3.Error:
            with self._errors():  # entering it for every lookup would cost as much as the lookup
                raise

    def _errors(self) -> AbstractContextManager[None]:
        return disk_errors("using the bucket index", database=f"the copy of the bucket index in {self._directory}")
