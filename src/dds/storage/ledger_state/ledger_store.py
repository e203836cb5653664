"""One ledger on disk: its state, blocks and events in SQLite, changed by one transaction per block.

    head     one row: height, time, root, and the genesis hash
    state    (bucket, key) -> value      the committed entries (ledger/tree.py says which bucket a key is in)
    leaves   bucket -> its leaf          so that opening reads 2^16 short rows and not the state
    blocks   height -> the raw transactions and their results
    txs      transaction id -> where it is, and its events: only those that used their nonce up
    events   in the order they happened; found by account, node, contract and segment
    kept     one row: the first unpruned block and event (ledger_pruning.py)
    converted  at most one row: the block that converted the ledger of an earlier release
    past     (bucket, account) -> what pruned events did to its balance, and the nonces that pruned blocks used up

Blocks are committed atomically: after `kill -9`, or a power loss (WAL, synchronous=FULL), height, state and root are
consistent. The store knows no ledger rules. One process at a time uses a ledger.
Source: docs/spec/ledger.md, "State"; https://www.sqlite.org/wal.html.
"""

from __future__ import annotations

import logging
import os
import sqlite3
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Final

from dds import platforms
from dds.ledger.records import ACCOUNTS
from dds.ledger.tree import EMPTY_LEAF, bucket_of, leaf_of
from dds.primitives.errors import ConfigError, CorruptError, FormatError
from dds.primitives.hashing import sha256
from dds.storage.disk.fileops import FILE_MODE, FileOps, disk_errors, is_damage
from dds.storage.disk.sqlite_file import Durability, connect, promise, reuse_log, version_of
from dds.wire.codec import UPGRADE_HINT, Message, decode, encode, newer

FORMAT_VERSION: Final = 1
DAMAGE_HINT: Final = (
    "stop this host and move ledger.sqlite* aside. A host of a replicated ledger then fetches the state from the others "
    "when it starts; a single host rebuilds it from the nodes' copies, or without those needs 'dds ledger restore'"
)
CACHE_KIB: Final = 32_768
BLOCK_RECORD_BYTES_MAX: Final = 256 << 20  # other engines make larger blocks than ours does
WAL_BYTES_MAX: Final = 64 << 20  # the write-ahead log is truncated to this size
COMPACT_BYTES_MIN: Final = 16 << 20  # free space that makes an older release's file worth rewriting
_log: Final = logging.getLogger("dds.ledger.store")
_APPLICATION_ID: Final = 0x4444534C  # "DDSL"
_UNEXPECTED_CONTENTS: Final = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT)  # a missing table, or a row too many
_INCREMENTAL: Final = 2  # auto_vacuum: free pages are released on request

_SCHEMA: Final = """
CREATE TABLE head(id INTEGER PRIMARY KEY CHECK(id = 0), height INT, time_ms INT, root BLOB, genesis BLOB);
CREATE TABLE state(bucket INT, key BLOB, value BLOB, PRIMARY KEY(bucket, key)) WITHOUT ROWID;
CREATE TABLE leaves(bucket INTEGER PRIMARY KEY, leaf BLOB);
CREATE TABLE blocks(height INTEGER PRIMARY KEY, record BLOB);
CREATE TABLE txs(tx_id BLOB PRIMARY KEY, height INT, position INT, first_seq INT, events INT) WITHOUT ROWID;
CREATE TABLE events(seq INTEGER PRIMARY KEY, height INT, tx_id BLOB, tx_name TEXT, account BLOB, node INT, contract BLOB,
    segment BLOB, event BLOB);
CREATE INDEX events_account ON events(account, seq) WHERE account IS NOT NULL;
CREATE INDEX events_node ON events(node, seq) WHERE node IS NOT NULL;
CREATE INDEX events_contract ON events(contract, seq) WHERE contract IS NOT NULL;
CREATE INDEX events_segment ON events(segment, seq) WHERE segment IS NOT NULL;
"""
_PRUNING_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS kept(id INTEGER PRIMARY KEY CHECK(id = 0), first_height INT, first_ms INT, pruned_seq INT,
    gap_seq INT);
