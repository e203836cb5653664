"""The manifests in a store's index: which are held, how each arrived, and the space used by those sent without a segment.

Anyone can sign and send a manifest for any content at no cost. So the index records which manifests came with a segment, or
from a publisher that stored a segment that they list (`Rank`). Those are served first and are never displaced by the others.
This module counts; commit.py enforces the limits.

The journal shows that a manifest came with a segment only until it is compacted. After an index rebuild some manifests
therefore rank lower, without being deleted, until the node checks them again (node/keep/manifest_keeper.py).
Source: docs/spec/manifest.md.
"""

from __future__ import annotations

import sqlite3
from enum import IntEnum
from typing import NamedTuple

from dds.storage.fragments.journal import Manifest


class Rank(IntEnum):
    """How a manifest arrived. Readers get the highest rank first."""

    ALONE = 0  # sent alone, by a publisher with no known segment of it here
    OWNED = 1  # sent alone, by a publisher that stored or pays for a listed segment here
    STORED = 2  # came with a segment


class Room(NamedTuple):
    """The space used by manifests that arrived without a segment."""

    size: int = 0  # bytes
    manifests: int = 0


_ALL = b""  # the row of all publishers together
SCHEMA = """
CREATE TABLE IF NOT EXISTS manifest_ranks(cid BLOB, publisher BLOB, rank INT, PRIMARY KEY(cid, publisher)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS manifest_room(publisher BLOB PRIMARY KEY, size INT, count INT) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS heirs(former BLOB, heir BLOB, PRIMARY KEY(former, heir)) WITHOUT ROWID;
DELETE FROM manifest_room;
INSERT INTO manifest_room SELECT publisher, sum(length), count(*) FROM manifests LEFT JOIN manifest_ranks USING(cid, publisher)
  WHERE ifnull(rank, 0) < 2 GROUP BY publisher;
INSERT INTO manifest_room SELECT x'', total(size), total(count) FROM manifest_room;
CREATE TABLE IF NOT EXISTS manifest_anchors(segment BLOB, cid BLOB, publisher BLOB, PRIMARY KEY(segment, cid,
  publisher)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS manifest_anchors_content ON manifest_anchors(cid, publisher);
CREATE TABLE IF NOT EXISTS manifests_unfiled(cid BLOB, publisher BLOB, PRIMARY KEY(cid, publisher)) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS manifest_came AFTER INSERT ON manifests
  BEGIN INSERT OR IGNORE INTO manifests_unfiled VALUES (new.cid, new.publisher); END;
CREATE TRIGGER IF NOT EXISTS manifest_went AFTER DELETE ON manifests
  BEGIN INSERT OR IGNORE INTO manifests_unfiled VALUES (old.cid, old.publisher); END;
INSERT OR IGNORE INTO manifests_unfiled SELECT cid, publisher FROM manifests
  WHERE NOT EXISTS (SELECT 1 FROM sqlite_master WHERE name = 'pointers');
CREATE TABLE IF NOT EXISTS annotations(id INTEGER PRIMARY KEY, cid BLOB, publisher BLOB, segment BLOB, UNIQUE(cid, publisher));
CREATE TABLE IF NOT EXISTS pointers(key BLOB, annotation INT, PRIMARY KEY(key, annotation)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS pointers_annotation ON pointers(annotation);
CREATE TABLE IF NOT EXISTS pack_manifests(id INTEGER PRIMARY KEY, cid BLOB, publisher BLOB, UNIQUE(cid, publisher));
CREATE TABLE IF NOT EXISTS pack_members(content BLOB, manifest INT, number INT, PRIMARY KEY(content, manifest)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS pack_members_manifest ON pack_members(manifest);
"""  # also for manifest_anchors.py, pointers.py and pack_members.py. In an older index, it counts and queues the manifests


