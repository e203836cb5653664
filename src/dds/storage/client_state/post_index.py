"""A home's copy of the entries in its log of posts, so that it can list them and look up their names without the network.

The table is part of the catalog. The log is authoritative. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.protocol.post_terms import post_end_ms
from dds.protocol.references import Reference, decode_references, encode_references, foremost, united
from dds.storage.disk.database import Database
from dds.wire.catalog import Promises, Several, decode_promises, decode_several, encode

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS posts(cid BLOB PRIMARY KEY, position INT, name TEXT, size INT, kind TEXT, put_ms INT, "
    "ends_ms INT, class TEXT, k INT, m INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS packed_elsewhere(cid BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS own_terms(cid BLOB PRIMARY KEY, post_ms INT) WITHOUT ROWID",  # see PostRow.has_own_term
    "CREATE TABLE IF NOT EXISTS post_refs(cid BLOB PRIMARY KEY, several BLOB, promises BLOB) WITHOUT ROWID",
)


class PostRow(NamedTuple):
    cid: CID
    position: int
    name: str
    size_bytes: int
    kind: str
    put_ms: int
    ends_ms: int
    class_name: str  # the class that it will be packed in
    k: int | None
    m: int | None
    has_own_term: bool = False  # False: an older release put it, and it has the anchor's
    several: Several = ()  # see `references`
    promises: Promises = ()

    @property
    def references(self) -> tuple[Reference, ...]:
        found = decode_references(self.name, 0, self.several, self.promises, self.put_ms)  # no anchor is a post
        return tuple(each._replace(until_ms=each.until_ms or self.ends_ms) for each in found)

    def stating(self, references: Sequence[Reference]) -> PostRow:
        _, several, promises = encode_references(references, 0, self.put_ms, self.name)
        return self._replace(name=foremost(references, self.name).name, several=several, promises=promises)

    def end_ms(self, anchor_ms: int, now_ms: int) -> int:
        """See `post_end_ms`."""
        return post_end_ms(self.put_ms, self.ends_ms, anchor_ms=anchor_ms, now_ms=now_ms, has_own_term=self.has_own_term)


class PostIndex:
    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, row: PostRow) -> None:
        """A post that is put again keeps the later of its dates, and its other references."""
        self._db.batch("recording a post", lambda: self._add([row]))

    def restate(self, row: PostRow) -> None:
        """Replace a post's record, after it has lost a reference."""

        def write() -> None:
            self.forget(row.cid)
            self._add([row])

        self._db.batch("recording a post", write)

    def get(self, cid: CID) -> PostRow | None:
        """Also finds a packed post, as long as the log still has it."""
        return next(iter(self._rows("WHERE cid = ?", cid)), None)

    def unpacked(self, limit: int = -1) -> list[PostRow]:
        """List the unpacked posts, newest first."""
        return self._rows("WHERE cid NOT IN (SELECT cid FROM contents) ORDER BY position DESC LIMIT ?", limit)

    def mentioning(self, name: str) -> list[PostRow]:
        """List at least the posts with this name, newest first."""
        return self._rows("WHERE name = ?1 OR instr(several, CAST(?1 AS BLOB)) ORDER BY position DESC", name)

    def named_otherwise(self) -> list[PostRow]:
        """List the posts that may have another name than their object is listed by."""
        return self._rows("WHERE several IS NOT NULL OR EXISTS (SELECT 1 FROM contents WHERE contents.cid = posts.cid)")

    def in_segments(self) -> list[PostRow]:
        """List the posts that the home also has in segments."""
        return self._rows("WHERE EXISTS (SELECT 1 FROM contents WHERE contents.cid = posts.cid)")

    def replace(self, end: int, rows: Iterable[PostRow] = (), stale: Iterable[PostRow] = ()) -> None:
        """Replace the entries below position `end` with `rows`. Deletes `stale` at any position, unless they were put again."""
        rows, keys = list(rows), [(row.cid, row.position, row.put_ms) for row in stale]

        def write() -> None:
            self._db.execute("DELETE FROM posts WHERE position < ?", (end,))
            self._db.executemany("DELETE FROM posts WHERE cid = ? AND position = ? AND put_ms = ?", keys)
            self._db.execute("DELETE FROM own_terms WHERE cid NOT IN (SELECT cid FROM posts)")
            self._db.execute("DELETE FROM post_refs WHERE cid NOT IN (SELECT cid FROM posts)")
            self._add(rows)

        self._db.batch("recording posts", write)

    def forget(self, cid: CID) -> None:
        self._db.run("deleting a post's record", lambda: self._db.execute("DELETE FROM posts WHERE cid = ?", (cid,)))

    def note_packed_elsewhere(self, cid: CID) -> None:
        """Record a post packed by a home with a separate catalog; its segment may hold posts unknown to this home."""
        self._db.run("recording a post", lambda: self._db.execute("REPLACE INTO packed_elsewhere VALUES (?)", (cid,)))

    def packed_elsewhere(self) -> set[CID]:
        query = "SELECT cid FROM packed_elsewhere"
        return self._db.run("listing posts", lambda: {CID(cid) for (cid,) in self._db.execute(query)})

    def _add(self, rows: Sequence[PostRow]) -> None:
        run = self._db.execute
        for new in rows:
            row = new
            if (earlier := self.get(new.cid)) is not None:
                row = new.stating(united([*earlier.references, *new.references]))
                row = row._replace(ends_ms=max(new.ends_ms, earlier.ends_ms))
            *columns, has_own_term, several, promises = row
            run("REPLACE INTO posts VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", columns)
            run("REPLACE INTO own_terms VALUES (?, ?)", (row.cid, row.put_ms if has_own_term else None))
            if several:
                run("REPLACE INTO post_refs VALUES (?, ?, ?)", (row.cid, encode(several), encode(promises)))
            else:
                run("DELETE FROM post_refs WHERE cid = ?", (row.cid,))

    def _rows(self, where: str, *values: object) -> list[PostRow]:
        tables = "posts LEFT JOIN own_terms USING (cid) LEFT JOIN post_refs USING (cid)"
        query = f"SELECT posts.*, post_ms IS put_ms, several, promises FROM {tables} {where}"  # noqa: S608 - values are bound
        rows = self._db.run("listing posts", lambda: self._db.execute(query, values).fetchall())
        return [PostRow._make([*row, decode_several(several), decode_promises(promises)]) for *row, several, promises in rows]
