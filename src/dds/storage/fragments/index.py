"""A store's SQLite index: where each fragment is, and what refers to it (docs/spec/fragment-store.md).

The index is derived by applying the journal's operations in order (`apply`), and records its journal position in the same
transaction. It can be discarded, so it runs with synchronous=NORMAL: after a power loss it may lag, and the rest is replayed.

A fragment's references set its state: committed with an unreleased hold, else staged with a stage, else trash with a released
hold. An unreferenced fragment is dropped, and its file is queued for unlinking ("doomed"). Totals are exact, and are updated in
the same transaction.
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple, assert_never

from dds.primitives.errors import DDSError
from dds.primitives.ids import FragmentRoot
from dds.storage.disk import sqlite_file
from dds.storage.disk.fileops import FILE_MODE
from dds.storage.fragments import manifest_index
from dds.storage.fragments.journal import (
    Close,
    DropManifest,
    Encoding,
    Hold,
    Manifest,
    Op,
    Purge,
    Put,
    PutFile,
    Release,
    Reserve,
    Stage,
    Unstage,
)
from dds.storage.fragments.storetime import StoreTime

INDEX_VERSION = 1
OWN_FILE = 0  # `home` of a fragment that is not in a pack
CACHE_KIB = 2048  # SQLite's page cache, per connection
_ROOT = 32

_SCHEMA = """
CREATE TABLE IF NOT EXISTS meta(key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS fragments(root BLOB PRIMARY KEY, size INT, home INT, place INT, length INT, state INT, bad
  INT) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS fragments_unnamed ON fragments(state) WHERE state = 3;
CREATE TABLE IF NOT EXISTS files(id INTEGER PRIMARY KEY, length INT, doomed INT);
CREATE INDEX IF NOT EXISTS files_doomed ON files(id) WHERE doomed;
CREATE TABLE IF NOT EXISTS staged(upload BLOB, owner BLOB, root BLOB, at_ms INT, PRIMARY KEY(upload, owner, root))
  WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS staged_root ON staged(root);
CREATE INDEX IF NOT EXISTS staged_at ON staged(at_ms);
CREATE TABLE IF NOT EXISTS holds(hid INTEGER PRIMARY KEY, segment BLOB, segment_root BLOB, idx INT, roots BLOB, released_ms INT,
                   UNIQUE(segment, segment_root, idx));
CREATE INDEX IF NOT EXISTS holds_released ON holds(released_ms) WHERE released_ms IS NOT NULL;
CREATE TABLE IF NOT EXISTS refs(root BLOB, hid INT, PRIMARY KEY(root, hid)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS encodings(segment BLOB, segment_root BLOB, pack INT, at INT, length INT, crc INT,
                       PRIMARY KEY(segment, segment_root)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS unheld(segment BLOB, segment_root BLOB, PRIMARY KEY(segment, segment_root)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS manifests(cid BLOB, publisher BLOB, created_ms INT, pack INT, at INT, length INT, crc INT,
                       PRIMARY KEY(cid, publisher)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS rooms(hid INTEGER PRIMARY KEY, terms BLOB, size INT);
"""

# Every table's content, without the local ids (hid) and the flags that are not in the journal (bad).
CONTENTS = {
    "fragments": "SELECT root, size, home, place, length, state FROM fragments ORDER BY root",
    "files": "SELECT id, length FROM files WHERE NOT doomed ORDER BY id",
    "staged": "SELECT upload, owner, root, at_ms FROM staged ORDER BY 1, 2, 3",
    "holds": "SELECT segment, segment_root, idx, roots, released_ms FROM holds ORDER BY 1, 2, 3",
    "refs": "SELECT segment, segment_root, idx, root FROM refs JOIN holds USING(hid) ORDER BY 1, 2, 3, 4",
    "rooms": "SELECT segment, segment_root, idx, terms, size FROM rooms JOIN holds USING(hid) ORDER BY 1, 2, 3",
    "encodings": "SELECT segment, segment_root, pack, at, length, crc FROM encodings ORDER BY 1, 2",
    "manifests": "SELECT cid, publisher, created_ms, pack, at, length, crc FROM manifests ORDER BY 1, 2",
}


class State(IntEnum):
    """Why a fragment is kept. The order is that of precedence."""

    COMMITTED = 0
    STAGED = 1
    TRASH = 2
    UNNAMED = 3  # only during a replay: a reference may follow later in the journal


class FragmentPlace(NamedTuple):
    """The location of a fragment's image: offset `place` in pack `home`, or file number `place` if `home` is 0."""

    size: int
    home: int
    place: int
    length: int  # of the image
    state: State
    bad: bool = False  # known to fail its checksum


class Blob(NamedTuple):
    pack: int
    at: int
    length: int
    crc: int


_TOTALS = (
    *("committed_bytes", "staged_bytes", "trash_bytes", "committed_count", "staged_count", "trash_count"),
    *("table_bytes", "packed_bytes", "blob_bytes", "doomed_bytes", "hold_count", "file_count"),
)
_TOTALS_ROW = struct.Struct(f">{len(_TOTALS)}q")
_BYTES_OF = {State.COMMITTED: "committed_bytes", State.STAGED: "staged_bytes", State.TRASH: "trash_bytes"}
_COUNT_OF = {State.COMMITTED: "committed_count", State.STAGED: "staged_count", State.TRASH: "trash_count"}
_STATES = tuple(State)
_RAISE_NEXT_FILE = "INSERT INTO meta VALUES ('next_file', ?1) ON CONFLICT(key) DO UPDATE SET value = ?1 WHERE value < ?1"
_PLACE_AND_NAMES = """
SELECT size, home, place, length, state,
       (SELECT max(released_ms IS NULL) FROM refs JOIN holds USING(hid) WHERE root = ?1),
       EXISTS(SELECT 1 FROM staged WHERE root = ?1)
FROM fragments WHERE root = ?1
"""


def connect(path: Path, *, read_only: bool = False) -> sqlite3.Connection:
    """Read-only applies to this connection only, because it must share the write-ahead log with the writer."""
    db = sqlite_file.connect(path, cache_kib=CACHE_KIB)
    db.execute("PRAGMA temp_store = MEMORY")
    if read_only:
        db.execute("PRAGMA query_only = ON")
    return db


class Index:
    """One connection to the index. The writer's has all methods; a reader only looks things up."""

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        self.path = path
        if not read_only:
            path.touch(mode=FILE_MODE)
        self.db = connect(path, read_only=read_only)
        self._replaying = False
        if not read_only:
            self._prepare()
        self.totals, self.room_bytes = self._load_totals(), self.get("room_bytes")

    def _prepare(self) -> None:
        sqlite_file.promise(self.db, sqlite_file.Durability.LOSABLE)
        self.db.execute("PRAGMA journal_size_limit = 4194304")
        if sqlite_file.version_of(self.db) < INDEX_VERSION:
            self.db.executescript(f"BEGIN; {_SCHEMA} {manifest_index.SCHEMA} PRAGMA user_version = {INDEX_VERSION}; COMMIT;")
            sqlite_file.reuse_log(self.db)

    def _load_totals(self) -> dict[str, int]:
        row = self.db.execute("SELECT value FROM meta WHERE key = 'totals'").fetchone()
        return dict(zip(_TOTALS, _TOTALS_ROW.unpack(row[0]) if row else (0,) * len(_TOTALS), strict=True))

    def close(self) -> None:
        self.db.close()

    # Transactions

    def begin(self) -> None:
        self.db.execute("BEGIN IMMEDIATE")

    def commit(self) -> None:
        self.set("totals", _TOTALS_ROW.pack(*self.totals.values()))
        self.db.execute("COMMIT")

    def rollback(self) -> None:
        if self.db.in_transaction:
            self.db.execute("ROLLBACK")
        self.totals, self.room_bytes = self._load_totals(), self.get("room_bytes")

    @contextmanager
    def undone_if_refused(self) -> Iterator[None]:
        """Within a transaction, for code that changes no totals. Any other error must roll back the whole transaction."""
        self.db.execute("SAVEPOINT request")
        try:
            yield
        except DDSError:
            self.db.execute("ROLLBACK TO request")
            self.db.execute("RELEASE request")
            raise
        self.db.execute("RELEASE request")

    def get(self, key: str, default: int = 0) -> int:
        row = self.db.execute("SELECT value FROM meta WHERE key = ?", (key,)).fetchone()
        return default if row is None else row[0]

    def get_bytes(self, key: str) -> bytes:
        row = self.db.execute("SELECT value FROM meta WHERE key = ?", (key,)).fetchone()
        return b"" if row is None else row[0]

    def set(self, key: str, value: int | bytes) -> None:
        self.db.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (key, value))

    @property
    def applied(self) -> tuple[int, int]:
        """(pack, offset) of the journal up to which this index has applied it."""
        return self.get("applied_pack"), self.get("applied_offset")

    def set_applied(self, pack: int, offset: int) -> None:
        self.set("applied_pack", pack)
        self.set("applied_offset", offset)

    def newest_ms(self) -> int:
        """The latest store time that the index has seen."""
        query = (
            "SELECT max((SELECT ifnull(max(at_ms), 0) FROM staged), "
            "(SELECT ifnull(max(released_ms), 0) FROM holds WHERE released_ms IS NOT NULL))"
        )
        newest: int = self.db.execute(query).fetchone()[0]
        return max(self.get("time_ms"), newest)

    def note_time(self, time: StoreTime) -> None:
        self.set("time_ms", time.now_ms())
        self.set("wall_ms", time.wall_ms)

    # Applying the journal

    def apply(self, operations: list[Op], pack: int, body_at: int) -> None:
        """Apply one record whose body begins at `body_at` of `pack`."""
        touched: dict[bytes, None] = {}
        is_commit = any(isinstance(op, Hold) and op.upload for op in operations)  # compaction's holds name no upload
        for op in operations:
            if is_commit and isinstance(op, Manifest):
                manifest_index.raise_rank(self.db, op.cid, op.publisher, manifest_index.Rank.STORED)
            self._apply_one(op, pack, body_at, touched)
        for root in touched:
            self._settle(root)

    def begin_replay(self) -> None:
        """Stop dropping unreferenced entries: compaction may have moved their references later in the journal."""
        self._replaying = True

    def end_replay(self) -> None:
        """Drop the entries that are still unreferenced at the end of the journal."""
        self._replaying = False
        for (root,) in self.db.execute("SELECT root FROM fragments WHERE state = 3").fetchall():
            self._settle(root)
        for key in self.db.execute("SELECT segment, segment_root FROM unheld").fetchall():
            self._drop_unheld(*key)
        self.db.execute("DELETE FROM unheld")

    def _apply_one(self, op: Op, pack: int, body_at: int, touched: dict[bytes, None]) -> None:
        match op:
            case Put():
                self._place(op.root, FragmentPlace(op.size, pack, body_at + op.at, op.length, State.UNNAMED), touched)
            case PutFile():
                self._add_file(op)
                self._place(op.root, FragmentPlace(op.size, OWN_FILE, op.file, op.length, State.UNNAMED), touched)
            case Stage():
                row = (op.upload, op.owner, op.root, op.at_ms)
                self.db.execute("INSERT OR REPLACE INTO staged VALUES (?, ?, ?, ?)", row)
                touched[op.root] = None
            case Unstage():
                self._unstage(op, touched)
            case Encoding():
                self._put_encoding(op, pack, body_at)
            case Hold():
                self._hold(op, touched)
            case Reserve():
                self._reserve(op, touched)
            case Release():
                self._release(op, touched)
            case Purge():
                self._purge(op, touched)
            case Manifest():
                self.totals["blob_bytes"] += manifest_index.put(self.db, op, pack, body_at + op.at)
            case DropManifest():
                self.totals["blob_bytes"] -= manifest_index.drop(self.db, op.cid, op.publisher)
            case Close():
                pass
            case _:
                assert_never(op)

    def _place(self, root: bytes, place: FragmentPlace, touched: dict[bytes, None]) -> None:
        """Set the location of a fragment's image, replacing any earlier one."""
        old = self.place_of(root)
        if old is not None:
            self._count(old, -1)
            self._leave(old, place)
            place = place._replace(state=old.state)
        row = (root, place.size, place.home, place.place, place.length, int(place.state))
        self.db.execute("INSERT OR REPLACE INTO fragments VALUES (?, ?, ?, ?, ?, ?, 0)", row)
        self._count(place, 1)
        touched[root] = None

    def _add_file(self, op: PutFile) -> None:
        known = self.db.execute("SELECT doomed FROM files WHERE id = ?", (op.file,)).fetchone()
        if known is None:
            self.totals["file_count"] += 1
        elif known[0]:
            self.totals["doomed_bytes"] -= op.length
        self.db.execute("INSERT OR REPLACE INTO files VALUES (?, ?, 0)", (op.file, op.length))
        self.db.execute(_RAISE_NEXT_FILE, (op.file + 1,))

    def _leave(self, old: FragmentPlace, new: FragmentPlace | None) -> None:
        if old.home == OWN_FILE and (new is None or (new.home, new.place) != (old.home, old.place)):
            self.db.execute("UPDATE files SET doomed = 1 WHERE id = ?", (old.place,))
            self.totals["doomed_bytes"] += old.length

    def _count(self, place: FragmentPlace, sign: int) -> None:
        totals = self.totals
        if place.state == State.UNNAMED:
            return
        totals[_BYTES_OF[place.state]] += sign * place.size
        totals[_COUNT_OF[place.state]] += sign
        totals["table_bytes"] += sign * (place.length - place.size)
        if place.home != OWN_FILE:
            totals["packed_bytes"] += sign * place.length

    def _settle(self, root: bytes) -> None:
        """Update a fragment's state from its current references."""
        row = self.db.execute(_PLACE_AND_NAMES, (root,)).fetchone()
        if row is None:
            return
        size, home, at, length, before, held, is_staged = row
        state = self._state_of(held, is_staged)
        if state == before:
            return
        place = FragmentPlace(size, home, at, length, _STATES[before])
        self._count(place, -1)
        if state is None:
            self._leave(place, None)
            self.db.execute("DELETE FROM fragments WHERE root = ?", (root,))
        else:
            self._count(FragmentPlace(size, home, at, length, state), 1)
            self.db.execute("UPDATE fragments SET state = ? WHERE root = ?", (int(state), root))

    def _state_of(self, held: int | None, is_staged: int) -> State | None:
        """`held` is None without a hold, and 0 if all holds are released."""
        if held:
            return State.COMMITTED
        if is_staged:
            return State.STAGED
        if held is not None:
            return State.TRASH
        return State.UNNAMED if self._replaying else None

    def _unstage(self, op: Unstage, touched: dict[bytes, None]) -> None:
        roots = self.staged(op.upload, op.owner) if op.roots is None else op.roots
        rows = [(op.upload, op.owner, root) for root in roots]
        self.db.executemany("DELETE FROM staged WHERE upload = ? AND owner = ? AND root = ?", rows)
        touched.update(dict.fromkeys(roots))

    def _hold(self, op: Hold, touched: dict[bytes, None]) -> None:
        found = self.hold_of(op.segment, op.segment_root, op.index)
        if found is None:
            row = (op.segment, op.segment_root, op.index, op.roots, op.released_ms)
            insert = "INSERT INTO holds(segment, segment_root, idx, roots, released_ms) VALUES (?, ?, ?, ?, ?)"
            hid = self.db.execute(insert, row).lastrowid
            self.totals["hold_count"] += 1
        else:
            hid = found[0]
            self.db.execute("UPDATE holds SET released_ms = ? WHERE hid = ?", (op.released_ms, hid))
            if op.roots and not found[1]:  # a room gets its filler back
                self._drop_room(hid)
                self.db.execute("UPDATE holds SET roots = ? WHERE hid = ?", (op.roots, hid))
        roots = split_roots(op.roots)
        self.db.executemany("INSERT OR IGNORE INTO refs VALUES (?, ?)", [(root, hid) for root in roots])
        if op.upload:
            self._unstage(Unstage(op.upload, op.owner, list(roots)), touched)
        touched.update(dict.fromkeys(roots))

    def _reserve(self, op: Reserve, touched: dict[bytes, None]) -> None:
        found = self.hold_of(op.segment, op.segment_root, op.index)
        if found is None:
            return
        hid, roots = found[0], split_roots(found[1])
        self.db.executemany("DELETE FROM refs WHERE root = ? AND hid = ?", [(root, hid) for root in roots])
        self.db.execute("UPDATE holds SET roots = x'' WHERE hid = ?", (hid,))
        touched.update(dict.fromkeys(roots))
        self._drop_room(hid)
        self.db.execute("INSERT INTO rooms VALUES (?, ?, ?)", (hid, op.terms, op.size))
        self._count_room(op.size)

    def _drop_room(self, hid: int) -> None:
        for (size,) in self.db.execute("DELETE FROM rooms WHERE hid = ? RETURNING size", (hid,)).fetchall():
            self._count_room(-size)

    def _count_room(self, size: int) -> None:
        self.room_bytes += size
        self.set("room_bytes", self.room_bytes)

    def _release(self, op: Release, touched: dict[bytes, None]) -> None:
        found = self.hold_of(op.segment, op.segment_root, op.index)
        if found is not None:
            self.db.execute("UPDATE holds SET released_ms = ? WHERE hid = ?", (op.at_ms, found[0]))
            touched.update(dict.fromkeys(split_roots(found[1])))

    def _purge(self, op: Purge, touched: dict[bytes, None]) -> None:
        found = self.hold_of(op.segment, op.segment_root, op.index)
        if found is None:
            return
        roots = split_roots(found[1])
        self.db.executemany("DELETE FROM refs WHERE root = ? AND hid = ?", [(root, found[0]) for root in roots])
        self.db.execute("DELETE FROM holds WHERE hid = ?", (found[0],))
        self.totals["hold_count"] -= 1
        if not roots:
            self._drop_room(found[0])
        touched.update(dict.fromkeys(roots))
        self._drop_unheld(op.segment, op.segment_root)

    def _drop_unheld(self, segment: bytes, segment_root: bytes) -> None:
        """Drop an encoding record when no hold is left, or remember to do so at the end of a replay."""
        key = (segment, segment_root)
        if self.db.execute("SELECT 1 FROM holds WHERE segment = ? AND segment_root = ? LIMIT 1", key).fetchone():
            return
        if self._replaying:
            self.db.execute("INSERT OR IGNORE INTO unheld VALUES (?, ?)", key)
        else:
            self._drop_encoding(*key)

    def _put_encoding(self, op: Encoding, pack: int, body_at: int) -> None:
        self._drop_encoding(op.segment, op.segment_root)
        row = (op.segment, op.segment_root, pack, body_at + op.at, op.length, op.crc)
        self.db.execute("INSERT INTO encodings VALUES (?, ?, ?, ?, ?, ?)", row)
        self.totals["blob_bytes"] += op.length
        if self._replaying:
            self._drop_unheld(op.segment, op.segment_root)

    def _drop_encoding(self, segment: bytes, segment_root: bytes) -> None:
        delete = "DELETE FROM encodings WHERE segment = ? AND segment_root = ? RETURNING length"
        for (length,) in self.db.execute(delete, (segment, segment_root)).fetchall():
            self.totals["blob_bytes"] -= length

    # Lookups

    def place_of(self, root: bytes) -> FragmentPlace | None:
        query = "SELECT size, home, place, length, state, bad FROM fragments WHERE root = ?"
        row = self.db.execute(query, (root,)).fetchone()
        return None if row is None else FragmentPlace(row[0], row[1], row[2], row[3], State(row[4]), bool(row[5]))

    def hold_of(self, segment: bytes, segment_root: bytes, index: int) -> tuple[int, bytes, int | None] | None:
        """(hid, roots, released_ms)"""
        query = "SELECT hid, roots, released_ms FROM holds WHERE segment = ? AND segment_root = ? AND idx = ?"
        row: tuple[int, bytes, int | None] | None = self.db.execute(query, (segment, segment_root, index)).fetchone()
        return row

    def room_of(self, segment: bytes, segment_root: bytes, index: int) -> Reserve | None:
        """Return the reservation of a hold that is a room."""
        query = "SELECT terms, size FROM holds JOIN rooms USING(hid) WHERE segment = ? AND segment_root = ? AND idx = ?"
        row = self.db.execute(query, (segment, segment_root, index)).fetchone()
        return None if row is None else Reserve(segment, segment_root, index, *row)

    def staged(self, upload: bytes, owner: bytes) -> list[FragmentRoot]:
        query = "SELECT root FROM staged WHERE upload = ? AND owner = ? ORDER BY root"
        return [FragmentRoot(row[0]) for row in self.db.execute(query, (upload, owner)).fetchall()]

    def staged_at(self, upload: bytes, owner: bytes, root: bytes) -> int | None:
        query = "SELECT at_ms FROM staged WHERE upload = ? AND owner = ? AND root = ?"
        row = self.db.execute(query, (upload, owner, root)).fetchone()
        return None if row is None else row[0]

    def held_by_segment(self, root: bytes, segment: bytes) -> bool:
        """Whether a hold of this segment, in the trash or not, names the fragment."""
        query = "SELECT 1 FROM refs JOIN holds USING(hid) WHERE root = ? AND segment = ? LIMIT 1"
        return self.db.execute(query, (root, segment)).fetchone() is not None

    def holds_of(self, segment: bytes) -> list[tuple[bytes, int, int | None]]:
        """(segment root, index, released_ms), in order."""
        query = "SELECT segment_root, idx, released_ms FROM holds WHERE segment = ? ORDER BY segment_root, idx"
        return self.db.execute(query, (segment,)).fetchall()

    def users_of(self, root: bytes) -> list[tuple[bytes, bytes, int]]:
        """(segment, segment root, index) of the unreleased holds that name a fragment."""
        query = (
            "SELECT segment, segment_root, idx FROM refs JOIN holds USING(hid) "
            "WHERE root = ? AND released_ms IS NULL ORDER BY 1, 2, 3"
        )
        return self.db.execute(query, (root,)).fetchall()

    def encoding_of(self, segment: bytes, segment_root: bytes) -> Blob | None:
        query = "SELECT pack, at, length, crc FROM encodings WHERE segment = ? AND segment_root = ?"
        row = self.db.execute(query, (segment, segment_root)).fetchone()
        return None if row is None else Blob(*row)

    def manifest_rows(self, cid: bytes) -> list[tuple[bytes, int, Blob]]:
        """(publisher, created_ms, blob), newest first."""
        query = (
            "SELECT publisher, created_ms, pack, at, length, crc FROM manifests WHERE cid = ? "
            "ORDER BY created_ms DESC, publisher"
        )
        return [(row[0], row[1], Blob(*row[2:])) for row in self.db.execute(query, (cid,)).fetchall()]

    def manifest_of(self, cid: bytes, publisher: bytes) -> tuple[int, Blob] | None:
        """(created_ms, blob)"""
        query = "SELECT created_ms, pack, at, length, crc FROM manifests WHERE cid = ? AND publisher = ?"
        row = self.db.execute(query, (cid, publisher)).fetchone()
        return None if row is None else (row[0], Blob(*row[1:]))

    def manifests_to_read(self, cid: bytes, limit: int) -> list[tuple[bytes, int, Blob]]:
        """List up to `limit` (publisher, rank, blob), by descending rank, then newest first."""
        query = (
            "SELECT publisher, ifnull(rank, 0), pack, at, length, crc FROM manifests "
            "LEFT JOIN manifest_ranks USING(cid, publisher) WHERE cid = ? ORDER BY 2 DESC, created_ms DESC, publisher LIMIT ?"
        )
        return [(row[0], row[1], Blob(*row[2:])) for row in self.db.execute(query, (cid, limit)).fetchall()]

    def contents(self, table: str) -> Iterator[tuple[object, ...]]:
        """List the rows of one of CONTENTS in key order. Two indexes of the same journal give the same rows."""
        yield from self.db.execute(CONTENTS[table])


def split_roots(packed: bytes) -> tuple[bytes, ...]:
    return tuple(packed[at : at + _ROOT] for at in range(0, len(packed), _ROOT))