def put(db: sqlite3.Connection, op: Manifest, pack: int, at: int) -> int:
    """Record a manifest's location (`at` in `pack`), and return the change in manifest bytes."""
    rank = rank_of(db, op.cid, op.publisher)
    freed = _remove(db, op.cid, op.publisher, rank)
    row = (op.cid, op.publisher, op.created_ms, pack, at, op.length, op.crc)
    db.execute("INSERT INTO manifests VALUES (?, ?, ?, ?, ?, ?, ?)", row)
    if rank < Rank.STORED:
        _count(db, op.publisher, op.length, 1)
    return op.length - freed


def drop(db: sqlite3.Connection, cid: bytes, publisher: bytes) -> int:
    """Delete a manifest's entry, and return its size."""
    freed = _remove(db, cid, publisher, rank_of(db, cid, publisher))
    db.execute("DELETE FROM manifest_ranks WHERE cid = ? AND publisher = ?", (cid, publisher))
    return freed


def raise_rank(db: sqlite3.Connection, cid: bytes, publisher: bytes, rank: Rank) -> bool:
    """Raise a manifest's rank, before or after it is put, and return whether the rank changed."""
    before = rank_of(db, cid, publisher)
    if rank <= before:
        return False
    db.execute("INSERT OR REPLACE INTO manifest_ranks VALUES (?, ?, ?)", (cid, publisher, rank))
    if rank == Rank.STORED:
        query = "SELECT length FROM manifests WHERE cid = ? AND publisher = ?"
        for (length,) in db.execute(query, (cid, publisher)).fetchall():
            _count(db, publisher, -length, -1)
    return True


def rank_of(db: sqlite3.Connection, cid: bytes, publisher: bytes) -> Rank:
    row = db.execute("SELECT rank FROM manifest_ranks WHERE cid = ? AND publisher = ?", (cid, publisher)).fetchone()
    return Rank.ALONE if row is None else Rank(row[0])


def strangers(db: sqlite3.Connection, cid: bytes) -> int:
    """Count an object's manifests of rank ALONE."""
    query = "SELECT count(*) FROM manifests LEFT JOIN manifest_ranks USING(cid, publisher) WHERE cid = ? AND rank IS NULL"
    count: int = db.execute(query, (cid,)).fetchone()[0]
    return count


def room_of(db: sqlite3.Connection, publisher: bytes = _ALL) -> Room:
    """Return the space used by one publisher's manifests, or by all, excluding those that came with a segment."""
    row = db.execute("SELECT size, count FROM manifest_room WHERE publisher = ?", (publisher,)).fetchone()
    return Room() if row is None else Room(*map(int, row))


def rooms(db: sqlite3.Connection) -> dict[bytes, Room]:
    """Return `room_of` for every publisher."""
    rows = db.execute("SELECT publisher, size, count FROM manifest_room WHERE publisher != ?", (_ALL,)).fetchall()
    return {publisher: Room(size, count) for publisher, size, count in rows}


def came_alone(db: sqlite3.Connection, publisher: bytes, limit: int) -> list[bytes]:
    """List the objects whose manifest from this publisher came without a segment."""
    query = (
        "SELECT cid FROM manifests LEFT JOIN manifest_ranks USING(cid, publisher) "
        "WHERE publisher = ? AND ifnull(rank, 0) < ? LIMIT ?"
    )
    return [cid for (cid,) in db.execute(query, (publisher, Rank.STORED, limit)).fetchall()]


def _remove(db: sqlite3.Connection, cid: bytes, publisher: bytes, rank: Rank) -> int:
    delete = "DELETE FROM manifests WHERE cid = ? AND publisher = ? RETURNING length"
    lengths = [int(length) for (length,) in db.execute(delete, (cid, publisher)).fetchall()]
    if lengths and rank < Rank.STORED:
        _count(db, publisher, -sum(lengths), -1)
    return sum(lengths)


def _count(db: sqlite3.Connection, publisher: bytes, size: int, count: int) -> None:
    add = (
        "INSERT INTO manifest_room VALUES (?, ?, ?) "
        "ON CONFLICT(publisher) DO UPDATE SET size = size + excluded.size, count = count + excluded.count"
    )
    db.executemany(add, [(publisher, size, count), (_ALL, size, count)])
    db.execute("DELETE FROM manifest_room WHERE publisher = ? AND count = 0", (publisher,))
