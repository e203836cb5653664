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
from dds.protocol.references import Reference, puts
from dds.protocol.restoring import reference_of
from dds.storage.client_state import needs_index, removed
from dds.storage.client_state.histories import Histories
from dds.storage.client_state.object_records import ObjectRecords
from dds.storage.client_state.put_jobs import PutJobs
from dds.storage.disk.database import Database
from dds.wire.catalog import CONTENT_KEY, decode_entry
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
)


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
    for statement in (*removed.FORMER, *_DROPPED):  # the first restore the triggers of the tables that were just replaced
        db.execute(statement)
    catalog = ObjectRecords(db)
    _copy_references(db, catalog)
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'sources'").fetchone():
        _adopt_sources(db, catalog)


def _copy_references(db: Database, catalog: ObjectRecords) -> None:
    """Some releases merged an entry without its references. Their absence must not count as their removal."""
    query = (
        "SELECT cid, value FROM synced JOIN contents ON cid = substr(key, 2) "
        "WHERE substr(key, 1, 1) = ? AND NOT is_removed AND cid NOT IN (SELECT cid FROM refs)"
    )
    for cid, value in db.execute(query, (CONTENT_KEY,)).fetchall():
        try:
            if several := decode_entry(value).references:
                catalog.keeping.set_several(cid, several, ())
        except FormatError:  # a damaged row must not lock the home: as after a rebuild, the network's catalog is read in full
            db.execute("DELETE FROM synced")
            db.execute("DELETE FROM sync_state")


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
