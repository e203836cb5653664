"""The versions of the files and folders that the identity has put (protocol/histories.py).

    versions         per object, history and date: its note. A row stays while the object can be restored
    this_home        the id by which notes name this home
    own_runs         per source: when this home last put it
    forks            a random value for each time that it has found a twin's run
    link_targets     per source: the paths that its private puts have reached through symbolic links

Part of the catalog (catalog.py). Source: docs/spec/histories.md.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from dds.primitives.cid import CID
from dds.protocol.histories import LABEL_MARK, History, Machine, Version, histories_of, united_notes, with_runs
from dds.protocol.references import Role, puts
from dds.storage.client_state.post_index import PostIndex
from dds.storage.client_state.sources import called_name, machine_of, named_machine, source_of, typed_path
from dds.storage.disk.database import Database
from dds.wire.catalog import TOMBSTONE_KEY, decode_note, decode_records, encode
from dds.wire.histories import Run, Source, VersionNote

HOME_ID_BYTES: Final = 8
RECENT_NOTES_MAX: Final = 64
TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS versions(cid BLOB, history BLOB, put_ms INT, name TEXT, path BLOB, is_backup INT, note BLOB, "
    "PRIMARY KEY(cid, history, put_ms))",
    "CREATE TABLE IF NOT EXISTS this_home(id BLOB)",
    "CREATE TABLE IF NOT EXISTS own_runs(source BLOB PRIMARY KEY, at_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS forks(id BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS link_targets(path BLOB, source BLOB, PRIMARY KEY(path, source)) WITHOUT ROWID",
)
INDEXES: Final = (
    "CREATE INDEX IF NOT EXISTS versions_history ON versions(history)",
    "CREATE INDEX IF NOT EXISTS versions_name ON versions(name)",
    "CREATE INDEX IF NOT EXISTS versions_path ON versions(path)",
    "CREATE INDEX IF NOT EXISTS versions_backups ON versions(name) WHERE is_backup",
)
_ADD: Final = "REPLACE INTO versions VALUES (?, ?, ?, ?, ?, ?, ?)"
_PRIVATE_PATHS: Final = """
WITH private AS NOT MATERIALIZED (SELECT path FROM versions WHERE is_backup OR cid IN (SELECT cid FROM privates))
SELECT path FROM private WHERE {0}
UNION SELECT path FROM link_targets WHERE ({0}) AND EXISTS (SELECT 1 FROM private WHERE private.path = source) ORDER BY path
"""
_VERSIONS: Final = """
SELECT v.cid, v.name, v.note, w.records FROM versions v LEFT JOIN wanted w USING(cid) WHERE
"""


class _State(IntEnum):
    LISTED = 0
    HELD = 1  # the daemon has yet to upload it
    REMOVED = 2


def _row(content: bytes, note: VersionNote) -> tuple[object, ...]:
    path = note.places[0].path if note.places else b""
    return content, note.history, note.put_ms, note.name, path, note.is_backup, encode(note)


def _home_id(db: Database) -> bytes:
    """It starts as the writer's id, so that two copies of a disk adopt the same histories."""
    if (row := db.execute("SELECT id FROM this_home").fetchone()) is None:
        first = "coalesce((SELECT value FROM sync_state WHERE name = 'writer'), ?)"
        statement = f"INSERT INTO this_home SELECT {first} WHERE NOT EXISTS (SELECT 1 FROM this_home)"  # noqa: S608 - a constant
        db.execute(statement, (os.urandom(HOME_ID_BYTES),))
        row = db.execute("SELECT id FROM this_home").fetchone()
    return bytes(row[0])


