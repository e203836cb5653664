"""Takes checkpoints of a running ledger, and restores a ledger from one.

A checkpoint is read from one SQLite snapshot, so it delays no block, and is restored in one atomic transaction. The caller
decides whose signature to trust.
Source: docs/spec/ledger.md, "Checkpoints".
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Protocol

from dds.engines.replica import EARLIER
from dds.ledger.checkpoint import Buckets, Checkpoint, make_index, make_parts, open_index
from dds.ledger.events import Event
from dds.ledger.genesis import Genesis, read_genesis
from dds.ledger.records import ACCOUNTS, CONTRACTS, SEGMENTS, Account, Contract, Segment
from dds.primitives.errors import ConfigError, FormatError, IntegrityError, UnavailableError
from dds.primitives.ids import id_text
from dds.storage.disk.fileops import FileOps, disk_errors
from dds.storage.ledger_state.checkpoint_file import CheckpointFile, CheckpointWriter
from dds.storage.ledger_state.ledger_store import LedgerStore, StoredHead
from dds.wire.codec import decode, encode
from dds.wire.ledger_api import Head, genesis_hash, open_head
from dds.wire.ledger_checkpoint import FIRST_PART, HEAD_PART, INDEX_PART

Row = tuple[int, bytes, bytes]  # bucket, key, value


class Parts(Protocol):
    """A source of a checkpoint's parts, numbered as hosts serve them."""

    def part(self, number: int) -> bytes: ...


def take(
    store: LedgerStore,
    genesis: bytes,
    sign: Callable[[StoredHead], bytes],
    writer: CheckpointWriter,
    *,
    is_stopping: Callable[[], bool] = lambda: False,
    snapshot: sqlite3.Connection | None = None,
) -> int:
    """Write a checkpoint of the ledger, or of an open `snapshot`, and return its height. May run in any thread, concurrently
    with commits.

    Raises:
        UnavailableError: `is_stopping` returned True; the file is unfinished.
        CorruptError: the entries do not match the root.
    """
    with store.snapshot() if snapshot is None else nullcontext(snapshot) as db, _reporting_damage(store):
        head = StoredHead(*db.execute("SELECT height, time_ms, root, genesis FROM head").fetchone())
        events = db.execute("SELECT max((SELECT coalesce(max(seq), 0) FROM events), (SELECT pruned_seq FROM kept))").fetchone()
        sizes = db.execute("SELECT bucket, count(*), sum(length(key) + length(value)) FROM state GROUP BY bucket")
        leaves = db.execute("SELECT bucket, leaf FROM leaves ORDER BY bucket")
        index = make_index(events[0], sizes, leaves)
        writer.add(genesis)
        writer.add(sign(head))
        writer.add(index)
        checkpoint = open_index(index, head.root)
        entries = db.execute("SELECT key, value FROM state ORDER BY bucket, key")
        for number, part in enumerate(make_parts(checkpoint.index.starts, entries)):
            checkpoint.buckets(number, part)
            if is_stopping():
                raise UnavailableError("the ledger is stopping")
            writer.add(part)
    return head.height


@contextmanager
def _reporting_damage(store: LedgerStore) -> Iterator[None]:
    try:
        yield
    except (FormatError, TypeError) as error:
        raise store.damaged("its entries do not match its root") from error


def begin_with(path: Path, genesis: Genesis, head: Head, parts: Parts) -> None:
    """Atomically create the ledger `path` from a checkpoint whose `head` is trusted.

    Raises:
        ConfigError: there is a ledger already.
        FormatError, IntegrityError: the parts do not match the head.
        StorageError, DiskFullError: the disk failed.
    """
    if path.exists():
        raise ConfigError(
            f"a ledger already exists: {path}", hint="move it aside first, and keep it until the new one is running"
        )
    unfinished = path.with_name(path.name + ".new")
    remove_store(unfinished)
    try:
        store = LedgerStore(unfinished, scratch=True)
        try:
            load(store, genesis, head, parts)
        finally:
            store.close()
        with disk_errors(f"writing the ledger {path}"):
            with unfinished.open("rb") as written:
                os.fsync(written.fileno())
            unfinished.replace(path)
            FileOps().sync_directory(path.parent)
    finally:
        remove_store(unfinished)


def load(store: LedgerStore, genesis: Genesis, head: Head, parts: Parts) -> None:
    """Replace the ledger's contents with a checkpoint, in one transaction.

    Raises:
        As `begin_with`.
    """
    checkpoint = open_index(parts.part(INDEX_PART), head.root)
    with closing(Loading(store, genesis, head, checkpoint)) as loading:
        for buckets in buckets_of(checkpoint, parts):
            loading.add(buckets)
        loading.finish()


