"""Converts the rows of an older or rebuilt catalog file, once, when it is opened. Source: docs/spec/catalog.md."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dds.primitives.cid import CID
from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.primitives.text import valid_name
from dds.protocol.catalog import references_of
from dds.protocol.listings import converted, converted_references
from dds.protocol.references import Reference, puts
from dds.protocol.restoring import reference_of
from dds.storage.client_state import keeping_records, needs_index, removed
from dds.storage.client_state.histories import Histories
from dds.storage.client_state.listing_rows import ListingRows
from dds.storage.client_state.object_records import ObjectRecords
from dds.storage.client_state.put_jobs import PutJobs
from dds.storage.client_state.tombstones import Tombstones
from dds.storage.disk.database import Database
from dds.wire.catalog import VERSION_1_KEY, Entry, decode_entry, decode_promises, decode_several
from dds.wire.histories import HISTORY_ID_BYTES, Place, Run, Settings, VersionNote

_DROPPED: Final = (
    "DROP TRIGGER IF EXISTS synced_notes",
    "DROP TRIGGER IF EXISTS versions_written",
    "DROP TRIGGER IF EXISTS versions_dropped",
    "DROP TABLE IF EXISTS touched_notes",  # the next synchronization compares every key
    "DROP TABLE IF EXISTS looks",
    "DROP TABLE IF EXISTS earlier_sources",
    "DROP TABLE IF EXISTS checked_sources",
    "DROP INDEX IF EXISTS contents_name",
    "DROP TRIGGER IF EXISTS promise_kept",
    "DROP TRIGGER IF EXISTS object_removed",
)
_VERSION_1_TABLES: Final = {"refs": "several", "ref_dates": "promises", "promises": "until_ms"}
_LISTS: Final = """
SELECT (SELECT several FROM refs WHERE cid = :cid), (SELECT promises FROM ref_dates WHERE cid = :cid), max(
    coalesce((SELECT until_ms FROM promises WHERE cid = :cid), 0), coalesce((SELECT ends_ms FROM ends WHERE cid = :cid), 0)
)
"""
_WITH_LISTS_VERSION: Final = 2  # of the file


def adopted_note(catalog: ObjectRecords, content: CID, reference: Reference, history: bytes) -> VersionNote:
    """For an object that was put without a note. Retention never removes it."""
    tombstone = next((each.entry for each in catalog.deleted.of(content)), None)
    listed = catalog.content(content) or catalog.posts.get(content) or tombstone
    kind, size_bytes = ("", 0) if listed is None else (listed.kind, listed.size_bytes)
    if (private := catalog.private_of(content)) is not None:
        kind = private.kind
        size_bytes = private.size_bytes
    runs = (Run(reference.put_ms),)
    return VersionNote(history, reference.name, reference.put_ms, runs, size_bytes=size_bytes, is_folder=kind == "directory")


def migrate(db: Database) -> None:
    needs_index.reindex(db)
    for statement in (*removed.FORMER, *keeping_records.TRIGGERS, *_DROPPED):  # a table that is replaced loses its triggers
        db.execute(statement)
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'unused'").fetchone():
        db.execute("INSERT OR IGNORE INTO vacated SELECT segment, coalesce(cid, x''), after_ms FROM unused")
        db.execute("DROP TABLE unused")
    catalog = ObjectRecords(db)
    _convert_references(db, catalog)
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'sources'").fetchone():
        _adopt_sources(db, catalog)


def _convert_references(db: Database, catalog: ObjectRecords) -> None:
    """Convert the home's objects, and the network's as it last read them. What it had not sent yet stays pending."""
    for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'trigger' AND sql LIKE '%INTO touched%'").fetchall():
        db.execute(f"DROP TRIGGER {name}")  # the next synchronization compares every key
    for name, column in _VERSION_1_TABLES.items():
        db.execute(f"CREATE TABLE IF NOT EXISTS {name}(cid BLOB PRIMARY KEY, {column})")
    bases = _convert_synced(db)
    for cid, entry in ListingRows(db).layouts("c.cid NOT IN (SELECT cid FROM wanted)").items():
        base, _ = bases.pop(cid, (None, False))
        records = converted_references(cid, _with_lists(db, cid, entry, base))
        if base is not None and base.move != entry.move:  # the move may have shortened its term
            records = tuple(replace(each, revision=1) for each in records)
        catalog.wanted.write(cid, records)
        catalog.wanted.note_removed(_ids(cid, base) - {each.id for each in records})
    catalog.wanted.note_removed(id_ for cid, (base, is_removed) in bases.items() if is_removed for id_ in _ids(cid, base))
    if db.execute("DELETE FROM sync_state WHERE name = 'vanished' AND length(value)").rowcount:
        with suppress(FormatError):  # the network's catalog had expired, so only tombstones tell of the removals since
            unlisted = [each for each in catalog.deleted.since() if not catalog.wanted.of(CID(each.content))]
            catalog.wanted.note_removed(id_ for each in unlisted for id_ in _ids(CID(each.content), each.entry))
    for name in _VERSION_1_TABLES:
        db.execute(f"DROP TABLE {name}")


def _ids(cid: CID, entry: Entry | None) -> set[bytes]:
    return set() if entry is None else {each.id for each in converted_references(cid, entry)}


def _convert_synced(db: Database) -> dict[CID, tuple[Entry, bool]]:
    """Return the entries of version 1, each with whether this home has removed it since."""
    rows = db.execute("DELETE FROM synced WHERE substr(key, 1, 1) = ? RETURNING *", (VERSION_1_KEY,)).fetchall()
    try:
        found = {CID(key[1:]): (decode_entry(raw), bool(is_removed)) for key, raw, is_removed in rows}
    except FormatError:  # a damaged row must not lock the home: as after a rebuild, the network's catalog is read in full
        db.execute("DELETE FROM synced")
        db.execute("DELETE FROM sync_state")
        return {}
    db.executemany("REPLACE INTO synced VALUES (?, ?, 0)", converted({key: raw for key, raw, _ in rows}).items())
    return found


def _with_lists(db: Database, cid: CID, entry: Entry, base: Entry | None) -> Entry:
    """Some releases merged an entry without its references. Their absence must not count as their removal."""
    several, promises, until_ms = db.execute(_LISTS, {"cid": cid}).fetchone()
    entry = replace(entry, promised_ms=until_ms or 0)
    with suppress(FormatError, ValueError):  # a damaged list leaves the name
        listed = replace(entry, references=decode_several(several), promises=decode_promises(promises))
        if several is None and base is not None and base.references and _has_lost_list(db, cid, base):
            listed = replace(listed, references=base.references, promises=base.promises)
        references_of(listed)  # raises if it is damaged
        return listed
    return entry


def _has_lost_list(db: Database, cid: CID, base: Entry) -> bool:
    """Whether the file may be from a release that dropped lists, and no tombstone shows that a name was removed."""
    if db.execute("PRAGMA user_version").fetchone()[0] >= _WITH_LISTS_VERSION:
        return False
    return {each.name for each in references_of(base)}.isdisjoint(each.entry.name for each in Tombstones(db).of(cid))


def _adopt_sources(db: Database, catalog: ObjectRecords) -> None:
    """Turn the records of paths into histories. Source: docs/spec/histories.md, "Adoption"."""
    histories = Histories(db)
    jobs = PutJobs(db)
    home = histories.home_id()
    paths = set[str]()
    for content, path in db.execute("SELECT cid, path FROM sources").fetchall():
        with suppress(FormatError):  # a damaged object stays listed, without a history
            if (note := _note_for(catalog, jobs, CID(content), Place(home, path))) is not None:
                histories.write(CID(content), note)
                paths.add(os.fsdecode(path))
    unfinished = {os.fsdecode(path) for (path,) in db.execute("SELECT path FROM put_jobs")}
    for path in paths - unfinished:
        jobs.forget_choices(path)
    db.execute("DROP TABLE sources")


def _note_for(catalog: ObjectRecords, jobs: PutJobs, content: CID, place: Place) -> VersionNote | None:
    """None for a version of a site, or if it is unclear which of the object's names came from this path."""
    path = os.fsdecode(place.path)
    named = puts([*catalog.references(content), *map(reference_of, catalog.deleted.of(content))])
    own = [each for each in named if each.name == valid_name(os.path.basename(path))]
    if not own and len({each.name for each in named}) != 1:  # a symbolic link gave it another name
        return None
    reference = (own or named)[0]
    history = tagged_hash(b"dds/adopted-history/v1", place.home, place.path, reference.name.encode())[:HISTORY_ID_BYTES]
    preserved = jobs.preserved(path)
    return replace(
        adopted_note(catalog, content, reference, history),
        places=(place,),
        settings=Settings(preserve_mode="mode" in preserved, preserve_mtime="mtime" in preserved),
        kept_salt=jobs.kept_salt(path),
    )