class Histories:
    """Lists only the versions whose object still has their name."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._posts = PostIndex(db)

    def home_id(self) -> bytes:
        return self._db.run("looking up this home's id", lambda: _home_id(self._db))

    def machine(self) -> Machine:
        forks = self._db.run(
            "looking up this home's id", lambda: self._db.execute("SELECT id FROM forks ORDER BY id").fetchall()
        )
        return machine_of(self.home_id(), self._db.path.parent, *(each for (each,) in forks))

    def note_own_run(self, run: Run) -> None:
        statement = "INSERT INTO own_runs VALUES (?, ?) ON CONFLICT(source) DO UPDATE SET at_ms = max(at_ms, excluded.at_ms)"
        self._db.write("recording a version", lambda: self._db.execute(statement, (run.source, run.at_ms)))

    def fork_if_overtaken(self, history: History, source: Source) -> bool:
        """Become another machine if the source has a later run than this home has made: a clone has the same id."""
        query = "SELECT at_ms FROM own_runs WHERE source = ?"
        (own_ms,) = self._db.run("looking up versions", lambda: self._db.execute(query, (source.id,)).fetchone()) or (0,)
        runs = (run for _, note in history.versions for run in note.runs if run.source == source.id)
        if named_machine() or all(run.at_ms <= own_ms for run in runs):
            return False
        self._db.write(
            "recording a twin", lambda: self._db.execute("INSERT INTO forks VALUES (?)", (os.urandom(HOME_ID_BYTES),))
        )
        return True

    def source_at(self, path: str | Path) -> Source:
        """The source that a put of this path from this home has."""
        return self.machine().source(os.fsencode(typed_path(path)), os.fsencode(source_of(path)), called_name(path))

    def all(self) -> list[History]:
        return self._select("1")

    def backups(self) -> list[History]:
        """Those with retention. Unlike `all`, it is cheap in a home with many posts."""
        found = self._select("v.name IN (SELECT name FROM versions WHERE is_backup)")
        return [each for each in found if each.retention is not None]

    def named(self, text: str) -> list[History]:
        """Those with this name, or else the one with this label. A source's label narrows it to that source."""
        if found := self._select("v.name = ?", text):
            return found
        name, mark, _ = text.rpartition(LABEL_MARK)
        namesakes = self._select("v.name = ?", name) if mark else []
        return [part for each in namesakes for part in each.parts if part.full_label == text]

    def recent(self, name: str) -> list[tuple[CID, bytes, int]]:
        """The object, history and date of the notes of this name that were written last, however many it has."""
        query = "SELECT cid, history, put_ms FROM versions WHERE name = ? ORDER BY rowid DESC LIMIT ?"
        return self._db.run("looking up versions", lambda: self._db.execute(query, (name, RECENT_NOTES_MAX)).fetchall())

    def repeated_names(self) -> set[str]:
        """At least the names that have several versions, or a backup. It reads no note."""
        query = "SELECT name FROM versions GROUP BY name HAVING count(*) > 1 UNION SELECT name FROM versions WHERE is_backup"
        return self._db.run("looking up versions", lambda: {name for (name,) in self._db.execute(query)})

    def get(self, history: bytes, *, with_held: bool = False) -> History | None:
        """`with_held` includes the versions that the daemon has yet to upload."""
        among = _State.HELD if with_held else _State.LISTED
        found = self._select("v.name IN (SELECT name FROM versions WHERE history = ?)", history, among=among)
        return next((each for each in found if each.id == history), None)

    def from_path(self, path: str, name: str | None = None) -> list[History]:
        """Those with a version that any home has put from this path, as `source_of` spells it, and those with this name.
        Unlike the other methods, this includes held and removed versions, so that a put finds their key.
        """
        spelled = os.fsencode(path)
        where = "v.name IN (SELECT name FROM versions WHERE path = ? UNION SELECT ?)"
        return [
            each
            for each in self._select(where, spelled, name, among=_State.REMOVED)
            if each.name == name or any(place.path == spelled for _, note in each.versions for place in note.places)
        ]

    def private_paths_around(self, path: str) -> list[str]:
        """The `private_paths` that are this path, contain it, or lie in it."""
        own = [os.fsencode(each) for each in (Path(path), *Path(path).parents)]
        below = os.fsencode(os.path.join(path, ""))
        marks = ",".join("?" * len(own))
        values = *own, below, below[:-1] + bytes([below[-1] + 1])
        return self.private_paths(f"path IN ({marks}) OR (path > ? AND path < ?)", *values)

    def private_paths(self, where: str = "1", *values: bytes) -> list[str]:
        """The sources of private versions, and the targets of the links that they followed; all as `source_of` spells them."""
        query, both = _PRIVATE_PATHS.format(where), values * 2
        return self._db.run("looking up versions", lambda: [os.fsdecode(each) for (each,) in self._db.execute(query, both)])

    def note_link_targets(self, source: str, targets: Iterable[str]) -> None:
        rows = [(os.fsencode(each), os.fsencode(source)) for each in targets]
        self._db.write("recording links", lambda: self._db.executemany("REPLACE INTO link_targets VALUES (?, ?)", rows))

    def of(self, contents: Iterable[CID]) -> dict[CID, set[bytes]]:
        """The ids of each object's histories, also if it was removed. Identical content can be in several."""
        return {content: {each.history for each in notes} for content, notes in self.notes(contents).items()}

    def notes(self, contents: Iterable[CID]) -> dict[CID, list[VersionNote]]:
        """Each object's notes, also those of names that were removed."""
        found = {content: list[VersionNote]() for content in contents}
        query = "SELECT cid, note FROM versions"
        for content, raw in self._db.run("looking up versions", lambda: self._db.rows_of(query, "cid", found)):
            found[content].append(decode_note(raw))
        return found

    def write(self, content: CID, note: VersionNote) -> None:
        """Add a note, or replace the one with its key."""
        self._db.write("recording a version", lambda: self._db.execute(_ADD, _row(content, note)))

    def exempt(self, contents: Iterable[CID]) -> None:
        """From now on, only the owner removes these objects' versions."""

        def exempt() -> None:
            for content, notes in self.notes(contents).items():
                for note in (each for each in notes if each.is_retained):
                    self.write(content, structs.replace(note, is_retained=False, is_forgotten=False))

        self._db.batch("exempting versions from retention", exempt)

    def drop(self, content: CID, note: VersionNote) -> None:
        """For one of several notes of a name. The last one goes by removing the reference, and then returns with a restore."""
        statement = "DELETE FROM versions WHERE cid = ? AND history = ? AND put_ms = ?"
        self._db.write("deleting a version", lambda: self._db.execute(statement, (content, *note.key)))

    def drop_runs(self, content: CID, going: VersionNote) -> None:
        """Like `drop`, but the note stays for the runs that `going` does not have."""

        def drop_runs() -> None:
            for note in (each for each in self.notes([content])[content] if each.key == going.key):
                if left := set(note.runs) - set(going.runs):
                    self.write(content, structs.replace(with_runs(note, left), thinned_ms=note.last_put_ms))
                else:
                    self.drop(content, note)

        self._db.batch("deleting a version", drop_runs)

    # Inside an operation

    def in_entry(self, content: CID) -> tuple[VersionNote, ...]:
        rows = self._db.execute("SELECT note FROM versions WHERE cid = ?", (content,))
        return united_notes(decode_note(raw) for (raw,) in rows)

    def replace(self, content: CID, notes: Sequence[VersionNote]) -> None:
        """Take an entry's notes. A name without any keeps its own: another home may have packed this home's post."""
        self._db.executemany("DELETE FROM versions WHERE cid = ? AND name = ?", {(content, each.name) for each in notes})
        self._db.executemany(_ADD, [_row(content, each) for each in notes])

    def _select(self, where: str, *values: object, among: _State = _State.LISTED) -> list[History]:
        def look() -> list[Version]:
            rows = self._db.execute(_VERSIONS + where, values).fetchall()
            return [Version(CID(row[0]), decode_note(row[2])) for row in rows if self._state(row) <= among]

        return histories_of(self._db.run("looking up versions", look))

    def _state(self, row: Any) -> _State:
        content, name, _, records = row
        if records and any(each.name == name and each.role == Role.PUT for each in decode_records(records)):
            return _State.LISTED
        if (post := self._posts.get(content)) is not None and any(each.name == name for each in puts(post.references)):
            return _State.LISTED
        is_removed = self._db.execute("SELECT 1 FROM tombstones WHERE key = ?", (TOMBSTONE_KEY + content + name.encode(),))
        return _State.REMOVED if is_removed.fetchone() else _State.HELD
