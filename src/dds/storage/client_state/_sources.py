"""The local paths that a home's objects were put from. Objects are versions of each other if they came from the same path.

Paths mean nothing on another machine, so they are not synchronized. Bytes, streams, and the puts of other homes and of earlier
releases have none: such an object is never taken for a version of another. Source: docs/manual/storing.md, "Versions".
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.storage.disk.database import Database

TABLE: Final = "CREATE TABLE IF NOT EXISTS sources(cid BLOB, path BLOB, PRIMARY KEY(cid, path)) WITHOUT ROWID"
# The paths that release 0.3 or later has put. Digests, because a row outlasts its objects.
CHECKED_TABLE: Final = "CREATE TABLE IF NOT EXISTS checked_sources(digest BLOB PRIMARY KEY) WITHOUT ROWID"
DIGEST_BYTES: Final = 16
PRESERVED_TABLE: Final = "CREATE TABLE IF NOT EXISTS preserved(path_hash BLOB PRIMARY KEY, what TEXT) WITHOUT ROWID"


def source_of(path: str | Path) -> str:
    """One spelling for all ways to name a path."""
    return os.path.realpath(path)


def _digest(path: bytes) -> bytes:
    return tagged_hash(b"dds/checked-source/v1", path)[:DIGEST_BYTES]


class Sources:
    def __init__(self, db: Database) -> None:
        self._db = db

    def note(self, cid: CID, path: Path) -> None:
        source = os.fsencode(source_of(path))

        def write() -> None:
            self._db.execute("INSERT OR IGNORE INTO sources VALUES (?, ?)", (cid, source))
            self._db.execute("INSERT OR IGNORE INTO checked_sources VALUES (?)", (_digest(source),))

        self._db.write("recording a source", write)

    def of_earlier_releases(self) -> dict[str, bool]:
        """The paths of listed objects that only releases before 0.3 have put, largest first, and whether one is public."""
        query = (
            "SELECT path, max(cid NOT IN (SELECT cid FROM privates)) FROM sources JOIN contents USING(cid) "
            "GROUP BY path ORDER BY max(size) DESC"
        )

        def read() -> dict[str, bool]:
            checked = {digest for (digest,) in self._db.execute("SELECT digest FROM checked_sources")}
            return {
                os.fsdecode(path): bool(is_public)
                for path, is_public in self._db.execute(query)
                if _digest(path) not in checked
            }

        return self._db.run("looking up sources", read)

    def of(self, cids: Iterable[CID]) -> dict[CID, set[str]]:
        """The paths of each object. Identical content can have several."""
        found = {cid: set[str]() for cid in cids}
        for cid, path in self._db.run("looking up sources", lambda: self._db.rows_of("SELECT * FROM sources", "cid", found)):
            found[cid].add(os.fsdecode(path))
        return found

    def preserved(self, path: Path) -> set[str]:
        """Which of "mode" and "mtime" the last put of `path` stored."""
        keys = [_hashed(path)]
        rows = self._db.run("looking up sources", lambda: self._db.rows_of("SELECT what FROM preserved", "path_hash", keys))
        return {word for (what,) in rows for word in what.split()}

    def note_preserved(self, path: Path, what: set[str]) -> None:
        row = _hashed(path), " ".join(sorted(what))
        self._db.run("recording a source", lambda: self._db.execute("INSERT OR REPLACE INTO preserved VALUES (?, ?)", row))


def _hashed(path: Path) -> bytes:
    """The row outlives an erasure, so it must not hold the name."""
    return _digest(os.fsencode(source_of(path)))


class Keyed(NamedTuple):
    """A private object."""

    cid: CID
    salt: bytes
    sources: set[str]


def newest_version(namesakes: Sequence[Keyed], updated: str = "") -> Keyed | None:
    """Which of the private objects of one name, newest first, that name means; None if that would be a guess between keys.
    `updated`: the source that is being put, whose own versions are preferred.
    """
    own = next((at for at, each in enumerate(namesakes) if updated in each.sources), None)
    if own is None:
        chosen, rivals = namesakes[0], [each for each in namesakes if not each.sources & namesakes[0].sources]
    else:  # a newer one of unknown source may have replaced its key
        chosen, rivals = namesakes[own], [each for each in namesakes[:own] if not each.sources]
    return chosen if all(each.salt == chosen.salt for each in rivals) else None
