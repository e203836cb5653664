"""Replicas of heads on disk (SQLite): a node's, and the newest records that a home has seen.

One row for each anchor. `due_ms` orders a node's queue of heads to compare with other holders, and the order in which a home
forgets. Callers verify signatures. Source: docs/spec/heads.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.ids import SegmentID
from dds.protocol.heads import Replica
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import Durability
from dds.storage.node_state.anchored_store import FORGET_SEATS, AnchoredStore, Due, add_seats
from dds.wire.heads import Numbered

FILE_NAME: Final = "heads.sqlite"
STORE_VERSION: Final = 2
CACHE_KIB: Final = 256

_SCHEMA = """
CREATE TABLE IF NOT EXISTS heads(anchor BLOB PRIMARY KEY, due_ms INT NOT NULL, failures INT NOT NULL DEFAULT 0, key BLOB
  NOT NULL,
  joined BLOB NOT NULL, promised INT NOT NULL, sequence INT NOT NULL, promise BLOB NOT NULL, record BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS heads_due ON heads(due_ms)
"""
_LAYOUT: Final = Layout(
    "the store of heads",
    "Missing heads are fetched again from their holders",
    Durability.DURABLE,
    STORE_VERSION,
    _SCHEMA,
    cache_kib=CACHE_KIB,
    is_shared=True,
    migrate=lambda db: add_seats(db, "heads"),
    after_salvage=FORGET_SEATS,
)


class Stored(NamedTuple):
    key: bytes = b""  # empty until a new holder learns it
    replica: Replica = Replica()


class HeadStore(AnchoredStore):
    """Several processes may share it."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / FILE_NAME, _LAYOUT, "using heads")

    def get(self, anchor: SegmentID) -> Stored:
        return self._read(lambda db: _get(db, anchor), None) or Stored()

    def sequences(self, anchors: Sequence[SegmentID]) -> dict[SegmentID, int]:
        """Those of the records, for anchors that have a row."""
        marks = ",".join("?" * len(anchors))
        return dict(self._rows(f"SELECT anchor, sequence FROM heads WHERE anchor IN ({marks})", *anchors))  # noqa: S608 - only marks

    def merge(self, anchor: SegmentID, key: bytes, offered: Replica, due_ms: int, *, is_proposal: bool = False) -> Stored:
        """Merge durably and return the result. A new row is due at `due_ms`. `offered.joined` applies unless it is empty."""

        def write(db: Database) -> Stored:
            found = _get(db, anchor)
            old = found or Stored()
            replica = old.replica.merge(offered.promise, offered.record, is_proposal=is_proposal)
            replica = replica._replace(joined=offered.joined or old.replica.joined)
            new = Stored(key or old.key, replica)
            if new != found:
                promise, record, joined = replica.promise, replica.record, replica.joined
                db.execute(
                    "INSERT INTO heads VALUES(?1, ?2, 0, ?3, ?4, ?5, ?6, ?7, ?8) ON CONFLICT(anchor) "
                    "DO UPDATE SET key = ?3, joined = ?4, promised = ?5, sequence = ?6, promise = ?7, record = ?8",
                    (anchor, due_ms, new.key, joined, promise.sequence, record.sequence, promise.raw, record.raw),
                )
            return new

        return self._write(write)

    def schedule(self, anchor: SegmentID, due_ms: int, failures: int = 0) -> None:
        """Makes an empty row if there is none."""
        statement = (
            "INSERT INTO heads VALUES(?1, ?2, ?3, x'', x'', 0, 0, x'', x'') "
            "ON CONFLICT(anchor) DO UPDATE SET due_ms = ?2, failures = ?3"
        )
        self._do(lambda db: db.execute(statement, (anchor, due_ms, failures)))

    def first_due(self, count: int) -> list[Due]:
        return [Due(*row) for row in self._rows("SELECT anchor, due_ms, failures FROM heads ORDER BY due_ms LIMIT ?", count)]

    def hasten(self, due_ms: int) -> None:
        """Cap the due time of every head."""
        self._read(lambda db: db.execute("UPDATE heads SET due_ms = ?1, failures = 0 WHERE due_ms > ?1", (due_ms,)), None)

    def joined(self, anchor: SegmentID) -> bytes:
        return self.get(anchor).replica.joined

    def delete(self, anchor: SegmentID) -> None:
        def write(db: Database) -> None:
            db.execute("DELETE FROM heads WHERE anchor = ?", (anchor,))
            self._forget_standing(db, anchor)

        self._write(write)

    def keep_latest(self, count: int) -> None:
        """Delete all but the `count` rows with the latest `due_ms`."""
        statement = "DELETE FROM heads WHERE rowid IN (SELECT rowid FROM heads ORDER BY due_ms DESC LIMIT -1 OFFSET ?)"
        self._do(lambda db: db.execute(statement, (count,)))


def _get(db: Database, anchor: SegmentID) -> Stored | None:
    row = db.execute(
        "SELECT key, promised, promise, sequence, record, joined FROM heads WHERE anchor = ?", (anchor,)
    ).fetchone()
    return None if row is None else Stored(row[0], Replica(Numbered(row[1], row[2]), Numbered(row[3], row[4]), row[5]))
