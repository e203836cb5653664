"""What a node remembers while it finds out which of its shares the ledger no longer assigns to it (SQLite).

Four memories in one file. *Commits*: shares that were committed for a reservation, until that one is known to be closed: they
are not on the ledger yet, and must not be taken for forgotten ones. *Unassigned*: shares that the ledger gave to nobody or to
somebody else, and the epoch in which that was first seen. *Ended*: those of them whose content has ended, and how many epochs
this node had seen by then. *Ours*: shares of which there is evidence that they were this
ledger's, by a commit for one of its reservations or because it was seen to assign them here; no other is its to take away. A
lost file costs time and space, never data: all is then seen for the first time.

*Paid*: until when each of ours was paid for when the ledger last showed it, for protecting it after a rollback.

Beside them, *whose word that is*: the ledger that all this was read on, and the latest epoch that it has said. Epochs of
another ledger, or of one that was set back, are not to be counted on from these. And *how many epochs were seen*: one is
counted when the ledger first says that it has come. So neither a time in which the node was off counts, nor one in which the
ledger did not answer or stood still: nobody could act on what it says then.
"""

from __future__ import annotations

import threading
from collections.abc import Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from dds.primitives.ids import SegmentID, SegmentRoot
from dds.protocol.letting_go import Noted
from dds.protocol.rollback import Paid
from dds.storage.fileops import disk_errors
from dds.storage.reader import HoldKey
from dds.storage.sqlite_file import Durability, open_file

VERSION: Final = 1
TIME_MS_MAX: Final = (1 << 63) - 1  # the most that SQLite stores
COMMITS_MAX: Final = 1 << 20  # rows; beyond them the oldest go: their reservations have long expired

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS commits(at INTEGER PRIMARY KEY, segment BLOB, root BLOB, place INT, reservation BLOB,
  UNIQUE(segment, root, place, reservation));
