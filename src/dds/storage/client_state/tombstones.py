"""The tombstones of removed references: all that a restore needs to list an object again.

    tombstones   per object and reference: its key and value in the catalog on the network (wire/catalog.py), and its time

Part of the catalog (catalog.py). Source: docs/spec/undo.md, "Tombstones".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dds.primitives.cid import CID
from dds.primitives.units import CID_BYTES
from dds.storage.client_state.put_jobs import RETIRE
from dds.storage.disk.database import Database
from dds.wire.catalog import TOMBSTONE_KEY, Tombstone, decode_tombstone, encode

TABLE: Final = "CREATE TABLE IF NOT EXISTS tombstones(key BLOB PRIMARY KEY, removed_ms INT, value BLOB)"
INDEX: Final = "CREATE INDEX IF NOT EXISTS tombstones_ms ON tombstones(removed_ms)"


class Tombstones:
    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, tombstones: Iterable[Tombstone]) -> None:
        """Each replaces an earlier one for the same reference."""
        rows = [(each, encode(each)) for each in tombstones]

        def write() -> None:
            for each, value in rows:
                self._put(each.key, each, value)

        self._db.write("recording a removal", write)

    def since(self, time_ms: int = 0) -> list[Tombstone]:
        """List the removals from a time on, the latest first. A reference may have been put again since."""
        return self._select("removed_ms >= ? ORDER BY removed_ms DESC, key", time_ms)

    def stamp(self) -> tuple[int, int | None]:
        """A cheap value that changes with every removal."""
        query = "SELECT (SELECT count(*) FROM tombstones), (SELECT max(removed_ms) FROM tombstones)"
        count, last_ms = self._db.run("counting removed objects", lambda: self._db.execute(query).fetchone())
        return count, last_ms

    def of(self, content: CID) -> list[Tombstone]:
        return self._select("key >= ? AND key < ?", TOMBSTONE_KEY + content, TOMBSTONE_KEY + content + b"\xff")

    def drop(self, tombstones: Iterable[Tombstone]) -> None:
        keys = [(each.key,) for each in tombstones]

        def write() -> None:
            self._db.executemany("DELETE FROM tombstones WHERE key = ?", keys)
            self._db.executemany("UPDATE synced SET is_removed = 1 WHERE key = ?", keys)
            for (key,) in keys:
                self.forget_sources(CID(key[1 : 1 + CID_BYTES]))

        if keys:
            self._db.write("deleting records of removals", write)

    def prune(self, before_ms: int) -> None:
        self.drop(self._select("removed_ms < ?", before_ms))

    # Inside an operation

    def forget_sources(self, content: CID) -> None:
        """An object keeps its places in histories while it can come back."""
        condition = (
            "cid = ?1 AND NOT EXISTS (SELECT 1 FROM contents WHERE cid = ?1) "
            "AND NOT EXISTS (SELECT 1 FROM posts WHERE cid = ?1) "
            "AND NOT EXISTS (SELECT 1 FROM tombstones WHERE key >= ?2 AND key < ?3)"
        )
        values = content, TOMBSTONE_KEY + content, TOMBSTONE_KEY + content + b"\xff"
        self._db.execute(f"DELETE FROM versions WHERE {condition}", values)  # noqa: S608 - our own text

    def value(self, key: bytes) -> bytes | None:
        row = self._db.execute("SELECT value FROM tombstones WHERE key = ?", (key,)).fetchone()
        return None if row is None else bytes(row[0])

    def set_value(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            self._db.execute("DELETE FROM tombstones WHERE key = ?", (key,))
            self.forget_sources(CID(key[1 : 1 + CID_BYTES]))
        else:
            self._put(key, decode_tombstone(value), value)

    def _put(self, key: bytes, tombstone: Tombstone, value: bytes) -> None:
        self._db.execute("REPLACE INTO tombstones VALUES (?, ?, ?)", (key, tombstone.removed_ms, value))
        if (private := tombstone.entry.private) is not None:  # its link outlives the tombstone
            self._db.execute(RETIRE, (private[0], key[1 : 1 + CID_BYTES], tombstone.is_erased))

    def _select(self, where: str, *values: object) -> list[Tombstone]:
        query = f"SELECT value FROM tombstones WHERE {where}"  # noqa: S608 - values are bound
        rows = self._db.run("listing removed objects", lambda: self._db.execute(query, values).fetchall())
        return [decode_tombstone(value) for (value,) in rows]
