"""What the stores of heads and of append logs share: a file that the first write makes, with a row for each anchor."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from dds.primitives.ids import SegmentID
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import in_transaction

T = TypeVar("T")


class Due(NamedTuple):
    anchor: SegmentID
    due_ms: int
    failures: int  # in a row


class AnchoredStore:
    """For any thread. Methods block, and raise StorageError, or ConfigError if the file is of a newer release.

    `doing` completes "while ..." in errors.
    """

    def __init__(self, path: Path, layout: Layout, doing: str) -> None:
        self._path, self._layout, self._doing, self._lock = path, layout, doing, threading.Lock()
        self._db: Database | None = None

    def close(self) -> None:
        with self._lock:
            if self._db is not None:
                self._db.close()
                self._db = None

    @property
    def exists(self) -> bool:
        return self._db is not None or self._path.exists()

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
