"""Opens a home's SQLite files when this process can only read them: on read-only media, or without write permission.

Distinguishes that case from a fault. Reading content needs no writes, so it still works.

Source: sqlite.org/wal.html, "Read-Only Databases".
"""

from __future__ import annotations

import errno
import os
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError
from dds.storage.disk.fileops import FILE_MODE, is_damage
from dds.storage.disk.sqlite_file import connect_read_only, connect_scratch

_SYSTEM: Final = (errno.EROFS, errno.EACCES, errno.EPERM)
_SQLITE: Final = (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM)
_PRIMARY: Final = 0xFF  # mask for an extended result code


def refusal(error: OSError | sqlite3.Error) -> str:
    """Explain why a file is read-only; empty if the error has another cause."""
    if isinstance(error, OSError):
        return (error.strerror or str(error)) if error.errno in _SYSTEM else ""
    code = getattr(error, "sqlite_errorcode", 0) & _PRIMARY
    return "its files or directory are read-only" if code in _SQLITE else ""


def not_writable(home: Path, why: str) -> ConfigError:
    return ConfigError(
        f"the home {home} is not writable: {why}",
        hint="dds records stored content there; make it writable, or choose another home with --home or DDS_HOME",
    )


def touch(path: Path) -> None:
    """Create the file (mode 0600) if it is missing.

    Raises:
        OSError: the file or its directory is not writable.
    """
    path.touch(mode=FILE_MODE)
    by_rights = os.access in os.supports_effective_ids
    if not all(os.access(each, os.W_OK, effective_ids=by_rights) for each in (path, path.parent)):  # its owner may touch it
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))


def open_read_only(path: Path) -> sqlite3.Connection:
    """Open the file as it is, or an empty in-memory database if it is missing or unreadable. If its write-ahead log cannot be
    used, the changes that are only in the log are not seen.

    Raises:
        sqlite3.Error: it is damaged.
    """
    for is_still in (False, True):
        with ExitStack() as stack:
            try:
                db = stack.enter_context(closing(connect_read_only(path, is_still=is_still)))
                if db.execute("SELECT 1 FROM sqlite_master").fetchone() is not None:
                    stack.pop_all()
                    return db
            except sqlite3.Error as error:
                if is_damage(error):
                    raise
    return connect_scratch(in_memory=True)


def has_rows(path: Path, table: str) -> bool:
    """Return whether a table has rows: True if the file is damaged, False if the table does not exist."""
    try:
        with closing(open_read_only(path)) as db:
            return db.execute(f"SELECT 1 FROM {table} LIMIT 1").fetchone() is not None  # noqa: S608 - our own name
    except sqlite3.Error as error:
        return is_damage(error)
