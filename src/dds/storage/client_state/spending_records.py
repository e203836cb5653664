"""What a home has spent while nobody was asked, shared by all its processes.

    unattended   per operation: what it has spent beyond any quote
    quotes       per piece of work that is paid later than its quote: what is left of that

The tables are in the catalog's file; older releases ignore them. Source: docs/spec/quotes.md, "Unattended work".
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final, TypeVar

from dds.storage.client_state.catalog import AFTER_SALVAGE
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.database import Database, Layout

T = TypeVar("T")
WINDOW_MS: Final = 30 * DAY_MS
_TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS unattended(operation BLOB PRIMARY KEY, at_ms INT, amount INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS quotes(work TEXT PRIMARY KEY, at_ms INT, amount INT) WITHOUT ROWID",
    "CREATE INDEX IF NOT EXISTS quotes_by_time ON quotes(at_ms)",
)
_LAYOUT: Final = Layout(
    "the record of unattended spending",
    "Some payments may no longer count against unattended_limit",
    extend=lambda db: [db.execute(statement) for statement in _TABLES],
    is_shared=True,
    after_salvage=AFTER_SALVAGE,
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
