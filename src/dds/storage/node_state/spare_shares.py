"""The unpaid shares that a node would give up for a paid upload. A table of unassigned.sqlite; every scan renews it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Final, NamedTuple

from dds.storage.disk.database import Database
from dds.storage.fragments.reader import HoldKey

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS spare(segment BLOB, root BLOB, place INT, kind INT, since INT, bytes INT,
  PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS spare_order ON spare(kind, since);
"""
FORGET: Final = "DELETE FROM spare WHERE segment = ? AND root = ? AND place = ?"


class Kind(IntEnum):
    """In the order of eviction. Small shares free little, and include the catalogs and heads that lead to the others."""

    TRASH = 0
    FILES = 1
    PACKED = 2  # its space is free only once the journal is rewritten
    ROOM = 3


class Spare(NamedTuple):
    kind: Kind
    since_epoch: int
    size_bytes: int


class SpareShares:
    """All methods block on the disk."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def note(self, asked: Iterable[HoldKey], spare: Mapping[HoldKey, Spare]) -> None:
        """Of the shares `asked` about, only these are spare."""
        rows = [(*hold, *map(int, each)) for hold, each in spare.items()]
        with self._db.transaction("recording spare shares"):
            self._db.executemany(FORGET, [hold for hold in asked if hold not in spare])
            self._db.executemany("INSERT OR REPLACE INTO spare VALUES (?, ?, ?, ?, ?, ?)", rows)

    def totals(self) -> tuple[int, int]:
        """The bytes of all, and of those in files of their own."""
        query = "SELECT total(bytes), total(bytes * (kind <= ?)) FROM spare"
        with self._db.using("looking up spare shares"):
            every, in_files = self._db.execute(query, (int(Kind.FILES),)).fetchone()
        return int(every), int(in_files)

    def choose(self, wanted_bytes: int, last: Kind) -> dict[HoldKey, Spare]:
        """The first shares that add up to `wanted_bytes`, without any that is not needed for it; none if all are too few.

        Nodes use the same order, so that they give up the same segments and the others stay complete.
        """
        chosen: dict[HoldKey, Spare] = {}
        query = "SELECT * FROM spare WHERE kind <= ? ORDER BY kind, since, segment"
        with self._db.using("looking up spare shares"):
            for *hold, kind, since, size in self._db.execute(query, (int(last),)):
                chosen[HoldKey(*hold)] = Spare(Kind(kind), since, size)
                wanted_bytes -= size
                if wanted_bytes <= 0:
                    break
        for share, each in reversed(list(chosen.items())):
            if wanted_bytes + each.size_bytes <= 0:
                wanted_bytes += chosen.pop(share).size_bytes
        return chosen if wanted_bytes <= 0 else {}
