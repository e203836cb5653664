"""The local copy of a bucket index, and of the pieces that are only in the log so far.

It is an unnamed temporary file: the network has everything, and each start reads it again. Every change gets the next *stamp*,
so a checkpoint finds what has changed since an earlier one. Source: docs/spec/buckets.md.
"""

from __future__ import annotations

import os
import sqlite3
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import chain
from pathlib import Path
from typing import Any, Final

from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.sqlite_file import connect_scratch

CACHE_KIB: Final = 32 * 1024
ROWS_AT_ONCE: Final = 64  # per statement: a third faster than one statement per row
_SCHEMA: Final = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA synchronous = OFF;
CREATE TABLE rows (stamp INTEGER PRIMARY KEY, key BLOB NOT NULL UNIQUE, value BLOB NOT NULL);
CREATE TABLE removals (stamp INTEGER PRIMARY KEY, key BLOB NOT NULL);
CREATE TABLE bodies (stamp INTEGER PRIMARY KEY, piece BLOB NOT NULL UNIQUE, body BLOB NOT NULL);
"""
_CHANGES: Final = """
SELECT * FROM rows WHERE stamp > ? AND stamp <= ?
UNION ALL SELECT stamp, key, NULL FROM removals WHERE stamp > ? AND stamp <= ?
ORDER BY stamp LIMIT ?
"""
_COUNT_CHANGES: Final = "SELECT (SELECT count(*) FROM rows WHERE stamp > ?) + (SELECT count(*) FROM removals WHERE stamp > ?)"


class BucketIndex:
    """Not thread-safe. Methods raise StorageError; if `apply` does, discard the copy."""

    def __init__(self, directory: Path) -> None:
        self.stamp, self._directory = 0, directory
        with self._errors():
            descriptor, path = tempfile.mkstemp(dir=directory)
            os.close(descriptor)
            try:
                self._db = connect_scratch(Path(path), cache_kib=CACHE_KIB)
                self._db.executescript(_SCHEMA)
            finally:
                Path(path).unlink()

    def close(self) -> None:
        self._db.close()

    def clear(self) -> None:
        for table in "rows", "removals", "bodies":
            self._query(f"DELETE FROM {table}")  # noqa: S608 - our own names

    def get(self, key: bytes) -> bytes | None:
        rows = self._query("SELECT value FROM rows WHERE key = ?", key)
        return rows[0][0] if rows else None

    def scan(self, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return self._query("SELECT key, value FROM rows WHERE key >= ? AND key < ? ORDER BY key LIMIT ?", start, stop, limit)

    def apply(self, changes: Mapping[bytes, bytes | None], bodies: Mapping[bytes, bytes]) -> None:
        with self.applying():
            if removed := self._stamped({key: b"" for key, value in changes.items() if value is None}):
                self._db.executemany("DELETE FROM rows WHERE key = ?", [(key,) for _, key, _ in removed])
                self._db.executemany("INSERT INTO removals VALUES (?, ?)", [row[:2] for row in removed])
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

    def _stamped(self, rows: Mapping[bytes, bytes | None]) -> list[tuple[int, bytes, bytes | None]]:
        first, self.stamp = self.stamp + 1, self.stamp + len(rows)
        return list(zip(range(first, self.stamp + 1), rows, rows.values(), strict=True))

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
        try:
            return self._db.execute(statement, values).fetchall()
        except sqlite3.Error:
            with self._errors():  # entering it for every lookup would cost as much as the lookup
                raise

    def _errors(self) -> AbstractContextManager[None]:
        return disk_errors("using the bucket index", database=f"the copy of the bucket index in {self._directory}")
