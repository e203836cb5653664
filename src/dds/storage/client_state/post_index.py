"""A home's copy of the entries in its log of posts, so that it can list them and look up their names without the network.

The table is part of the catalog; older releases ignore it. The log is authoritative. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.protocol._post_terms import post_end_ms
from dds.storage.disk.database import Database

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS posts(cid BLOB PRIMARY KEY, position INT, name TEXT, size INT, kind TEXT, put_ms INT, "
    "ends_ms INT, class TEXT, k INT, m INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS packed_elsewhere(cid BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS own_terms(cid BLOB PRIMARY KEY, post_ms INT) WITHOUT ROWID",  # see PostRow.has_own_term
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

    def end_ms(self, anchor_ms: int, now_ms: int) -> int:
        """See `post_end_ms`."""
        return post_end_ms(self.put_ms, self.ends_ms, anchor_ms=anchor_ms, now_ms=now_ms, has_own_term=self.has_own_term)


class PostIndex:
    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, row: PostRow) -> None:
        """A post that is put again keeps the later of its dates."""
        self._db.write("recording a post", lambda: self._add([row]))

    def get(self, cid: CID) -> PostRow | None:
        """Also finds a packed post, as long as the log still has it."""
        return next(iter(self._rows("WHERE cid = ?", cid)), None)

    def unpacked(self, limit: int = -1) -> list[PostRow]:
        """List the unpacked posts, newest first."""
        return self._rows("WHERE cid NOT IN (SELECT cid FROM contents) ORDER BY position DESC LIMIT ?", limit)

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
            self._add(rows)

        self._db.write("recording posts", write)

    def forget(self, cid: CID) -> None:
        self._db.run("deleting a post's record", lambda: self._db.execute("DELETE FROM posts WHERE cid = ?", (cid,)))

    def note_packed_elsewhere(self, cid: CID) -> None:
        """Record a post packed by a home with a separate catalog; its segment may hold posts unknown to this home."""
        self._db.run("recording a post", lambda: self._db.execute("REPLACE INTO packed_elsewhere VALUES (?)", (cid,)))

    def packed_elsewhere(self) -> set[CID]:
        query = "SELECT cid FROM packed_elsewhere"
        return self._db.run("listing posts", lambda: {CID(cid) for (cid,) in self._db.execute(query)})

    def _add(self, rows: Sequence[PostRow]) -> None:
        ends_ms = "max(?7, coalesce((SELECT ends_ms FROM posts WHERE cid = ?1), 0))"
        insert = f"REPLACE INTO posts VALUES (?1, ?2, ?3, ?4, ?5, ?6, {ends_ms}, ?8, ?9, ?10)"  # noqa: S608 - a constant
        self._db.executemany(insert, [row[:-1] for row in rows])
        marks = [(row.cid, row.put_ms if row.has_own_term else None) for row in rows]
        self._db.executemany("REPLACE INTO own_terms VALUES (?, ?)", marks)

    def _rows(self, where: str, *values: object) -> list[PostRow]:
        query = "SELECT posts.*, post_ms IS put_ms FROM posts LEFT JOIN own_terms USING (cid) " + where  # noqa: S608 - our texts
        return self._db.run("listing posts", lambda: [PostRow(*row) for row in self._db.execute(query, values)])