class Loading:
    """Loads a checkpoint into a ledger, part by part. The ledger is unchanged until `finish`, and after a `close` without it.
    Other writers are blocked meanwhile.
    """

    def __init__(self, store: LedgerStore, genesis: Genesis, head: Head, checkpoint: Checkpoint) -> None:
        self._store, self._head, self.checkpoint = store, head, checkpoint
        self._granted = {entry.account: entry.balance for entry in genesis.accounts}
        self._seq = 1  # the number of the last event
        with disk_errors(f"writing the ledger {store.path}"), ExitStack() as opening:
            self._db = opening.enter_context(store.transaction())
            for table in ("state", "leaves", "blocks", "txs", "events", "past", "converted"):
                self._db.execute(f"DELETE FROM {table}")  # noqa: S608 - names from the line above
            self._db.executemany("INSERT INTO leaves VALUES (?, ?)", checkpoint.leaves.items())
            self._open = opening.pop_all()

    def add(self, buckets: Buckets) -> None:
        """Add the next part's verified entries."""
        db = self._db
        rows = [(bucket, key, value) for bucket, entries in buckets.items() for key, value in entries]
        with disk_errors(f"writing the ledger {self._store.path}"):
            db.executemany("INSERT INTO state VALUES (?, ?, ?)", rows)
            db.executemany("INSERT INTO past VALUES (?, ?, ?, ?)", _past(rows, self._granted))
            ties = list(_ties(rows, self._head, self._seq + 1))
            db.executemany("INSERT INTO events VALUES (?, ?, NULL, ?, ?, NULL, ?, ?, ?)", ties)
        self._seq += len(ties)

    def finish(self) -> None:
        """Commit the new state, after all parts were added."""
        head, seq = self._head, max(self._seq, self.checkpoint.index.events)
        with disk_errors(f"writing the ledger {self._store.path}"):
            kept = (head.height + 1, head.time_ms, seq)
            self._db.execute("UPDATE kept SET first_height = ?, first_ms = ?, pruned_seq = ?, gap_seq = 1", kept)
            row = (head.height, head.time_ms, head.root, head.genesis_hash)
            self._db.execute("INSERT OR REPLACE INTO head VALUES (0, ?, ?, ?, ?)", row)
            self._open.close()
        self._store.read_again()

    def close(self) -> None:
        """Roll back, unless the load was finished."""
        with suppress(_Unfinished), self._open:
            raise _Unfinished


class _Unfinished(Exception):
    """Raised to roll back the transaction."""


def buckets_of(checkpoint: Checkpoint, parts: Parts) -> Iterator[Buckets]:
    """Iterate over all entries, verifying each part."""
    return (checkpoint.buckets(number, parts.part(FIRST_PART + number)) for number in range(checkpoint.parts))


def believed(file: CheckpointFile, signers: Collection[bytes]) -> tuple[Genesis, Head]:
    """Return a checkpoint's genesis and head, if one of `signers` has signed it.

    Raises:
        FormatError, IntegrityError: it is invalid, or none of them has.
    """
    raw = file.genesis()
    genesis = read_genesis(raw)
    head, signer = open_head(file.part(HEAD_PART), genesis.network)
    if signer not in signers:
        raise IntegrityError(
            f"{file.path} is signed by {id_text(signer)}, which is not a known ledger host",
            hint="if you trust that host, pass --host NODEID",
        )
    if head.genesis_hash != genesis_hash(raw):
        raise IntegrityError(f"the genesis in {file.path} does not match its head")
    return genesis, head


def _past(rows: Iterable[Row], granted: dict[bytes, int]) -> Iterator[tuple[int, bytes, int, int]]:
    """Summarize each account's earlier history: its nonce, and its balance change since the genesis."""
    for bucket, key, value in rows:
        if key[:1] == ACCOUNTS.prefix:
            account = decode(value, Account)
            delta = account.balance - granted.get(key[1:], 0)
            if delta or account.nonce:
                yield bucket, key[1:], account.nonce, delta


def _ties(rows: Iterable[Row], head: Head, seq: int) -> Iterator[tuple[Any, ...]]:
    """Generate events that link accounts to contracts and contracts to segments, so that owners can find them."""
    for _, key, value in rows:
        ties: list[tuple[bytes | None, bytes, bytes | None]] = []
        if key[:1] == CONTRACTS.prefix:
            ties = [(decode(value, Contract).publisher, key[1:], None)]
        elif key[:1] == SEGMENTS.prefix:
            ties = [(None, sponsor.contract, key[1:]) for sponsor in decode(value, Segment).sponsors]
        for account, contract, segment in ties:
            event = Event(EARLIER, head.epoch, account=account or b"", contract=contract, segment=segment or b"")
            yield seq, head.height, EARLIER, account, contract, segment, encode(event)
            seq += 1


def remove_store(path: Path) -> None:
    for name in ("", "-wal", "-shm", ".lock"):
        path.with_name(path.name + name).unlink(missing_ok=True)