CREATE INDEX IF NOT EXISTS commits_reservation ON commits(reservation);
CREATE TABLE IF NOT EXISTS unassigned(segment BLOB, root BLOB, place INT, since INT, PRIMARY KEY(segment, root, place))
  WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS ended(segment BLOB, root BLOB, place INT, seen INT, PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS ours(segment BLOB, root BLOB, place INT, PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS paid(segment BLOB, root BLOB, place INT, history INT, until_ms INT,
  PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS ledger(one INTEGER PRIMARY KEY CHECK (one = 1), identity BLOB, epoch INT);
CREATE TABLE IF NOT EXISTS seen(one INTEGER PRIMARY KEY CHECK (one = 1), epochs INT);
CREATE TABLE IF NOT EXISTS cursor(one INTEGER PRIMARY KEY CHECK (one = 1), segment BLOB);
"""

_NOT_ENDED: Final = "DELETE FROM ended WHERE segment = ? AND root = ? AND place = ?"


class UnassignedLog:
    """Safe to use from several threads. All methods block on the disk."""

    def __init__(self, path: Path) -> None:
        """
        Raises:
            StorageError
        """
        self._lock = threading.Lock()
        with disk_errors(f"opening {path}"):
            what, hint = "a log of unassigned shares", "move it away; a new one is made"
            self._db = open_file(path, Durability.LOSABLE, what=what, version=VERSION, schema=_SCHEMA, hint=hint)
            self._db.executescript(_SCHEMA)  # tables that a later release of the same version has added

    def close(self) -> None:
        with self._lock:
            self._db.close()

    def committed(self, hold: HoldKey, reservation: bytes, history: int = 0) -> None:
        """A share became durable for a reservation: whatever was thought of it before no longer holds. It is evidence only once
        the ledger has said which one it is: the node may be given another one before that."""
        with disk_errors("noting a commit"), self._lock, self._db:
            self._db.execute("BEGIN IMMEDIATE")
            self._db.execute(
                "INSERT OR REPLACE INTO commits(segment, root, place, reservation) VALUES (?, ?, ?, ?)", (*hold, reservation)
            )
            self._assigned(hold)
            self._db.execute("INSERT OR IGNORE INTO ours SELECT ?, ?, ? FROM ledger", hold)
            unknown = (
                "INSERT INTO paid VALUES (?1, ?2, ?3, ?4, NULL) ON CONFLICT DO UPDATE SET until_ms = NULL WHERE history = ?4"
            )
            self._db.execute(unknown, (*hold, history))
            self._db.execute("DELETE FROM commits WHERE at <= (SELECT max(at) FROM commits) - ?", (COMMITS_MAX,))

    def reservations(self, segments: Sequence[SegmentID]) -> dict[HoldKey, set[bytes]]:
        """The reservations that shares of these segments were committed for, as far as they are not closed."""
        found: dict[HoldKey, set[bytes]] = {}
        with disk_errors("looking up commits"), self._lock:
            for segment in segments:
                query = "SELECT root, place, reservation FROM commits WHERE segment = ?"
                for root, place, reservation in self._db.execute(query, (segment,)):
                    found.setdefault(HoldKey(segment, SegmentRoot(root), place), set()).add(reservation)
        return found

    def closed(self, reservations: Iterable[bytes]) -> None:
        """These reservations will not be registered any more, or were."""
        with disk_errors("noting reservations"), self._lock:
            for reservation in reservations:
                self._db.execute("DELETE FROM commits WHERE reservation = ?", (reservation,))

    def seen(
        self, assigned: Iterable[HoldKey], unassigned: Iterable[HoldKey], ended: Container[HoldKey], epoch: int
    ) -> dict[HoldKey, Noted]:
        """Note what the ledger said in `epoch`; since when each of the unassigned is so, without a break. `ended`: those whose
        content has ended. One that there is no evidence of that it was ever this ledger's is not among what is returned."""
        is_ours = "SELECT 1 FROM ours WHERE segment = ? AND root = ? AND place = ?"
        noted: dict[HoldKey, Noted] = {}
        with disk_errors("noting assignments"), self._lock:
            self._db.execute("BEGIN IMMEDIATE")
            try:
                for hold in assigned:
                    self._db.execute("INSERT OR IGNORE INTO ours VALUES (?, ?, ?)", hold)
                    self._assigned(hold)
                now = self._epochs_seen()
                for hold in unassigned:
                    if self._db.execute(is_ours, hold).fetchone() is not None:
                        noted[hold] = self._unassigned(hold, epoch, now if hold in ended else None)
            finally:
                self._db.execute("COMMIT")
        return noted

    def _assigned(self, hold: HoldKey) -> None:
        self._db.execute("DELETE FROM unassigned WHERE segment = ? AND root = ? AND place = ?", hold)
        self._db.execute(_NOT_ENDED, hold)

    def _unassigned(self, hold: HoldKey, epoch: int, ended: int | None) -> Noted:
        """`ended`: that its content has, and how many epochs were seen up to now."""
        self._db.execute("INSERT OR IGNORE INTO unassigned VALUES (?, ?, ?, ?)", (*hold, epoch))
        query = "SELECT since FROM unassigned WHERE segment = ? AND root = ? AND place = ?"
        (since,) = self._db.execute(query, hold).fetchone()
        if ended is None:
            self._db.execute(_NOT_ENDED, hold)
            return Noted(since)
        self._db.execute("INSERT OR IGNORE INTO ended VALUES (?, ?, ?, ?)", (*hold, ended))
        (first,) = self._db.execute("SELECT seen FROM ended WHERE segment = ? AND root = ? AND place = ?", hold).fetchone()
        return Noted(since, ended - first)

    def _epochs_seen(self) -> int:
        row = self._db.execute("SELECT epochs FROM seen").fetchone()
        return 0 if row is None else int(row[0])

    def epochs_seen(self) -> int:
        with disk_errors("counting epochs"), self._lock:
            return self._epochs_seen()

    def paid(self, holds: Iterable[HoldKey]) -> dict[HoldKey, Paid]:
        """Of those that are ours."""
        query = (
            "SELECT coalesce(history, 0), until_ms FROM ours LEFT JOIN paid USING(segment, root, place) "
            "WHERE segment = ? AND root = ? AND place = ?"
        )
        with disk_errors("looking up payments"), self._lock:
            return {hold: Paid(*row) for hold in holds for row in self._db.execute(query, hold)}

    def note_paid(self, paid: Mapping[HoldKey, Paid]) -> None:
        rows = [(*hold, each.history, each.until_ms and min(each.until_ms, TIME_MS_MAX)) for hold, each in paid.items()]
        with disk_errors("noting payments"), self._lock, self._db:
            self._db.execute("BEGIN IMMEDIATE")
            self._db.executemany("INSERT OR REPLACE INTO paid VALUES (?, ?, ?, ?, ?)", rows)

    def start_over(self, identity: bytes, epoch: int) -> None:
        """The ledger was restored or replaced: epochs are counted on from this one, and every grace begins again."""
        with disk_errors("noting the ledger"), self._lock, self._db:
            self._db.execute("BEGIN IMMEDIATE")
            self._db.execute("INSERT OR REPLACE INTO ledger VALUES (1, ?, ?)", (identity, epoch))
            self._db.execute("DELETE FROM unassigned")
            self._db.execute("DELETE FROM ended")

    def is_unassigned(self, hold: HoldKey) -> bool:
        """Whether that is what was seen last, and no commit came since."""
        query = "SELECT 1 FROM unassigned WHERE segment = ? AND root = ? AND place = ?"
        with disk_errors("looking up assignments"), self._lock:
            return self._db.execute(query, hold).fetchone() is not None

    def meet(self, identity: bytes, epoch: int) -> tuple[bytes, int]:
        """A ledger says which one it is, and its epoch. What was known before: (identity, latest epoch), the same where nothing
        was. An epoch that is later is noted, another ledger is not."""
        with disk_errors("noting the ledger"), self._lock:
            row = self._db.execute("SELECT identity, epoch FROM ledger").fetchone()
            known = (identity, epoch) if row is None else (bytes(row[0]), int(row[1]))
            if row is None or (known[0] == identity and epoch > known[1]):
                self._db.execute("INSERT OR REPLACE INTO ledger VALUES (1, ?, ?)", (identity, epoch))
                self._db.execute("INSERT OR REPLACE INTO seen VALUES (1, ?)", (self._epochs_seen() + 1,))
        return known

    def forget(self, hold: HoldKey) -> None:
        """The share is gone."""
        with disk_errors("noting assignments"), self._lock:
            self._assigned(hold)
            self._db.execute("DELETE FROM commits WHERE segment = ? AND root = ? AND place = ?", hold)
            self._db.execute("DELETE FROM paid WHERE segment = ? AND root = ? AND place = ?", hold)
            self._db.execute("DELETE FROM ours WHERE segment = ? AND root = ? AND place = ?", hold)

    def cursor(self) -> bytes:
        """The last segment that was looked at; b"" to begin."""
        with disk_errors("reading a cursor"), self._lock:
            row = self._db.execute("SELECT segment FROM cursor").fetchone()
        return b"" if row is None else bytes(row[0])

    def set_cursor(self, segment: bytes) -> None:
        with disk_errors("noting a cursor"), self._lock:
            self._db.execute("INSERT OR REPLACE INTO cursor VALUES (1, ?)", (segment,))
