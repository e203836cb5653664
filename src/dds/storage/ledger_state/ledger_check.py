"""Checks a ledger's database before a host uses it: its structure, its head, and every entry against the root.

Events and old blocks are under no root, and only their form is checked. Source: docs/spec/hosts.md, "Rebuilding".
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from itertools import groupby
from pathlib import Path
from typing import Final

from msgspec import ValidationError, convert

from dds.ledger.events import Event
from dds.ledger.tree import BucketTree, leaf_of
from dds.primitives.errors import CorruptError, FormatError, StorageError
from dds.primitives.hashing import sha256
from dds.storage.ledger_state.ledger_store import DAMAGE_HINT, LedgerStore, StoredHead
from dds.wire.codec import decode
from dds.wire.ledger_api import EventRow, Number

MALFORMED: Final = (TypeError, ValueError, LookupError)  # a damaged row can have values of any type
_OTHER_COLUMNS: Final = (
    "SELECT tx_id, height, position, first_seq, events FROM txs LIMIT 1",
    "SELECT seq, height, tx_id, tx_name, account, node, contract, segment, event FROM events LIMIT 1",
    "SELECT bucket, account, nonce, delta FROM past LIMIT 1",
)


def checked_head(path: Path) -> StoredHead | None:
    """Return None if the database is missing or empty. Reads the whole file, which nothing else may have open.

    Raises:
        StorageError, ConfigError: it cannot be used.
    """
    if not path.exists():
        return None
    try:
        with closing(LedgerStore(path)) as store:
            _check_structure(store)
            head = store.head()
            _check_entries(store, BucketTree().root if head is None else head.root)
            if head is not None:
                _check_last_block(store, head)
            return head
    except MALFORMED:
        raise CorruptError(f"{path} is damaged: it has a malformed row", hint=DAMAGE_HINT) from None


def damaged_until(path: Path) -> int | None:
    """For a database that has passed `checked_head`: None if its history can be served and pruned.

    Otherwise the height after which it has every block intact.
    """
    with closing(LedgerStore(path)) as store, store.snapshot() as db:
        for (height,) in db.execute("SELECT height FROM blocks ORDER BY height DESC"):
            if not _is_intact(store, db, height):
                return int(height)
        try:
            convert(db.execute("SELECT first_ms, pruned_seq, gap_seq FROM kept").fetchone(), list[Number])
            for row in db.execute("SELECT seq, height, coalesce(tx_id, x''), tx_name, event FROM events"):
                decode(convert(row, EventRow, builtin_types=[bytes]).event, Event)
        except FormatError, ValidationError, sqlite3.DatabaseError:
            return store.kept().first_height - 1
        return None


def _is_intact(store: LedgerStore, db: sqlite3.Connection, height: int) -> bool:
    query = "SELECT 1 FROM txs WHERE tx_id = ? AND height = ? AND position = ?"
    try:
        block = store.block(height)
    except StorageError:
        return False
    return block is not None and all(db.execute(query, (sha256(tx), height, at)).fetchone() for at, tx in enumerate(block.txs))


def _check_structure(store: LedgerStore) -> None:
    with store.errors("checking it"), store.transaction() as db:
        db.execute("DELETE FROM head WHERE 0")  # writes nothing, but fails if a damaged header has made the file read-only
        (verdict,) = db.execute("PRAGMA integrity_check(1)").fetchone()
        if verdict != "ok":
            raise store.damaged(" ".join(verdict.split()))
        for query in _OTHER_COLUMNS:
            db.execute(query).fetchall()


def _check_entries(store: LedgerStore, root: bytes) -> None:
    with store.snapshot() as db:
        buckets = groupby(db.execute("SELECT bucket, key, value FROM state ORDER BY bucket, key"), lambda row: row[0])
        leaves = [(number, leaf_of((key, sha256(value)) for _, key, value in rows)) for number, rows in buckets]
    if any(BucketTree(leaves=each).root != root for each in (leaves, store.leaves())):
        raise store.damaged("its entries do not match its root")


def _check_last_block(store: LedgerStore, head: StoredHead) -> None:
    """The root covers neither the height nor the time."""
    kept = store.kept()
    with store.snapshot() as db:
        (blocks,) = db.execute("SELECT count(*) FROM blocks WHERE height >= ?", (kept.first_height,)).fetchone()
    if (last := store.block(head.height)) is not None:
        is_last = (last.time_ms, last.root) == (head.time_ms, head.root)
    else:
        is_last = not blocks and (not head.height or head.time_ms == kept.first_ms)
    if not is_last or kept.first_height + blocks != head.height + 1:
        raise store.damaged("its head does not match its blocks")
