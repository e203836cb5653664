"""Opening SQLite files: the one place where connections are made, each by what its file must promise.

    DURABLE     what was committed survives a power loss: WAL, synchronous FULL. Money and ledgers.
    LOSABLE     a power loss may take the last moments, never the file's order: WAL, synchronous NORMAL. Memories and indexes
                that can be made again.
    scratch     gone when it is closed: no journal, and no name where none is given
    read-only   as it lies there; nothing is waited for longer than the caller says

Every connection waits BUSY_TIMEOUT_S for another process's lock. Files that stay open go through database.py, but for two that
have their own recovery: the fragment store's index is rebuilt from its journal, and a ledger is restored, never salvaged.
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
SMALL_PAGE_BYTES: Final = 1024  # where most commits change a few small rows
BUSY_TIMEOUT_S: Final = 30.0
SQLITE_VERSION_MIN: Final = (3, 35)  # RETURNING, and ON CONFLICT without a target


class Durability(Enum):
    """By SQLite's setting `synchronous`."""

    DURABLE = "FULL"
    LOSABLE = "NORMAL"


def connect(
    path: Path, *, cache_kib: int | None = None, factory: type[sqlite3.Connection] = sqlite3.Connection
) -> sqlite3.Connection:
    """A connection for any thread, one at a time; transactions are begun by hand. Makes no promise yet (`promise`).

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
    if cache_kib is not None:
        db.execute(f"PRAGMA cache_size = -{cache_kib}")
    return db


def connect_read_only(path: Path, *, patience_s: float = BUSY_TIMEOUT_S, is_still: bool = False) -> sqlite3.Connection:
    """`is_still`: nobody else has it open, and what lies beside it cannot be used.

    Raises:
        sqlite3.Error
    """
    uri = f"{path.absolute().as_uri()}?mode=ro{'&immutable=1' if is_still else ''}"
    return sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False, timeout=patience_s)


def connect_scratch(path: Path | None = None, *, in_memory: bool = False, cache_kib: int | None = None) -> sqlite3.Connection:
    """Without a path a file that has no name, made when the cache is full; or nothing but memory.

    Raises:
        sqlite3.Error
    """
    where = ":memory:" if in_memory else "" if path is None else path
    db = sqlite3.connect(where, isolation_level=None, check_same_thread=False)
    if cache_kib is not None:
        db.execute(f"PRAGMA cache_size = -{cache_kib}")
    if not in_memory:  # what is in memory can be rolled back without a file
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
    """After a file was created: later commits overwrite what that wrote to the write-ahead log, instead of adding to it."""
    db.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()


def version_of(db: sqlite3.Connection) -> int:
    """0: new, or nobody has given it any."""
    version: int = db.execute("PRAGMA user_version").fetchone()[0]
    return version


class Connection(Protocol):
    """SQLite's own, or a Database inside one of its operations."""

    @property
    def in_transaction(self) -> bool: ...

    def execute(self, statement: str, /) -> object: ...


def in_transaction(db: Connection, action: Callable[[], T]) -> T:
    """What `action` gives; all of what it writes, or nothing."""
    db.execute("BEGIN IMMEDIATE")
    try:
        result = action()
        db.execute("COMMIT")
    except BaseException:
        if db.in_transaction:
            db.execute("ROLLBACK")
        raise
    return result
