"""Turns the records of paths that release 0.3 kept in a home into histories. Source: docs/spec/histories.md, "Adoption"."""

from __future__ import annotations

import os

from msgspec.structs import replace

from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.primitives.text import valid_name
from dds.protocol.references import Reference, puts
from dds.protocol.restoring import reference_of
from dds.storage.client_state.histories import Histories
from dds.storage.client_state.object_records import ObjectRecords
from dds.storage.client_state.put_jobs import PutJobs
from dds.storage.client_state.sources import path_digest
from dds.storage.disk.database import Database
from dds.wire.histories import HISTORY_ID_BYTES, Place, Run, Settings, VersionNote


def adopted_note(catalog: ObjectRecords, content: CID, reference: Reference, history: bytes) -> VersionNote:
    """For an object that was put without a note. Retention never removes it."""
    removed = next((each.entry for each in catalog.deleted.of(content)), None)
    listed = catalog.content(content) or catalog.posts.get(content) or removed
    kind, size_bytes = ("", 0) if listed is None else (listed.kind, listed.size_bytes)
    if (private := catalog.private_of(content)) is not None:
        kind = private.kind
        size_bytes = private.size_bytes
    runs = (Run(reference.put_ms),)
    return VersionNote(history, reference.name, reference.put_ms, runs, size_bytes=size_bytes, is_folder=kind == "directory")


def adopt_sources(db: Database, catalog: ObjectRecords) -> None:
    """Call it inside a batch. The old table is emptied, not dropped: a daemon of that release may still be running."""
    histories = Histories(db)
    jobs = PutJobs(db)
    home = histories.home_id()
    has_checks = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'checked_sources'").fetchone()
    checked = {digest for (digest,) in db.execute("SELECT digest FROM checked_sources")} if has_checks else set()
    paths = set[str]()
    for content, path in db.execute("SELECT cid, path FROM sources").fetchall():
        if path_digest(path) not in checked:
            db.execute("REPLACE INTO earlier_sources VALUES (?, ?)", (path, content))
        if (note := _note_for(catalog, jobs, CID(content), Place(home, path))) is not None:
            histories.write(CID(content), note)
            paths.add(os.fsdecode(path))
    if not db.refusal:
        unfinished = {os.fsdecode(path) for (path,) in db.execute("SELECT path FROM put_jobs")}
        for path in paths - unfinished:
            jobs.forget_choices(path)
        db.execute("DELETE FROM sources")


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
