"""What a home has spent while nobody was asked, shared by all its processes.

    unattended   per operation: what it has spent beyond any quote
    quotes       per piece of work that is paid later than its quote: what is left of that

The tables are in the catalog's file. Source: docs/spec/quotes.md, "Unattended work".
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar

from dds.storage.client_state.schema import LAYOUT
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.database import Database
from dds.storage.disk.sqlite_file import Durability

T = TypeVar("T")
WINDOW_MS: Final = 30 * DAY_MS
_LAYOUT: Final = replace(
    LAYOUT,
    what="the record of unattended spending",
    loss="Some payments may no longer count against unattended_limit",
    durability=Durability.DURABLE,
)


class SpendingRecords:
    """Inside one transaction; see `with_records`. Amounts are in base units."""

    def __init__(self, db: Database, now_ms: int) -> None:
        self._db = db
        self._now_ms = now_ms

    def total(self) -> int:
        return sum(amount for (amount,) in self._db.execute("SELECT amount FROM unattended"))

    def set_spent(self, operation: bytes, amount: int) -> None:
        self._db.execute("REPLACE INTO unattended VALUES (?, ?, ?)", (operation, self._now_ms, amount))

    def quote_left(self, work: str, default: int) -> int:
        row = self._db.execute("SELECT amount FROM quotes WHERE work = ?", (work,)).fetchone()
        return default if row is None else int(row[0])

    def set_quote_left(self, work: str, amount: int) -> None:
        self._db.execute("REPLACE INTO quotes VALUES (?, ?, ?)", (work, self._now_ms, amount))


def with_records(catalog: Path, now_ms: int, action: Callable[[SpendingRecords], T]) -> T:
    """Run `action` on the records of the last 30 days, in one transaction. Raises StorageError."""
    with closing(Database(catalog, _LAYOUT)) as db:

        def run() -> T:
            db.execute("DELETE FROM unattended WHERE abs(? - at_ms) >= ?", (now_ms, WINDOW_MS))  # also after a wrong clock
            db.execute("DELETE FROM quotes WHERE at_ms <= ?", (now_ms - WINDOW_MS,))
            return action(SpendingRecords(db, now_ms))

        return db.write("recording unattended spending", run)
