"""Why a home keeps each object, and until when.

    wanted       per listed object: its references (protocol/listings.py), and whether its name says all but their dates
    removed_ids  the id of every reference that was ever removed

Part of the catalog (catalog.py). Source: docs/spec/catalog.md, "References", "Promises".
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Final

from dds.primitives.cid import CID
from dds.protocol import listings
from dds.protocol.listings import Records
from dds.protocol.references import Role, encode_references
from dds.storage.client_state.needs_index import IS_CURRENT
from dds.storage.client_state.term_records import OWN_PREFIX, TermRecords
from dds.storage.disk.database import Database
from dds.wire.catalog import decode_records, encode

SCHEMA: Final = (
    "CREATE TABLE IF NOT EXISTS wanted(cid BLOB PRIMARY KEY, is_plain INT, until_ms INT, records BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS removed_ids(id BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE INDEX IF NOT EXISTS wanted_otherwise ON wanted(cid) WHERE NOT is_plain",
    "CREATE TRIGGER IF NOT EXISTS object_unlisted AFTER DELETE ON contents BEGIN DELETE FROM wanted WHERE cid = old.cid; END",
)
_STRONGEST: Final = f"""
SELECT contents.cid, max(until_ms) FROM contents CROSS JOIN wanted USING(cid) LEFT JOIN needs ON {IS_CURRENT}
WHERE name NOT GLOB ? GROUP BY coalesce(segments, contents.cid)
"""  # noqa: S608 - it includes only our own IS_CURRENT; the pattern is bound


def new_id() -> bytes:
    return os.urandom(listings.ID_BYTES)


class ReferenceRecords:
    def __init__(self, db: Database) -> None:
        self._db = db

    def of(self, cid: CID) -> Records:
        query = "SELECT records FROM wanted WHERE cid = ?"
        row = self._db.run("looking up references", lambda: self._db.execute(query, (cid,)).fetchone())
        return () if row is None else decode_records(row[0])

    def change(self, cid: CID, change: Callable[[Records], Records]) -> None:
        """The references that the result lacks are removed, in every home and for good."""

        def write() -> None:
            before = self.of(cid)
            if (after := change(before)) != before:
                kept = {each.id for each in after}
                self.note_removed(each.id for each in before if each.id not in kept and each.role != Role.CATALOG)
                self.write(cid, after)

        self._db.batch("recording references", write)

    def stated(self, only: Collection[CID] | None = None) -> dict[CID, int]:
        """Return each object's promise, if it has one."""
        rows = self._db.run("looking up promises", lambda: self._db.rows_of("SELECT cid, until_ms FROM wanted", "cid", only))
        return {cid: until_ms for cid, until_ms in rows if until_ms}

    def promised(self, only: Collection[CID] | None = None) -> dict[CID, int]:
        """Return until when each object must stay: its promise, or its end at the last ledger query if that is later."""
        found = {cid: end.ends_ms for cid, end in TermRecords(self._db, self._db.run).ends(only).items()}
        return found | {cid: max(until_ms, found.get(cid, 0)) for cid, until_ms in self.stated(only).items()}

    def strongest(self) -> list[CID]:
        """List, of the objects with the same needs, the one with the latest promise; and those whose needs are unknown. If
        these are paid for, all are. The catalog's own objects are left out.
        """
        rows = self._db.run("looking up promises", lambda: self._db.execute(_STRONGEST, (OWN_PREFIX + "*",)).fetchall())
        return [cid for cid, _ in rows]

    def promise(self, dates_ms: Mapping[CID, int]) -> None:
        """Record the dates that the user has been told. No promise gets shorter."""

        def write() -> None:
            for cid, until_ms in dates_ms.items():
                self.change(cid, partial(listings.promised, until_ms=until_ms))

        if dates_ms:
            self._db.batch("recording promises", write)

    def shorten(self, cid: CID, until_ms: int) -> None:
        self.change(cid, partial(listings.shortened, until_ms=until_ms))

    # Inside an operation

    def write(self, cid: CID, records: Records) -> None:
        """Also names the object after them. Does nothing unless it has a row in `contents`."""
        row = self._db.execute("SELECT name, size, put_ms FROM contents WHERE cid = ?", (cid,)).fetchone()
        if row is None or not records:
            self._db.execute("DELETE FROM wanted WHERE cid = ?", (cid,))
            return
        name, several, _ = encode_references(listings.references_in(records), row[1], row[2], row[0])
        values = cid, not several, listings.until_of(records), encode(records)
        self._db.execute("REPLACE INTO wanted VALUES (?, ?, ?, ?)", values)
        if name != row[0]:
            self._db.execute("UPDATE contents SET name = ? WHERE cid = ?", (name, cid))

    def note_removed(self, ids: Iterable[bytes]) -> None:
        self._db.executemany("INSERT OR IGNORE INTO removed_ids VALUES (?)", [(each,) for each in ids])

    def removed(self, ids: Iterable[bytes]) -> set[bytes]:
        return {each for each in ids if self._db.execute("SELECT 1 FROM removed_ids WHERE id = ?", (each,)).fetchone()}