CREATE TABLE IF NOT EXISTS past(bucket INT, account BLOB, nonce INT, delta INT, PRIMARY KEY(bucket, account)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS converted(height INT);
INSERT OR IGNORE INTO kept VALUES (0, 1, 0, 0, 0);
"""  # separate, so that it is added to ledgers of earlier releases
_KEPT: Final = "SELECT first_height, first_ms, pruned_seq, gap_seq FROM kept"


@dataclass(frozen=True, slots=True)
class StoredHead:
    height: int
    time_ms: int
    root: bytes
    genesis_hash: bytes


class BlockRecord(Message, frozen=True):
    """A stored block: its input, and each transaction's result code and message."""

    time_ms: int
    root: bytes
    txs: tuple[bytes, ...]
    codes: tuple[str, ...]
    messages: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class EventEntry:
    """An event and its index keys; None where a key does not apply."""

    event: bytes
    account: bytes | None
    node: int | None
    contract: bytes | None
    segment: bytes | None


@dataclass(frozen=True, slots=True)
class TxEntry:
    """A transaction's effects. `tx_id` is empty for an epoch change, and `used` means that it consumed its nonce."""

    tx_id: bytes
    name: str
    position: int
    used: bool
    events: Sequence[EventEntry]


@dataclass(frozen=True, slots=True)
class StoredEvent:
    seq: int
    height: int
    tx_id: bytes
    tx_name: str
    event: bytes


@dataclass(frozen=True, slots=True)
class Kept:
    """The unpruned history: blocks and transactions from `first_height` on, and events after `pruned_seq`. `gap_seq` is the
    number of a missing event, or 0.
    """

    first_height: int = 1
    first_ms: int = 0  # the time of the last pruned block, or 0
    pruned_seq: int = 0
    gap_seq: int = 0


@dataclass(frozen=True, slots=True)
class Past:
    """An account's totals from pruned blocks."""

    nonce: int = 0  # the first nonce that they left unused
    delta: int = 0  # the sum of its pruned events, in base units


@dataclass(frozen=True, slots=True)
class TxPlace:
    height: int
    position: int
    first_seq: int
    events: int


class LedgerStore:
    """Thread-safe, but only one thread may call `commit`."""

    def __init__(
        self,
        path: Path,
        *,
        factory: type[sqlite3.Connection] = sqlite3.Connection,
        scratch: bool = False,
        cache_kib: int = CACHE_KIB,
    ) -> None:
        """Open the file, creating it (mode 0600) if needed. `factory` makes the connection that writes. `scratch` writes a new
        file without a journal; it is valid only once closed and synced.

        Raises:
            ConfigError: not a ledger, of another release, or in use by another process.
            StorageError: the disk failed.
        """
        self.path = path
        self.damage = ""  # the last sign of it
        self.on_damage: Callable[[], object] = lambda: None  # called from any thread
        self._lock = threading.Lock()  # guards the reading connection
        self._writing = threading.Lock()  # serializes commits and pruning
        with self.errors("opening it"), ExitStack() as opening:
            self._guard = opening.enter_context(lock_file(path.with_name(path.name + ".lock")))
            path.touch(mode=FILE_MODE)
            self._writer = opening.enter_context(closing(_connect(path, factory, cache_kib)))
            _prepare(self._writer, path)
            if scratch:
                for setting in ("journal_mode = DELETE", "journal_mode = OFF", "synchronous = OFF"):
                    self._writer.execute(f"PRAGMA {setting}")
            self._reader = opening.enter_context(closing(_connect(path, sqlite3.Connection, cache_kib)))
            self.read_again()
            opening.pop_all()

    def read_again(self) -> None:
        """Reload the event counter after a `transaction` that did more than prune."""
        self._seq = max(int(self._row("SELECT coalesce(max(seq), 0) FROM events")[0]), self.kept().pruned_seq)

    def close(self) -> None:
        with self._lock, self._writing:  # waits for a pruning batch to finish
            self._reader.close()
            self._writer.close()
            self._guard.close()

    # ---- reading

    def head(self) -> StoredHead | None:
        """Return None if nothing was ever committed."""
        row = self._row("SELECT height, time_ms, root, genesis FROM head")
        return None if row is None else StoredHead(*row)

    def bucket(self, number: int) -> list[tuple[bytes, bytes]]:
        """A bucket's (key, value), ascending by key."""
        return self._rows("SELECT key, value FROM state WHERE bucket = ? ORDER BY key", number)

    def checked_bucket(self, number: int, leaves: Callable[[], Iterable[bytes]]) -> list[tuple[bytes, bytes]]:
        """Like `bucket`, but raises CorruptError unless it has one of `leaves`, as they are before or after the read."""
        before = list(leaves())
        rows = self.bucket(number)
        with suppress(TypeError):  # a damaged row can have values of any type
            leaf = leaf_of((key, sha256(value)) for key, value in rows)
            if leaf in before or leaf in leaves():
                return rows
        raise self.damaged("its entries do not match its root")

    def leaves(self) -> list[tuple[int, bytes]]:
        return self._rows("SELECT bucket, leaf FROM leaves")

    def entries(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the full state by bucket and key, from a separate snapshot, for recomputing the root."""
        with self.errors("reading it"):
            snapshot = _connect(self.path, sqlite3.Connection)
            try:
                yield from snapshot.execute("SELECT key, value FROM state ORDER BY bucket, key")
            finally:
                snapshot.close()

    def block(self, height: int) -> BlockRecord | None:
        row = self._row("SELECT record FROM blocks WHERE height = ?", height)
        try:
            return None if row is None else decode(row[0], BlockRecord, max_bytes=BLOCK_RECORD_BYTES_MAX)
        except FormatError, TypeError:
            raise self.damaged(f"block {height} is malformed") from None

    def kept(self) -> Kept:
        return Kept(*self._row(_KEPT))

    @staticmethod
    def kept_by(db: sqlite3.Connection) -> Kept:
        """Like `kept`, on the given connection."""
        return Kept(*db.execute(_KEPT).fetchone())

    def converted_height(self) -> int:
        """The block that converted this file's state; 0: none did."""
        return int(self._row("SELECT coalesce(max(height), 0) FROM converted")[0])

    def copy_to(self, path: Path) -> None:
        """Write the committed ledger to another file, atomically and durably.

        Raises:
            StorageError, DiskFullError: there is no new file.
        """
        unfinished = path.with_name(path.name + ".part")
        with self.errors(f"copying it to {path}"), closing(_connect(self.path, sqlite3.Connection)) as db:
            try:
                unfinished.unlink(missing_ok=True)
                unfinished.with_name(unfinished.name + "-journal").unlink(missing_ok=True)
                unfinished.touch(mode=FILE_MODE)
                db.execute("VACUUM INTO ?", (str(unfinished),))
                with unfinished.open("r+b") as written:
                    os.fsync(written.fileno())
                unfinished.replace(path)
                FileOps().sync_directory(path.parent)
            finally:
                unfinished.unlink(missing_ok=True)

    def past(self, account: bytes) -> Past:
        bucket = bucket_of(ACCOUNTS.key(account))
        row = self._row("SELECT nonce, delta FROM past WHERE bucket = ? AND account = ?", bucket, account)
        return Past() if row is None else Past(*row)

    def place_of(self, tx_id: bytes) -> TxPlace | None:
        """Locate a transaction that consumed its nonce."""
        row = self._row("SELECT height, position, first_seq, events FROM txs WHERE tx_id = ?", tx_id)
        return None if row is None else TxPlace(*row)

    def events(self, filters: Mapping[str, Any], after: int, limit: int) -> list[StoredEvent]:
        """List the events after the cursor `after`, oldest first, at most `limit`.

        `filters`: any of account, node, contract, segment, tx_id; all must match.
        """
        assert filters.keys() <= {"account", "node", "contract", "segment", "tx_id"}
        first, last = after + 1, self._seq
        wanted = dict(filters)
        tx_id = wanted.pop("tx_id", None)
        if tx_id is not None:
            place = self.place_of(tx_id) or TxPlace(0, 0, 1, 0)
            first, last = max(first, place.first_seq), place.first_seq + place.events - 1
        where = "".join(f" AND {name} = ?" for name in wanted)
        query = f"SELECT seq, height, tx_id, tx_name, event FROM events WHERE seq BETWEEN ? AND ?{where} ORDER BY seq LIMIT ?"  # noqa: S608 - names from the set above
        rows = self._rows(query, first, last, *wanted.values(), limit)
        return [StoredEvent(seq, height, tx_id or b"", name, event) for seq, height, tx_id, name, event in rows]

    # ---- one block

    def commit(
        self,
        head: StoredHead,
        changes: Mapping[bytes, bytes | None],
        leaves: Iterable[tuple[int, bytes]],
        record: BlockRecord | None,
        txs: Sequence[TxEntry],
        *,
        unlisted_events: int = 0,
        is_conversion: bool = False,
    ) -> None:
        """Commit a block atomically and durably. `record` is None for the genesis. `unlisted_events` count as pruned.

        Raises:
            StorageError, DiskFullError: nothing was changed.
        """
        seq, changed = self._seq + unlisted_events, dict(leaves)
        emptied = {bucket for bucket, leaf in changed.items() if leaf == EMPTY_LEAF}
        with self.errors(f"writing block {head.height}"), self.transaction() as db:
            db.executemany("INSERT OR REPLACE INTO state VALUES (?, ?, ?)", _upserts(changes))
            db.executemany("DELETE FROM state WHERE bucket = ? AND key = ?", _deletes(changes))
            db.executemany(
                "INSERT OR REPLACE INTO leaves VALUES (?, ?)", (each for each in changed.items() if each[0] not in emptied)
            )
            db.executemany("DELETE FROM leaves WHERE bucket = ?", ((bucket,) for bucket in emptied))
            if record is not None:
                db.execute("INSERT INTO blocks VALUES (?, ?)", (head.height, encode(record)))
            if is_conversion:
                db.execute("INSERT INTO converted VALUES (?)", (head.height,))
            if unlisted_events:
                db.execute("UPDATE kept SET pruned_seq = ?", (seq,))
            events: list[tuple[Any, ...]] = []
            places: list[tuple[Any, ...]] = []
            for tx in txs:
                if tx.used:
                    places.append((tx.tx_id, head.height, tx.position, seq + len(events) + 1, len(tx.events)))
                for number, entry in enumerate(tx.events, seq + len(events) + 1):
                    events.append((number, head.height, tx.tx_id or None, tx.name, *_columns(entry)))
            db.executemany("INSERT INTO txs VALUES (?, ?, ?, ?, ?)", places)
            db.executemany("INSERT INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", events)
            row = (head.height, head.time_ms, head.root, head.genesis_hash)
            db.execute("INSERT OR REPLACE INTO head VALUES (0, ?, ?, ?, ?)", row)
        self._seq = seq + len(events)

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Provide the writing connection for one transaction. Commits of blocks wait meanwhile."""
        with self._writing:
            self._writer.execute("BEGIN IMMEDIATE")
            try:
                yield self._writer
                self._writer.execute("COMMIT")
            except BaseException:
                if self._writer.in_transaction:
                    self._writer.execute("ROLLBACK")
                raise

    def give_back(self, pages: int) -> bool:
        """Return some free pages to the file system. False if there are none, or if the file is from an earlier release and can
        only reuse them (see `_compact`).
        """
        with self._writing:
            free = self._writer.execute("PRAGMA freelist_count").fetchone()[0]
            if free:
                self._writer.executescript(f"PRAGMA incremental_vacuum({pages})")  # `execute` would stop after the first page
            return bool(self._writer.execute("PRAGMA freelist_count").fetchone()[0] < free)

    @contextmanager
    def snapshot(self) -> Iterator[sqlite3.Connection]:
        """Provide a connection that sees a fixed snapshot of the ledger, without blocking commits."""
        with self.errors("reading it"):
            db = _connect(self.path, sqlite3.Connection)
            try:
                db.execute("BEGIN")
                db.execute("SELECT height FROM head").fetchone()  # the first read fixes the snapshot
                yield db
            finally:
                db.close()

    @contextmanager
    def errors(self, doing: str) -> Iterator[None]:
        """Like `disk_errors`, with advice for a ledger."""
        with disk_errors(doing, database=f"the ledger {self.path}", if_damaged=DAMAGE_HINT):
            try:
                yield
            except sqlite3.Error as error:
                if is_damage(error) or getattr(error, "sqlite_errorcode", 0) & 0xFF in _UNEXPECTED_CONTENTS:
                    self.damaged(str(error))
                raise

    def damaged(self, problem: str) -> CorruptError:
        """Report damage to the store's owner, and return the error to raise."""
        self.damage = f"{self.path} is damaged: {problem}"
        self.on_damage()
        return CorruptError(self.damage, hint=DAMAGE_HINT)

    def _row(self, query: str, *values: Any) -> Any:
        with self.errors("reading it"), self._lock:
            return self._reader.execute(query, values).fetchone()

    def _rows(self, query: str, *values: Any) -> list[Any]:
        with self.errors("reading it"), self._lock:
            return self._reader.execute(query, values).fetchall()


def _upserts(changes: Mapping[bytes, bytes | None]) -> Iterator[tuple[int, bytes, bytes]]:
    return ((bucket_of(key), key, value) for key, value in changes.items() if value is not None)


def _deletes(changes: Mapping[bytes, bytes | None]) -> Iterator[tuple[int, bytes]]:
    return ((bucket_of(key), key) for key, value in changes.items() if value is None)


def _columns(entry: EventEntry) -> tuple[Any, ...]:
    return entry.account, entry.node, entry.contract, entry.segment, entry.event


def _connect(path: Path, factory: type[sqlite3.Connection], cache_kib: int = CACHE_KIB) -> sqlite3.Connection:
    return connect(path, cache_kib=cache_kib, factory=factory)


def _prepare(db: sqlite3.Connection, path: Path) -> None:
    try:
        if db.execute("PRAGMA auto_vacuum").fetchone()[0] != _INCREMENTAL:  # setting it again would write to the file
            db.execute(f"PRAGMA auto_vacuum = {_INCREMENTAL}")  # affects only a new file
        promise(db, Durability.DURABLE)
    except sqlite3.DatabaseError as error:
        if not is_damage(error):
            raise
        raise ConfigError(f"{path} is not a ledger: {error}", hint=DAMAGE_HINT) from None
    db.execute(f"PRAGMA journal_size_limit = {WAL_BYTES_MAX}")
    version = version_of(db)
    if version == FORMAT_VERSION and db.execute("PRAGMA application_id").fetchone()[0] == _APPLICATION_ID:
        if db.execute("SELECT count(*) FROM sqlite_master WHERE name IN ('kept', 'past', 'converted')").fetchone()[0] < 3:
            db.executescript(f"BEGIN IMMEDIATE; {_PRUNING_SCHEMA} COMMIT")
        _compact(db)
        return
    if version > FORMAT_VERSION:
        raise ConfigError(newer(f"the ledger {path}", version, FORMAT_VERSION), hint=UPGRADE_HINT)
    if version or db.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:
        raise ConfigError(
            f"{path} is not a ledger of format {FORMAT_VERSION} (it says {version})", hint="the file belongs to another program"
        )
    marks = f"PRAGMA application_id = {_APPLICATION_ID}; PRAGMA user_version = {FORMAT_VERSION};"
    db.executescript(f"BEGIN IMMEDIATE; {_SCHEMA} {_PRUNING_SCHEMA} {marks} COMMIT")
    reuse_log(db)


def _compact(db: sqlite3.Connection) -> None:
    """Rewrite a pruned file from an earlier release, which cannot release its free pages otherwise."""
    mode, free, pages, page_bytes = (
        db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("auto_vacuum", "freelist_count", "page_count", "page_size")
    )
    if mode == _INCREMENTAL or free * page_bytes < COMPACT_BYTES_MIN or free * 4 < pages:
        return
    _log.info("compacting the ledger file to reclaim %d MB", free * page_bytes // 1_000_000)
    with suppress(sqlite3.OperationalError):  # no space for the copy: reuse the free pages, and retry later
        db.execute("VACUUM")


def lock_file(path: Path, what: str = "") -> BinaryIO:
    """Take a lock that lasts until it is closed or the process ends."""
    file = open(path, "ab", opener=_open_private)  # noqa: SIM115 - the store closes it
    try:
        platforms.lock(file.fileno())
    except BlockingIOError:
        file.close()
        raise ConfigError(
            (what or f"the ledger {path.with_suffix('')}") + " is in use by another process",
            hint="stop that process first",
            in_use=True,
        ) from None
    except BaseException:
        file.close()
        raise
    return file


def _open_private(path: str, flags: int) -> int:
    return platforms.open(path, flags, FILE_MODE)
