"""Opens all SQLite connections, each with the durability that its file needs.

    DURABLE     commits survive a power loss: WAL, synchronous FULL. For money and ledgers.
    LOSABLE     a power loss may undo the latest commits, but never corrupts the file: WAL, synchronous NORMAL. For caches
                and indexes that can be rebuilt.
    scratch     deleted on close: no journal, and unnamed unless a path is given
    read-only   opened as it is, with the caller's lock timeout

Every connection waits BUSY_TIMEOUT_S for another process's lock. Files that stay open go through database.py, except two with
their own recovery: the fragment store's index is rebuilt from its journal, and a ledger is restored, never salvaged.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from enum import Enum
from pathlib import Path
from typing import Final, Protocol, TypeVar

from dds.primitives.errors import ConfigError

T = TypeVar("T")
PAGE_BYTES: Final = 4096  # SQLite's default
SMALL_PAGE_BYTES: Final = 1024  # for files where most commits change a few small rows
BUSY_TIMEOUT_S: Final = 30.0
SQLITE_VERSION_MIN: Final = (3, 35)  # RETURNING, and ON CONFLICT without a target


class Durability(Enum):
    """The values of SQLite's `synchronous` setting."""

    DURABLE = "FULL"
    LOSABLE = "NORMAL"


def connect(
    path: Path, *, cache_kib: int | None = None, factory: type[sqlite3.Connection] = sqlite3.Connection
) -> sqlite3.Connection:
    """Connect for use by any one thread at a time, with explicit transactions. `promise` sets the durability.

    Raises:
        ConfigError: this Python's SQLite is too old.
        sqlite3.Error
    """
    if sqlite3.sqlite_version_info < SQLITE_VERSION_MIN:
        raise ConfigError(
            f"dds needs SQLite {'.'.join(map(str, SQLITE_VERSION_MIN))} or newer, and this Python has {sqlite3.sqlite_version}",
            hint="upgrade the system's SQLite, or use a Python that brings its own, such as conda-forge's",
        )
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=BUSY_TIMEOUT_S, factory=factory)
    db.execute("PRAGMA fullfsync = ON")  # on macOS a plain fsync stops at the drive's cache; no effect elsewhere
    if cache_kib is not None:
        db.execute(f"PRAGMA cache_size = -{cache_kib}")
    return db


def connect_read_only(path: Path, *, patience_s: float = BUSY_TIMEOUT_S, is_still: bool = False) -> sqlite3.Connection:
    """`is_still` opens the file as immutable, for when no other process has it open and its log cannot be used.

    Raises:
        sqlite3.Error
    """
    uri = f"{path.absolute().as_uri()}?mode=ro{'&immutable=1' if is_still else ''}"
    return sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False, timeout=patience_s)


def connect_scratch(path: Path | None = None, *, in_memory: bool = False, cache_kib: int | None = None) -> sqlite3.Connection:
    """Without a path, use an unnamed file that is created when the cache is full, or memory only.

    Raises:
        sqlite3.Error
    """
    where = ":memory:" if in_memory else "" if path is None else path
    db = sqlite3.connect(where, isolation_level=None, check_same_thread=False)
    if cache_kib is not None:
        db.execute(f"PRAGMA cache_size = -{cache_kib}")
    if not in_memory:  # an in-memory database can roll back without a file
        db.execute("PRAGMA journal_mode = OFF")
    return db


def promise(db: sqlite3.Connection, wanted: Durability) -> None:
    """
    Raises:
        sqlite3.Error
    """
    db.execute("PRAGMA journal_mode = WAL")
    db.execute(f"PRAGMA synchronous = {wanted.value}")


def reuse_log(db: sqlite3.Connection) -> None:
    """Call after creating a file, so that later commits overwrite the write-ahead log instead of extending it."""
    db.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()


def version_of(db: sqlite3.Connection) -> int:
    """Return 0 for a new or unversioned file."""
    version: int = db.execute("PRAGMA user_version").fetchone()[0]
    return version


def execute_all(db: sqlite3.Connection, script: str) -> None:
    """Unlike `executescript`, this stays in the caller's transaction."""
    statement = ""
    for piece in script.split(";"):
        statement += f"{piece};"
        if sqlite3.complete_statement(statement):  # the body of a trigger has semicolons too
            db.execute(statement)
            statement = ""


class Connection(Protocol):
    """An SQLite connection, or a Database inside one of its operations."""

    @property
    def in_transaction(self) -> bool: ...

    def execute(self, statement: str, /) -> object: ...


def in_transaction(db: Connection, action: Callable[[], T]) -> T:
    """Run `action` in one transaction, and return its result."""
    db.execute("BEGIN IMMEDIATE")
    try:
        result = action()
        db.execute("COMMIT")
    except BaseException:
        if db.in_transaction:
            db.execute("ROLLBACK")
        raise
    return result
