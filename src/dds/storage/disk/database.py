"""An SQLite file that stays open: safe for threads, safe across fork, and rebuilt when it is found damaged.

Fork. A child inherits SQLite's record of the locks that its parent holds, but not the locks. Even a connection that the child
opens itself then runs unlocked, and loses its writes when the parent closes the last locked one. So every connection is closed
before a fork, and opened again at its next use.

Damage. When SQLite reports it, the file is kept as NAME.damaged (or NAME.damaged-2, ...), and a new one with the rows that can
still be read (salvage.py) takes its place in one rename. Where several processes share a file, each holds NAME.lock shared
during an operation and exclusively during a rebuild, and reconnects when the file was replaced.

Versions. A file records the version of its schema. An older one is migrated in one transaction when it is opened, and a newer
one is refused.

Source: https://www.sqlite.org/howtocorrupt.html, sections 2.5 and 2.7; docs/manual/databases.md.
"""

from __future__ import annotations

import logging
import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Final, TypeVar

from dds import platforms
from dds.primitives.errors import ConfigError, CorruptError, StorageError
from dds.storage.disk.fileops import FILE_MODE, FileOps, disk_errors, is_damage
from dds.storage.disk.read_only import refusal, touch
from dds.storage.disk.sqlite_file import (
    BUSY_TIMEOUT_S,
    PAGE_BYTES,
    Durability,
    connect,
    connect_scratch,
    execute_all,
    in_transaction,
    promise,
    reuse_log,
    version_of,
)
from dds.wire.codec import UPGRADE_HINT, newer

T = TypeVar("T")
LOCKED_RETRIES_MAX: Final = 20
LOCKED_PAUSE_S: Final = 0.05
SCAN_CACHE_KIB: Final = 24 << 10
_LOGS: Final = ("-wal", "-journal")
_REBUILD_HINT: Final = "free some space and make its directory writable, then start again"

_told: Final = logging.getLogger("dds.told.storage")  # shown without --verbose


@dataclass(frozen=True, slots=True)
class Layout:
    """The schema and settings of one kind of database."""

    what: str  # "the announce queue"
    loss: str  # a sentence on the effect of a rebuild, and what to do
    durability: Durability
    version: int  # raise it with every change of `schema`
    schema: str  # CREATE ... IF NOT EXISTS statements, which also complete an older file
    migrate: Callable[[Database], object] | None = None  # converts the rows of an older or rebuilt file; must be repeatable
    cache_kib: int | None = None
    is_shared: bool = False  # between processes
    overwrites_deleted: bool = False  # deleted rows do not stay in free pages
    is_derived: bool = False  # it fills again by itself, so only the latest damaged file is kept
    is_salvaged: bool = True  # False if a subset of its rows would mislead
    after_salvage: tuple[str, ...] = ()  # statements that delete what must not outlive lost rows
    page_bytes: int = PAGE_BYTES  # for a new file; a commit logs full pages, however small its rows
    log_bytes: int = 1000 * PAGE_BYTES  # write-ahead log size that triggers a checkpoint


def delete_damaged_copies(path: Path, before_ms: int) -> None:
    """Delete the copies that were set aside before that time, with their logs."""
    for copy in list(path.parent.glob(f"{path.name}.damaged*")):
        with suppress(OSError):
            if copy.stat().st_ctime * 1000 < before_ms:
                copy.unlink()


def damaged_copies(path: Path) -> list[Path]:
    """List the damaged copies of `path` that were set aside."""
    found = path.parent.glob(f"{path.name}.damaged*")
    return sorted(each for each in found if not each.name.endswith((*_LOGS, "-shm")))


