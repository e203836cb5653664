"""Secrets that an identity cannot derive, such as the keys of inherited private content.

They are synchronized with the catalog, and never removed. Source: docs/spec/keys.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.storage.disk.database import Database

TABLE: Final = "CREATE TABLE IF NOT EXISTS secrets(name BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID"


class SecretRecords:
    def __init__(self, db: Database) -> None:
        self._db = db

    def get(self, name: bytes) -> bytes:
        """Empty if there is none."""
        query = "SELECT value FROM secrets WHERE name = ?"
        row = self._db.run("looking up a key", lambda: self._db.execute(query, (name,)).fetchone())
        return b"" if row is None else bytes(row[0])

    def put(self, values: Mapping[bytes, bytes]) -> None:
        self._db.write("recording keys", lambda: self._db.executemany("REPLACE INTO secrets VALUES (?, ?)", [*values.items()]))
