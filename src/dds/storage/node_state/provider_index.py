"""An index node's part of the provider index: the lists that holders have sent it (SQLite, WAL).

A row is one holder's list of one bucket, and rows are ordered by bucket: a lookup reads neighbouring pages, and a refresh
writes one row for a hundred entries. Memory does not grow with the file. A power loss may take the latest lists; other index
nodes have them too, and holders repeat them daily.

The size is bounded. Above the bound, lists of unproven holders go first, and among equals those of the largest holder, so a
peer that floods the index displaces only its own lists. Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.ids import NodeID
from dds.primitives.units import KIB, MIB
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import SMALL_PAGE_BYTES, Durability
from dds.storage.node_state.provider_hints import HINTS_SCHEMA, ProviderHints
from dds.wire.providers import BUCKET_BYTES, LIST_LIFETIME_MS, ProviderKey, ProviderList, bucket_of, indices_in

INDEX_VERSION: Final = 2
CACHE_KIB: Final = 2048
HOLDERS_MAX: Final = 131_072  # every large holder of the network has lists here
FOUND_MAX: Final = 8192  # holders of one key
HOLDER_BYTES_MAX: Final = 128 * MIB  # all buckets of a node with 8 million shares and as many manifests
HOLDER_ROW_BYTES: Final = 2 * KIB  # charged for a holder's row, which has its node record
LIST_ROW_BYTES: Final = 64  # charged for a list beside its entries
HINTS_PART: Final = 2  # hints may take 1/N of the bound for lists, in addition
EVICTED_AT_ONCE: Final = 64  # lists
_HOLDER_BITS: Final = 40  # a list's id is its bucket, followed by its holder's number

_SCHEMA = """
CREATE TABLE IF NOT EXISTS holders(number INTEGER PRIMARY KEY, node BLOB NOT NULL UNIQUE, proven INT NOT NULL, size INT
  NOT NULL,
  record BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS holders_eviction ON holders(proven, size DESC);
CREATE TABLE IF NOT EXISTS lists(id INTEGER PRIMARY KEY, holder INT NOT NULL, expires_ms INT NOT NULL, entries BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS lists_holder ON lists(holder);
CREATE TABLE IF NOT EXISTS totals AS SELECT total(size) AS size, count(*) AS holders FROM holders;
CREATE TRIGGER IF NOT EXISTS holder_added AFTER INSERT ON holders
  BEGIN UPDATE totals SET size = size + new.size, holders = holders + 1; END;
CREATE TRIGGER IF NOT EXISTS holder_resized AFTER UPDATE OF size ON holders
  BEGIN UPDATE totals SET size = size + new.size - old.size; END;
CREATE TRIGGER IF NOT EXISTS holder_deleted AFTER DELETE ON holders
  BEGIN UPDATE totals SET size = size - old.size, holders = holders - 1; END;
"""
_LAYOUT: Final = Layout(
    "the provider index",
    "The other nodes send their lists again within a day",
    Durability.LOSABLE,
    INDEX_VERSION,
    _SCHEMA + HINTS_SCHEMA,
    cache_kib=CACHE_KIB,
    is_derived=True,
    is_salvaged=False,
    page_bytes=SMALL_PAGE_BYTES,
)


class Listed(NamedTuple):
    node: NodeID
    indices: bytes
    is_proven: bool
    record: bytes


class ProviderIndex:
    """Thread-safe, for one process. Every method may block on the disk and raise StorageError."""

    def __init__(self, path: Path, bytes_max: int) -> None:
        """
        Raises:
            ConfigError: it is from a newer release.
        """
        self._bytes_max, self._db = bytes_max, Database(path, _LAYOUT)
        self.hints = ProviderHints(self._db, bytes_max // HINTS_PART)
        # as charged; the file takes up to twice as much
        self.size_bytes = self._db.run("measuring the provider index", self._totals)[0]

    def close(self) -> None:
        self._db.close()

    def put(self, node: NodeID, record: bytes, lists: Sequence[ProviderList], now_ms: int, *, is_proven: bool) -> None:
        """Replace the node's lists of these buckets. `is_proven` is remembered, and means that it has answered us."""

        def write() -> None:
            (number,) = self._db.execute(
                "INSERT INTO holders(node, proven, size, record) VALUES(?, ?, ?, ?) ON CONFLICT(node) "
                "DO UPDATE SET proven = max(proven, excluded.proven), record = excluded.record RETURNING number",
                (node, is_proven, HOLDER_ROW_BYTES, record),
            ).fetchone()
            grown = sum(self._replace(number, each, now_ms + LIST_LIFETIME_MS) for each in lists)
            self._db.execute("UPDATE holders SET size = size + ? WHERE number = ?", (grown, number))
            while (victim := self._next_victim(number)) is not None:
                self._delete("holder = ? LIMIT ?", victim, EVICTED_AT_ONCE)
            self.size_bytes = self._totals()[0]

        self._db.write("storing provider lists", write)

    def _replace(self, holder: int, new: ProviderList, expires_ms: int) -> int:
        """Return the growth of the holder's charge, in bytes."""
        row = new.bucket << _HOLDER_BITS | holder
        old = self._db.execute("SELECT length(entries) FROM lists WHERE id = ?", (row,)).fetchone()
        self._db.execute(
            "INSERT INTO lists VALUES(?, ?, ?, ?) "
            "ON CONFLICT(id) DO UPDATE SET expires_ms = excluded.expires_ms, entries = excluded.entries",
            (row, holder, expires_ms, new.entries),
        )
        return len(new.entries) + (LIST_ROW_BYTES if old is None else -int(old[0]))

    def _totals(self) -> tuple[int, int]:
        size, count = self._db.execute("SELECT size, holders FROM totals").fetchone()
        return int(size), int(count)

    def _next_victim(self, sender: int) -> int | None:
        """Return the holder whose lists must be evicted, or None if all bounds hold."""
        size, count = self._totals()
        if count > HOLDERS_MAX:
            found = self._db.execute("SELECT number FROM holders ORDER BY proven, number DESC LIMIT 1")
        elif size > self._bytes_max:
            found = self._db.execute("SELECT number FROM holders ORDER BY proven, size DESC LIMIT 1")
        else:
            found = self._db.execute("SELECT number FROM holders WHERE number = ? AND size > ?", (sender, HOLDER_BYTES_MAX))
        return next((int(number) for (number,) in found.fetchall()), None)

    def _delete(self, which: str, *values: int) -> None:
        """Delete lists, and the holders that have none left. `which` is a literal SQL condition; data goes in `values`."""
        rows = self._db.execute(f"SELECT id, holder, length(entries) FROM lists WHERE {which}", values).fetchall()  # noqa: S608
        self._db.executemany("DELETE FROM lists WHERE id = ?", [(row,) for row, _, _ in rows])
        freed = [(size + LIST_ROW_BYTES, holder) for _, holder, size in rows]
        self._db.executemany("UPDATE holders SET size = size - ? WHERE number = ?", freed)
        emptied = {(holder, HOLDER_ROW_BYTES) for _, holder, _ in rows}
        self._db.executemany("DELETE FROM holders WHERE number = ? AND size <= ?", emptied)

    def expire(self, buckets: range, now_ms: int) -> None:
        """Delete the expired lists of these buckets."""
        bounds = buckets.start << _HOLDER_BITS, buckets.stop << _HOLDER_BITS

        def expire() -> None:
            self._delete("id >= ? AND id < ? AND expires_ms <= ?", *bounds, now_ms)
            self.size_bytes = self._totals()[0]

        self._db.write("expiring provider lists", expire)

    def find(self, key: ProviderKey, now_ms: int) -> list[Listed]:
        """The holders whose current lists have the key: proven ones first, then those known longest."""
        query = (
            "SELECT node, entries, proven, record FROM lists CROSS JOIN holders ON number = holder "
            "WHERE id >= ? AND id < ? AND expires_ms > ? AND instr(entries, ?) ORDER BY proven DESC, id LIMIT ?"
        )
        bucket = bucket_of(key)

        def find() -> list[Listed]:
            rows = self._db.execute(
                query, (bucket << _HOLDER_BITS, bucket + 1 << _HOLDER_BITS, now_ms, key[BUCKET_BYTES:], FOUND_MAX)
            )
            return [
                Listed(NodeID(node), indices, bool(proven), record)
                for node, entries, proven, record in rows
                if (indices := indices_in(entries, key))
            ]

        return self._db.run("looking up providers", find)
