"""Publishers' hints in an index node's database. They have their own tables and their own bound, so they displace no list.

Anybody may send hints, and keys cost nothing. So above the bound the address that has sent the most loses its oldest hints, and
a key keeps its first senders: the publisher knows a ContentID before anybody else. Source: docs/spec/discovery.md, "Hints".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from dds.primitives.ids import NodeID
from dds.storage.disk.database import Database
from dds.wire.providers import HINTS_PER_KEY_MAX, KEY_BYTES, ProviderKey, split

SOURCES: Final = 1024  # groups of sender addresses that are charged separately
HINT_ROW_BYTES: Final = 64  # charged for a hint beside its holders, and for each of its keys
DELETED_AT_ONCE: Final = 16  # hints

HINTS_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS hints(id INTEGER PRIMARY KEY, source INT NOT NULL, expires_ms INT NOT NULL, holders BLOB NOT NULL,
  keys BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS hints_source ON hints(source, expires_ms);
CREATE TABLE IF NOT EXISTS hint_keys(key BLOB, sender BLOB, first INT NOT NULL, hint INT NOT NULL, PRIMARY KEY(key, sender))
  WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS hint_sources(source INTEGER PRIMARY KEY, size INT NOT NULL);
"""


class ReceivedHint(NamedTuple):
    sender: NodeID
    source: int  # below SOURCES
    expires_ms: int
    holders: bytes  # NodeIDs, concatenated
    keys: Collection[bytes]


class ProviderHints:
    """Thread-safe. Every method may block on the disk and raise StorageError."""

    def __init__(self, db: Database, bytes_max: int) -> None:
        self._db, self._bytes_max = db, bytes_max

    def put(self, hints: Sequence[ReceivedHint]) -> None:
        """Store hints, oldest first. For each of its keys, a hint replaces its sender's earlier one."""

        def write() -> None:
            for hint in hints:
                self._insert(hint)
            while self._db.execute("SELECT total(size) FROM hint_sources").fetchone()[0] > self._bytes_max:
                self._delete("source = (SELECT source FROM hint_sources ORDER BY size DESC LIMIT 1) ORDER BY expires_ms")

        self._db.write("storing hints", write)

    def _insert(self, hint: ReceivedHint) -> None:
        keys = b"".join(hint.keys)
        row = hint.source, hint.expires_ms, hint.holders, keys
        number = self._db.execute("INSERT INTO hints VALUES(NULL, ?, ?, ?, ?)", row).lastrowid
        self._db.executemany(
            "DELETE FROM hint_keys WHERE key = ? AND sender = "
            "(SELECT sender FROM hint_keys WHERE key = ? AND sender != ? ORDER BY first LIMIT 1 OFFSET ?)",
            [(key, key, hint.sender, HINTS_PER_KEY_MAX - 1) for key in hint.keys],
        )
        self._db.executemany(
            "INSERT INTO hint_keys VALUES(?, ?, ?, ?) ON CONFLICT(key, sender) DO UPDATE SET hint = excluded.hint",
            [(key, hint.sender, number, number) for key in hint.keys],
        )
        self._charge(hint.source, _size_bytes(hint.holders, keys))

    def _charge(self, source: int, size_bytes: int) -> None:
        statement = "INSERT INTO hint_sources VALUES(?, ?) ON CONFLICT(source) DO UPDATE SET size = size + excluded.size"
        self._db.execute(statement, (source, size_bytes))

    def _delete(self, which: str, *values: int) -> int:
        """Delete some hints, and return how many. `which` is a literal SQL condition; data goes in `values`."""
        query = f"SELECT id, source, holders, keys FROM hints WHERE {which} LIMIT {DELETED_AT_ONCE}"  # noqa: S608
        rows = self._db.execute(query, values).fetchall()
        for number, source, holders, keys in rows:
            self._db.execute("DELETE FROM hints WHERE id = ?", (number,))
            pairs = [(key, number) for key in split(keys, KEY_BYTES)]
            self._db.executemany("DELETE FROM hint_keys WHERE key = ? AND hint = ?", pairs)
            self._charge(source, -_size_bytes(holders, keys))
        return len(rows)

    def expire(self, now_ms: int) -> None:
        which = "source IN (SELECT source FROM hint_sources) AND expires_ms <= ?"
        while self._db.write("expiring hints", lambda: self._delete(which, now_ms)):
            pass

    def find(self, key: ProviderKey, now_ms: int) -> dict[NodeID, bytes]:
        """The holders that each sender has named for the key, the earliest sender first."""
        query = "SELECT sender, holders FROM hint_keys JOIN hints ON id = hint WHERE key = ? AND expires_ms > ? ORDER BY first"
        return self._db.run("looking up hints", lambda: dict(self._db.execute(query, (key, now_ms))))


def _size_bytes(holders: bytes, keys: bytes) -> int:
    return len(holders) + HINT_ROW_BYTES * (1 + len(keys) // KEY_BYTES)
