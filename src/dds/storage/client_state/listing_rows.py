"""Translates between an object's rows in a home's tables and its listing or entry (wire/catalog.py).

Part of the catalog (catalog.py). sync_state.py decides what is written.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from dds.primitives.cid import CID
from dds.primitives.ids import ID_BYTES
from dds.protocol.catalog import with_notes, with_references
from dds.protocol.listings import (
    Records,
    entry_of,
    listing_of,
    references_in,
    restated,
    until_of,
)
from dds.storage.client_state.histories import Histories
from dds.storage.client_state.reference_records import ReferenceRecords, new_id
from dds.storage.client_state.removed import RemovedRecords
from dds.storage.client_state.term_records import unpack_needs
from dds.storage.disk.database import Database
from dds.wire.catalog import (
    Entry,
    Listing,
)

HOLDERS_SHARED_MAX: Final = 3
_ENTRIES: Final = f"""
SELECT c.cid, c.name, c.size, c.class, c.kind, c.put_ms, substr(c.holders, 1, {HOLDERS_SHARED_MAX * ID_BYTES}), n.segments,
    e.ends_ms, k.term, p.salt, p.kind, p.size, a.cid IS NOT NULL, m.class, m.moved_ms,
    t.k, t.m, t.archive_after_days, t.before_class, t.before_k, t.before_m
FROM contents c LEFT JOIN moves m ON m.cid = c.cid
LEFT JOIN needs n ON n.cid = c.cid AND n.put_ms = c.put_ms AND n.moved_ms = coalesce(m.moved_ms, 0)
LEFT JOIN ends e ON e.cid = n.cid LEFT JOIN keeps k ON k.cid = c.cid LEFT JOIN privates p ON p.cid = c.cid
LEFT JOIN partials a ON a.cid = c.cid AND a.put_ms = c.put_ms LEFT JOIN tiers t ON t.cid = c.cid
"""  # noqa: S608 - a constant
_ROWS: Final = ("contents", "tiers", "moves", "needs", "privates", "partials")  # the tables that an entry replaces
_FINDINGS: Final = ("ends", "aheads", "begun", "unregistered", "keeps", "manifests", "unfindable")


class ListingRows:
    """Call the methods inside an operation."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._removed = RemovedRecords(db)
        self._histories = Histories(db)
        self._wanted = ReferenceRecords(db)

    def restate(self, cid: CID, entry: Entry) -> None:
        """List an entry. The references that this home does not have are new ones."""
        before, listed = self._look_up(cid)
        records = restated(listed, entry, new_id)
        self._wanted.note_removed({each.id for each in listed} - {each.id for each in records})
        self._replace(cid, before, entry, records)

    def write(self, cid: CID, listing: Listing | None) -> None:
        """What this home has read from the ledger stays, unless the object has got a later promise or was stored again."""
        before = self.entry(cid)
        if listing is None:
            return self._replace(cid, before, None, ())
        entry = entry_of(listing)
        if before is not None and before.ends_ms and (before.put_ms, before.move) == (entry.put_ms, entry.move):
            is_renewed = entry.promised_ms > before.promised_ms
            entry = replace(entry, ends_ms=max(before.ends_ms, entry.promised_ms) if is_renewed else before.ends_ms)
        return self._replace(cid, before, entry, listing.references)

    def _replace(self, cid: CID, before: Entry | None, entry: Entry | None, records: Records) -> None:
        run = self._db.execute
        if before is not None and (entry is None or (entry.put_ms, entry.needs) != (before.put_ms, before.needs)):
            run("DELETE FROM manifests WHERE cid = ?", (cid,))  # another home has signed a later one
            run("DELETE FROM switching WHERE cid = ?", (cid,))
            dropped = unpack_needs(before.needs or b"").keys() - unpack_needs((entry and entry.needs) or b"").keys()
            self._db.executemany("REPLACE INTO forgotten VALUES (?)", [(each,) for each in dropped])
        for table in () if before is None else _ROWS if entry is not None else (*_ROWS, *_FINDINGS):
            run(f"DELETE FROM {table} WHERE cid = ?", (cid,))  # noqa: S608 - our own names
        if entry is None:
            return
        row = cid, entry.name, entry.size_bytes, entry.class_name, entry.kind, entry.put_ms, entry.holders
        run("REPLACE INTO contents VALUES (?, ?, ?, ?, ?, ?, ?)", row)
        run("REPLACE INTO tiers VALUES (?, ?, ?, ?, ?, ?, ?)", (cid, *entry.tier))
        self._wanted.write(cid, records)
        self._histories.replace(cid, entry.versions)
        if entry.former:
            self._removed.learn_former(cid, entry.former)
        if entry.move is None:
            run("DELETE FROM moves WHERE cid = ?", (cid,))  # it outlives a removal
        else:
            run("REPLACE INTO moves VALUES (?, ?, ?)", (cid, *entry.move))
        if entry.needs is not None:
            run("REPLACE INTO needs VALUES (?, ?, ?, ?)", (cid, entry.put_ms, entry.move[1] if entry.move else 0, entry.needs))
        if entry.ends_ms is None:
            run("DELETE FROM ends WHERE cid = ?", (cid,))
        else:
            run("REPLACE INTO ends VALUES (?, ?, ?)", (cid, entry.put_ms, entry.ends_ms))
        if entry.private is not None:
            run("REPLACE INTO privates VALUES (?, ?, ?, ?)", (cid, *entry.private))
        if entry.is_partial:
            run("REPLACE INTO partials VALUES (?, ?)", (cid, entry.put_ms))
        if entry.keep_term is not None:
            statement = "INSERT INTO keeps VALUES (?, ?, 0, '', '') ON CONFLICT(cid) DO UPDATE SET term = excluded.term"
            run(statement, (cid, entry.keep_term))
        elif before is not None:
            run("DELETE FROM keeps WHERE cid = ?", (cid,))

    def entry(self, cid: CID) -> Entry | None:
        """With the end at the last ledger query."""
        return self._look_up(cid)[0]

    def listing(self, cid: CID) -> Listing | None:
        entry, records = self._look_up(cid)
        return listing_of(entry, records) if entry else None

    def _look_up(self, cid: CID) -> tuple[Entry | None, Records]:
        if not (records := self._wanted.of(cid)) or (entry := self.layouts("c.cid = ?", cid).get(cid)) is None:
            return None, ()
        entry = with_references(replace(entry, promised_ms=until_of(records)), references_in(records))
        return with_notes(entry, self._histories.in_entry(cid)), records

    def layouts(self, condition: str, *values: object) -> dict[CID, Entry]:
        """Entries with only a name for their references, and without notes."""
        return {CID(row[0]): _entry_of(row) for row in self._db.execute(_ENTRIES + "WHERE " + condition, values)}


def _entry_of(row: Any) -> Entry:
    """Build an entry from a row of `_ENTRIES`."""
    return Entry(
        name=row[1],
        size_bytes=row[2],
        class_name=row[3],
        kind=row[4],
        put_ms=row[5],
        holders=row[6] or b"",
        needs=row[7],
        ends_ms=row[8],
        keep_term=row[9],
        private=None if row[10] is None else row[10:13],
        is_partial=bool(row[13]),
        move=None if row[14] is None else row[14:16],
        tier=row[16:22],
        references=(),
        promises=(),
    )
