"""A node's garbage-collection state: which of its shares the ledger no longer assigns to it (SQLite).

*Commits*: shares committed for a reservation that is not yet known to be closed; they are not on the ledger yet and must not be
mistaken for abandoned ones. *Unassigned*: shares that the ledger assigns to no node or to another, with the epoch in which that
was first seen. *Ended*: those whose content has ended, with the number of epochs seen by then. *Ours*: shares known to belong
to this ledger, from a commit or an observed assignment; only these may be deleted. Losing the file costs time and space, never
data.

*Paid*: the last known end of each share's term, used to protect it after a rollback. *Promised*: until when a receipt holds
that the node has signed to have the share revived.

The file also records the ledger that was read and its latest epoch, so epochs of another or a rolled-back ledger are not
counted on from these. It counts the *epochs seen*, one whenever the ledger first reports a new one. Time during which the node
was off, or the ledger unreachable or stalled, does not count, because nobody could act then.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from dds.primitives.ids import SegmentID, SegmentRoot
from dds.protocol.garbage_collection import Noted
from dds.protocol.rollback import Paid
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import SMALL_PAGE_BYTES, Durability
from dds.storage.fragments.reader import HoldKey
from dds.storage.node_state import spare_shares

VERSION: Final = 2
TIME_MS_MAX: Final = (1 << 63) - 1  # the most that SQLite stores
COMMITS_MAX: Final = 1 << 20  # rows; the oldest are dropped, as their reservations have long expired

_SCHEMA: Final = f"""{spare_shares.SCHEMA}
CREATE TABLE IF NOT EXISTS commits(at INTEGER PRIMARY KEY, segment BLOB, root BLOB, place INT, reservation BLOB,
  UNIQUE(segment, root, place, reservation));
