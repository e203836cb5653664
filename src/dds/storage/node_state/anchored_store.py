"""The base of the head store and the log store: a database with one row per anchor, created by the first write.

It also keeps a node's standing for each anchor. The seat is on disk, and is dropped if the file is damaged. Whether the replica
is confirmed is kept only in memory, since the file may have been restored from a backup while the node was stopped.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from dds.primitives.errors import FormatError
from dds.primitives.ids import SegmentID
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import in_transaction
from dds.wire.codec import decode, encode
from dds.wire.standing import Seat, Standing

T = TypeVar("T")
_SEATS: Final = "CREATE TABLE seats(anchor BLOB PRIMARY KEY, seat BLOB NOT NULL)"
FORGET_SEATS: Final = ("DROP TABLE IF EXISTS seats", _SEATS)


class Due(NamedTuple):
    anchor: SegmentID
    due_ms: int
    failures: int  # in a row


def add_seats(db: Database, table: str) -> None:
    """In a file from before seats were recorded, the anchors in `table` count as held without interruption."""
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'seats'").fetchone() is None:
        db.execute(_SEATS)
        db.execute(f"INSERT INTO seats SELECT anchor, ? FROM {table}", (encode(Seat()),))  # noqa: S608 - a fixed name


class AnchoredStore:
    """Thread-safe. Methods block, and raise StorageError, or ConfigError if the file is from a newer release.

    `doing` completes "while ..." in errors.
    """

    def __init__(self, path: Path, layout: Layout, doing: str) -> None:
        self._path, self._layout, self._doing, self._lock = path, layout, doing, threading.Lock()
        self._db: Database | None = None
        self._sure: dict[SegmentID, int] = {}  # value: the file's rebuild count at confirmation
        self._retired: set[SegmentID] = set()

    def close(self) -> None:
        """Close the file and forget the confirmations, since it may change before its next use."""
        with self._lock:
            self._sure.clear()
            self._retired.clear()
            if self._db is not None:
                self._db.close()
                self._db = None

    @property
    def exists(self) -> bool:
        return self._db is not None or self._path.exists()

    @property
    def rebuilds(self) -> int:
        return 0 if self._db is None else self._db.rebuilds

    # -- standing ---------------------------------------------------------------------------------------------------------

    def standing(self, anchor: SegmentID) -> Standing:
        try:
            seat = next((decode(raw, Seat) for (raw,) in self._rows("SELECT seat FROM seats WHERE anchor = ?", anchor)), None)
        except FormatError:  # damaged on disk
            seat = None
        return Standing(self.is_sure(anchor), self.is_retired(anchor), seat)

    def seated(self) -> list[SegmentID]:
        return [SegmentID(anchor) for (anchor,) in self._rows("SELECT anchor FROM seats")]

    def is_sure(self, anchor: SegmentID) -> bool:
        """Does not block."""
        return self._sure.get(anchor) == self.rebuilds

    def is_retired(self, anchor: SegmentID) -> bool:
        """Does not block."""
        return anchor in self._retired

    def take_seat(self, anchor: SegmentID, seat: Seat) -> None:
        if self.standing(anchor).seat != seat:
            self._write(lambda db: db.execute("INSERT OR REPLACE INTO seats VALUES(?, ?)", (anchor, encode(seat))))

    def confirm(self, anchor: SegmentID) -> None:
        """Mark the replica as complete. Does not block."""
        self._sure[anchor] = self.rebuilds
        self._retired.discard(anchor)

    def doubt(self, anchor: SegmentID) -> None:
        """Does not block."""
        self._sure.pop(anchor, None)

    def retire(self, anchor: SegmentID, *, is_retired: bool = True) -> None:
        """Does not block."""
        (self._retired.add if is_retired else self._retired.discard)(anchor)

    def _forget_standing(self, db: Database, anchor: SegmentID) -> None:
        db.execute("DELETE FROM seats WHERE anchor = ?", (anchor,))
        self.doubt(anchor)
        self._retired.discard(anchor)

    # -- the file ---------------------------------------------------------------------------------------------------------

    def _rows(self, query: str, *values: object) -> list[Any]:
        return self._read(lambda db: db.execute(query, values).fetchall(), [])

    def _read(self, action: Callable[[Database], T], absent: T) -> T:
        return self._do(action) if self.exists else absent

    def _write(self, action: Callable[[Database], T]) -> T:
        return self._do(lambda db: in_transaction(db, lambda: action(db)))

    def _do(self, action: Callable[[Database], T]) -> T:
        with self._lock:
            db = self._db = Database(self._path, self._layout) if self._db is None else self._db
        return db.run(self._doing, lambda: action(db))