class Database:
    """`execute` and the like are for use inside `run`, `using` or `transaction`."""

    def __init__(
        self,
        path: Path,
        layout: Layout,
        *,
        read_only: Callable[[Path], sqlite3.Connection] | None = None,
        on_open: Callable[[sqlite3.Connection], object] | None = None,
    ) -> None:
        """Open the file, creating it (mode 0600) if needed. `on_open` is called with each new connection.

        `read_only` is for optional files. It allows opening an unwritable file; `refusal` then gives the reason. If that is of
        an older version, a temporary copy is migrated. A damaged file that cannot be rebuilt is replaced by an empty database
        in memory, and `check_intact` raises.

        Raises:
            ConfigError: it is from a newer release, or SQLite is too old.
            StorageError
        """
        self.path, self._layout, self._read_only, self._on_open = path, layout, read_only, on_open
        self.refusal, self._is_abandoned = "", False
        self.rebuilds = 0
        self._lock = threading.RLock()
        self._batching: int | None = None  # the thread that is inside `batch`
        self._db: sqlite3.Connection | None = None
        self._guard: int | None = None  # a descriptor of the lock file
        self._inode: int | None = None  # of the file that was opened
        self._is_in_use = self._is_closed = False
        with _registry_lock:
            _registry.add(self)
        try:
            self.run(f"opening {layout.what}", lambda: None)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            self._suspend()

    def __del__(self) -> None:
        if self._guard is not None:
            os.close(self._guard)

    def check_intact(self) -> None:
        """
        Raises:
            CorruptError: the file is damaged and could not be rebuilt.
        """
        if self._is_abandoned:
            raise CorruptError(self.refusal, hint=_REBUILD_HINT)

    # ---- operations

    def run(self, doing: str, action: Callable[[], T]) -> T:
        """Run `action` and return its result. It is retried after a rebuild, and when SQLite reports "locked" without waiting
        (a change of journal mode, a recovery by another process). `doing` completes "while ...".

        Raises:
            StorageError
        """
        if self._batching == threading.get_ident():
            return action()
        with self._errors(doing), self._lock:
            try:
                return self._retry_locked(action)
            except sqlite3.Error as error:
                if not is_damage(error):
                    raise
                self._recover(error)
            return self._retry_locked(action)

    @contextmanager
    def using(self, doing: str) -> Iterator[None]:
        """Like `run`, for work that cannot be repeated: damage rebuilds the file and fails this one operation."""
        with self._errors(doing), self._lock:
            try:
                with self._connected():
                    yield
            except sqlite3.Error as error:
                if not is_damage(error):
                    raise
                self._recover(error)
                raise StorageError(f"{self.path} was found damaged while {doing}, and was rebuilt", hint="try again") from None

    @contextmanager
    def transaction(self, doing: str) -> Iterator[None]:
        """Like `using`, in one transaction."""
        with self.using(doing), self._connection:
            self.execute("BEGIN IMMEDIATE")
            yield

    def write(self, doing: str, action: Callable[[], T]) -> T:
        """Like `run`, in one transaction."""
        if self._batching == threading.get_ident():
            return action()
        return self.run(doing, lambda: in_transaction(self._connection, action))

    def batch(self, doing: str, action: Callable[[], T]) -> T:
        """Like `write`, for an action that itself calls `run` and `write`: they all join its transaction."""
        return self.write(doing, lambda: self._joined(action))

    def _joined(self, action: Callable[[], T]) -> T:
        outer, self._batching = self._batching, threading.get_ident()
        try:
            return action()
        finally:
            self._batching = outer

    @contextmanager
    def snapshot(self) -> Iterator[None]:
        """Let several queries see the same state, whatever other processes commit. Use it inside an operation."""
        self.execute("SAVEPOINT snapshot")
        try:
            yield
        finally:
            if self.in_transaction:  # some errors end it
                self.execute("RELEASE snapshot")

    @contextmanager
    def scanning(self) -> Iterator[None]:
        """Use a larger cache for work that visits every row out of order. Use it inside an operation."""
        (usual,) = self.execute("PRAGMA cache_size").fetchone()
        self.execute(f"PRAGMA cache_size = -{SCAN_CACHE_KIB}")
        try:
            yield
        finally:
            self.execute(f"PRAGMA cache_size = {usual}")

    def execute(self, statement: str, values: Any = ()) -> sqlite3.Cursor:
        return self._connection.execute(statement, values)

    def rows_of(self, query: str, column: str, only: Iterable[object] | None) -> list[Any]:
        """Run a query that has no WHERE clause: for these values of an indexed column, or with None for all rows."""
        if only is None:
            return self.execute(query).fetchall()
        return [row for value in only for row in self.execute(f"{query} WHERE {column} = ?", (value,))]

    def executemany(self, statement: str, rows: Iterable[Any]) -> sqlite3.Cursor:
        return self._connection.executemany(statement, rows)

    @property
    def in_transaction(self) -> bool:
        return self._connection.in_transaction

    @property
    def _connection(self) -> sqlite3.Connection:
        assert self._db is not None, "used outside an operation"
        return self._db

    def _errors(self, doing: str) -> AbstractContextManager[None]:
        return disk_errors(doing, database=f"{self._layout.what} {self.path}")

    def _retry_locked(self, action: Callable[[], T]) -> T:
        for _ in range(LOCKED_RETRIES_MAX):
            try:
                with self._connected():
                    return action()
            except sqlite3.OperationalError as error:
                if "locked" not in str(error) and "busy" not in str(error):
                    raise
            time.sleep(LOCKED_PAUSE_S)
        raise self._in_use()

    def _in_use(self) -> StorageError:
        message = f"{self._layout.what} {self.path} stays in use by another process"
        return StorageError(message, hint="try again when it has finished")

    # ---- connecting

    @contextmanager
    def _connected(self) -> Iterator[None]:
        if self._is_closed:
            raise StorageError(f"{self._layout.what} {self.path} is closed")
        with self._guarded(shared=True):
            if self._layout.is_shared and self._is_replaced():
                self._disconnect()
            if self._db is None:
                self._connect()
            yield

    @contextmanager
    def _guarded(self, *, shared: bool) -> Iterator[None]:
        """Hold the lock file, if it can be created. Without it, no rebuild is possible either."""
        if self._layout.is_shared and self._guard is None:
            with suppress(OSError):
                self._guard = platforms.open(f"{self.path}.lock", os.O_RDWR | os.O_CREAT, FILE_MODE)
        guard, deadline = self._guard, time.monotonic() + BUSY_TIMEOUT_S
        while guard is not None:
            try:
                platforms.lock(guard, shared=shared)
                break
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise self._in_use() from None
                time.sleep(LOCKED_PAUSE_S)
            except OSError:  # a file system without locks
                guard = None
        self._is_in_use = True
        try:
            yield
        finally:
            self._is_in_use = False
            if guard is not None:
                platforms.unlock(guard)

    def _is_replaced(self) -> bool:
        with suppress(OSError):
            return self._inode is not None and self.path.stat().st_ino != self._inode
        return False

    def _connect(self) -> None:
        if self._is_abandoned:
            self._adopt(connect_scratch(in_memory=True))
            return
        self.refusal = ""
        try:
            touch(self.path)
            self._inode = self.path.stat().st_ino
            self._adopt(connect(self.path))
        except (OSError, sqlite3.Error) as error:
            is_full = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
            why = "its disk is full" if is_full else refusal(error)
            if self._read_only is None or not why:
                raise
            with ExitStack() as undo:
                db = undo.enter_context(closing(self._read_only(self.path)))
                found = version_of(db)
                if is_full and not found:  # there is nothing to read
                    raise
                self.refusal = why
                if found < self._layout.version:
                    self._adopt(_temporary_copy(db))
                    self.execute(f"PRAGMA query_only = {found > 0}")  # like its original, unless that is missing
                else:
                    self._adopt(db)
                    undo.pop_all()

    def _adopt(self, db: sqlite3.Connection) -> None:
        self._db = db
        try:
            self._prepare(db)
            if self._on_open is not None:
                self._on_open(db)
        except BaseException:
            self._disconnect()
            raise

    def _prepare(self, db: sqlite3.Connection) -> None:
        layout, found = self._layout, version_of(db)
        if found > layout.version:
            raise ConfigError(newer(str(self.path), found, layout.version), hint=UPGRADE_HINT)
        if found == 0:
            db.execute(f"PRAGMA page_size = {layout.page_bytes}")
        if not self.refusal:
            promise(db, layout.durability)
            db.execute(f"PRAGMA wal_autocheckpoint = {layout.log_bytes // db.execute('PRAGMA page_size').fetchone()[0]}")
        if layout.cache_kib is not None:
            db.execute(f"PRAGMA cache_size = -{layout.cache_kib}")
        if layout.overwrites_deleted:
            db.execute("PRAGMA secure_delete = ON")
        if found < layout.version:
            in_transaction(db, lambda: self._joined(self._upgrade))
            reuse_log(db)

    def _upgrade(self) -> None:
        if version_of(self._connection) < self._layout.version:  # another process may have been first
            execute_all(self._connection, self._layout.schema)
            if self._layout.migrate is not None:
                self._layout.migrate(self)
            self.execute(f"PRAGMA user_version = {self._layout.version}")

    def _disconnect(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            db.close()

    def _suspend(self) -> None:
        """Close all descriptors. Closing may checkpoint and delete the log, so it waits for a rebuild to end."""
        if self._db is not None:
            with suppress(StorageError), self._guarded(shared=True):
                self._disconnect()
            self._disconnect()
        guard, self._guard = self._guard, None
        if guard is not None:
            os.close(guard)

    # ---- damage

    def _recover(self, error: sqlite3.Error) -> None:
        damaged = f"{self._layout.what} {self.path} is damaged ({error})"
        try:
            with self._guarded(shared=False):
                self._disconnect()
                if self.refusal:
                    raise OSError(None, self.refusal)
                if not self._is_replaced():  # else another connection has rebuilt it
                    kept, rows = _rebuild(self.path, self._layout)
                    told = "%s. It was rebuilt with %s salvaged rows; the damaged file is kept as %s. %s"
                    _told.warning(told, damaged, f"{rows:,}", kept.name, self._layout.loss)
            self.rebuilds += 1
        except (OSError, sqlite3.Error) as failure:
            why = f"{damaged} and cannot be rebuilt: {getattr(failure, 'strerror', None) or failure}"
            if self._read_only is None:
                raise CorruptError(why, hint=_REBUILD_HINT) from None
            _told.warning("%s. Reading content still works", why)
            self.refusal, self._is_abandoned = why, True


def _temporary_copy(db: sqlite3.Connection) -> sqlite3.Connection:
    copy = connect_scratch(in_memory=True)
    copy.execute(f"PRAGMA page_size = {db.execute('PRAGMA page_size').fetchone()[0]}")
    db.backup(copy)
    return copy


def _rebuild(path: Path, layout: Layout) -> tuple[Path, int]:
    """Return the path of the damaged copy and the number of salvaged rows. `path` is replaced only in the last step.

    The new file has no version. The damaged one may have been of any, so the next opening migrates the salvaged rows.
    """
    from dds.storage.disk.salvage import salvage

    names = (Path(f"{path}.damaged" + (f"-{number}" if number > 1 else "")) for number in count(1))
    kept, new = next(name for name in names if layout.is_derived or not name.exists()), Path(f"{path}.new")
    _remove(new, kept)
    with ExitStack() as undo:
        undo.callback(_remove, new, kept)
        _link(path, kept)
        for log in _LOGS:
            with suppress(FileNotFoundError):
                _link(Path(f"{path}{log}"), Path(f"{kept}{log}"))
        new.touch(mode=FILE_MODE)
        with closing(connect(new)) as db:  # in SQLite's default mode: synced, and one file
            db.execute(f"PRAGMA page_size = {layout.page_bytes}")
            in_transaction(db, lambda: execute_all(db, layout.schema))
            rows = in_transaction(db, lambda: salvage(kept, db, layout.page_bytes)) if layout.is_salvaged else 0
            for statement in layout.after_salvage:
                db.execute(statement)
        FileOps().sync_directory(path.parent)
        undo.pop_all()
    for log in (*_LOGS, "-shm"):
        Path(f"{path}{log}").unlink(missing_ok=True)
    FileOps().sync_directory(path.parent)  # the old log must never be applied to the new file
    new.replace(path)
    FileOps().sync_directory(path.parent)
    return kept, rows


def _link(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:  # a file system without hard links
        import shutil  # rarely needed, and it loads two compression libraries

        shutil.copy(source, target)
        with target.open("r+b") as copy:
            platforms.sync_file(copy.fileno())


def _remove(*paths: Path) -> None:
    for path in paths:
        for suffix in ("", *_LOGS, "-shm"):
            Path(f"{path}{suffix}").unlink(missing_ok=True)


_registry: Final[weakref.WeakSet[Database]] = weakref.WeakSet()
_registry_lock: Final = threading.RLock()
_paused: Final[list[Database]] = []


def _before_fork() -> None:
    """Wait for running operations, and block new ones."""
    _registry_lock.acquire()
    for database in list(_registry):
        database._lock.acquire()
        _paused.append(database)
        if not database._is_in_use:  # by this thread, interrupted by a signal handler
            database._suspend()


def _after_fork() -> None:
    while _paused:
        _paused.pop()._lock.release()
    _registry_lock.release()


platforms.at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