CREATE INDEX IF NOT EXISTS commits_reservation ON commits(reservation);
CREATE TABLE IF NOT EXISTS unassigned(segment BLOB, root BLOB, place INT, since INT, PRIMARY KEY(segment, root, place))
  WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS ended(segment BLOB, root BLOB, place INT, seen INT, PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS ours(segment BLOB, root BLOB, place INT, PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS paid(segment BLOB, root BLOB, place INT, history INT, until_ms INT,
  PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS promised(segment BLOB, root BLOB, place INT, until INT, PRIMARY KEY(segment, root, place))
  WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS provisional(segment BLOB, root BLOB, place INT, bytes INT, PRIMARY KEY(segment, root, place))
  WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS ledger(one INTEGER PRIMARY KEY CHECK (one = 1), identity BLOB, epoch INT);
CREATE TABLE IF NOT EXISTS seen(one INTEGER PRIMARY KEY CHECK (one = 1), epochs INT);
CREATE TABLE IF NOT EXISTS cursor(one INTEGER PRIMARY KEY CHECK (one = 1), segment BLOB);
"""

_NOT_ENDED: Final = "DELETE FROM ended WHERE segment = ? AND root = ? AND place = ?"
_LAYOUT: Final = Layout(
    "the log of unassigned shares",
    "No share is lost; those that the ledger had already released keep their space",
    Durability.LOSABLE,
    VERSION,
    _SCHEMA,
    is_derived=True,
    page_bytes=SMALL_PAGE_BYTES,
    is_salvaged=False,  # a share whose commit is lost would look abandoned
)


class UnassignedLog:
    """Safe to use from several threads. All methods block on the disk."""

    def __init__(self, path: Path) -> None:
        """
        Raises:
            StorageError
        """
        self._db = Database(path, _LAYOUT)
        self.spare = spare_shares.SpareShares(self._db)

    def close(self) -> None:
        self._db.close()

    def committed(self, hold: HoldKey, reservation: bytes, history: int = 0) -> None:
        """Record a share committed for a reservation, and clear its earlier state. It is marked as ours only if the ledger's
        identity is already known, since the node may still be pointed at another ledger.
        """
        with self._db.transaction("recording a commit"):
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

    def add_provisional(self, hold: HoldKey, size_bytes: int) -> bool:
        """Record a share that is accepted during an outage of the ledger. Returns whether it is new."""
        with self._db.using("recording a provisional share"):
            return self._db.execute("INSERT OR IGNORE INTO provisional VALUES (?, ?, ?, ?)", (*hold, size_bytes)).rowcount > 0

    def drop_provisional(self, hold: HoldKey) -> None:
        with self._db.using("recording a provisional share"):
            self._db.execute("DELETE FROM provisional WHERE segment = ? AND root = ? AND place = ?", hold)

    def is_provisional(self, hold: HoldKey) -> bool:
        with self._db.using("looking up provisional shares"):
            return bool(
                self._db.execute("SELECT 1 FROM provisional WHERE segment = ? AND root = ? AND place = ?", hold).fetchone()
            )

    def provisional(self, after: bytes, count: int) -> list[HoldKey]:
        query = "SELECT segment, root, place FROM provisional WHERE segment > ? ORDER BY segment LIMIT ?"
        with self._db.using("looking up provisional shares"):
            return [HoldKey(*row) for row in self._db.execute(query, (after, count))]

    def provisional_bytes(self) -> int:
        with self._db.using("looking up provisional shares"):
            return int(self._db.execute("SELECT coalesce(sum(bytes), 0) FROM provisional").fetchone()[0])

    def reservations(self, segments: Sequence[SegmentID]) -> dict[HoldKey, set[bytes]]:
        """Return the open reservations for which shares of these segments were committed."""
        found: dict[HoldKey, set[bytes]] = {}
        with self._db.using("looking up commits"):
            for segment in segments:
                query = "SELECT root, place, reservation FROM commits WHERE segment = ?"
                for root, place, reservation in self._db.execute(query, (segment,)):
                    found.setdefault(HoldKey(segment, SegmentRoot(root), place), set()).add(reservation)
        return found

    def closed(self, reservations: Iterable[bytes]) -> None:
        """Forget reservations that were registered or can no longer be."""
        with self._db.using("recording reservations"):
            for reservation in reservations:
                self._db.execute("DELETE FROM commits WHERE reservation = ?", (reservation,))

    def seen(
        self, assigned: Iterable[HoldKey], unassigned: Iterable[HoldKey], ended: Container[HoldKey], epoch: int
    ) -> dict[HoldKey, Noted]:
        """Record the ledger's assignments in `epoch`, and return since when each share has been continuously unassigned.
        `ended` holds the shares whose content has ended. Shares not known to belong to this ledger are left out.
        """
        is_ours = "SELECT 1 FROM ours WHERE segment = ? AND root = ? AND place = ?"
        noted: dict[HoldKey, Noted] = {}
        with self._db.transaction("recording assignments"):
            for hold in assigned:
                self._db.execute("INSERT OR IGNORE INTO ours VALUES (?, ?, ?)", hold)
                self._assigned(hold)
            now = self._epochs_seen()
            for hold in unassigned:
                if self._db.execute(is_ours, hold).fetchone() is not None:
                    noted[hold] = self._unassigned(hold, epoch, now if hold in ended else None)
        return noted

    def note_ours(self, holds: Sequence[HoldKey]) -> None:
        """Record that this ledger once assigned these shares here."""
        with self._db.transaction("recording assignments"):
            self._db.executemany("INSERT OR IGNORE INTO ours VALUES (?, ?, ?)", holds)

    def _assigned(self, hold: HoldKey) -> None:
        self._db.execute(spare_shares.FORGET, hold)
        self._db.execute("DELETE FROM unassigned WHERE segment = ? AND root = ? AND place = ?", hold)
        self._db.execute(_NOT_ENDED, hold)

    def _unassigned(self, hold: HoldKey, epoch: int, ended: int | None) -> Noted:
        """`ended` is the number of epochs seen so far if the share's content has ended, and otherwise None."""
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
        with self._db.using("counting epochs"):
            return self._epochs_seen()

    def paid(self, holds: Iterable[HoldKey]) -> dict[HoldKey, Paid]:
        """Return the paid terms of the shares that belong to this ledger."""
        query = (
            "SELECT coalesce(history, 0), until_ms FROM ours LEFT JOIN paid USING(segment, root, place) "
            "WHERE segment = ? AND root = ? AND place = ?"
        )
        with self._db.using("looking up payments"):
            return {hold: Paid(*row) for hold in holds for row in self._db.execute(query, hold)}

    def note_paid(self, paid: Mapping[HoldKey, Paid]) -> None:
        rows = [(*hold, each.history, each.until_ms and min(each.until_ms, TIME_MS_MAX)) for hold, each in paid.items()]
        with self._db.transaction("recording payments"):
            self._db.executemany("INSERT OR REPLACE INTO paid VALUES (?, ?, ?, ?, ?)", rows)

    def start_over(self, identity: bytes, epoch: int) -> None:
        """Restart the epoch count and every grace period, because the ledger was restored or replaced."""
        with self._db.transaction("recording the ledger's state"):
            self._db.execute("INSERT OR REPLACE INTO ledger VALUES (1, ?, ?)", (identity, epoch))
            self._db.execute("DELETE FROM unassigned")
            self._db.execute("DELETE FROM ended")

    def is_unassigned(self, hold: HoldKey) -> bool:
        """Return whether the share was last seen unassigned, with no commit since."""
        query = "SELECT 1 FROM unassigned WHERE segment = ? AND root = ? AND place = ?"
        with self._db.using("looking up assignments"):
            return self._db.execute(query, hold).fetchone() is not None

    def has_ended(self, segment: bytes) -> bool:
        """Return whether nobody paid for the segment when it was last looked up, with no commit since."""
        with self._db.using("looking up assignments"):
            return self._db.execute("SELECT 1 FROM ended WHERE segment = ?", (segment,)).fetchone() is not None

    def promise(self, holds: Iterable[HoldKey], until_epoch: int) -> None:
        statement = "INSERT INTO promised VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET until = max(until, ?4)"
        with self._db.transaction("recording receipts"):
            self._db.executemany(statement, [(*hold, until_epoch) for hold in holds])

    def is_promised(self, hold: HoldKey, epoch: int) -> bool:
        query = "SELECT 1 FROM promised WHERE segment = ? AND root = ? AND place = ? AND until > ?"
        with self._db.using("looking up receipts"):
            return self._db.execute(query, (*hold, epoch)).fetchone() is not None

    def meet(self, identity: bytes, epoch: int) -> tuple[bytes, int]:
        """Record a ledger's identity and epoch, and return the previous pair (the same one on first use). A later epoch is
        saved; a different ledger is not.
        """
        with self._db.using("recording the ledger's state"):
            row = self._db.execute("SELECT identity, epoch FROM ledger").fetchone()
            known = (identity, epoch) if row is None else (bytes(row[0]), int(row[1]))
            if row is None or (known[0] == identity and epoch > known[1]):
                self._db.execute("INSERT OR REPLACE INTO ledger VALUES (1, ?, ?)", (identity, epoch))
                self._db.execute("INSERT OR REPLACE INTO seen VALUES (1, ?)", (self._epochs_seen() + 1,))
        return known

    def forget(self, hold: HoldKey) -> None:
        """Forget a deleted share."""
        with self._db.using("recording assignments"):
            self._assigned(hold)
            self._db.execute("DELETE FROM commits WHERE segment = ? AND root = ? AND place = ?", hold)
            self._db.execute("DELETE FROM paid WHERE segment = ? AND root = ? AND place = ?", hold)
            self._db.execute("DELETE FROM promised WHERE segment = ? AND root = ? AND place = ?", hold)
            self._db.execute("DELETE FROM ours WHERE segment = ? AND root = ? AND place = ?", hold)

    def cursor(self) -> bytes:
        """Return the last segment scanned, or b"" at the start."""
        with self._db.using("reading a cursor"):
            row = self._db.execute("SELECT segment FROM cursor").fetchone()
        return b"" if row is None else bytes(row[0])

    def set_cursor(self, segment: bytes) -> None:
        with self._db.using("recording a cursor"):
            self._db.execute("INSERT OR REPLACE INTO cursor VALUES (1, ?)", (segment,))
