"""Prunes a ledger's old blocks and events in small batches, so that new blocks are not delayed.

For each account it keeps the net balance change of the pruned events and the used nonces, so its history still adds up and no
transaction is mistaken for a new one. It also keeps the first event that links an account to a contract, and a contract to a
live segment, so owners can find them. ledger_host/keeping.py decides when and how far to prune. Each batch is one SQLite
transaction, so pruning resumes after a kill.

    blocks first    a block, its transactions' places, and the nonces that they used up
    then events     up to `kept.pruned_seq`
    then pages      free pages are returned to the file system

Source: docs/spec/ledger.md, "What a host keeps".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from typing import Any, Final

import msgspec

from dds.ledger.events import Event
from dds.ledger.records import ACCOUNTS, SEGMENTS
from dds.ledger.tree import bucket_of
from dds.primitives.hashing import sha256
from dds.storage.ledger_state.ledger_store import BLOCK_RECORD_BYTES_MAX, BlockRecord, LedgerStore
from dds.wire.codec import decode
from dds.wire.signed import Signed

PIECE_BLOCKS: Final = 100
PIECE_TXS: Final = 250  # a batch ends with the block that exceeds this
PIECE_EVENTS: Final = 1_000
PIECE_PAGES: Final = 250  # of 4 KiB
TX_BYTES_MAX: Final = 1 << 20  # per transaction: more than any release accepted


class _Front(msgspec.Struct, frozen=True, array_like=True):
    """The first fields of a transaction of any version."""

    version: int
    nonce: int


_front_of: Final = msgspec.msgpack.Decoder(_Front).decode


def prune_piece(store: LedgerStore, to_height: int) -> bool:
    """Prune one batch, up to block `to_height`. Returns False if there was nothing to prune.

    Raises:
        StorageError, DiskFullError: the batch was rolled back.
    """
    with store.errors("pruning it"):
        return _prune_blocks(store, to_height) or _prune_events(store, to_height) or store.give_back(PIECE_PAGES)


def _prune_blocks(store: LedgerStore, to_height: int) -> bool:
    with store.transaction() as db:
        first = store.kept_by(db).first_height
        if first > to_height:
            return False
        done, last_ms = first - 1, 0
        nonces: dict[bytes, int] = {}
        txs: list[tuple[bytes]] = []  # their ids
        query = "SELECT height, record FROM blocks WHERE height BETWEEN ? AND ? ORDER BY height LIMIT ?"
        with closing(db.execute(query, (first, to_height, PIECE_BLOCKS))) as blocks:  # one in memory at a time
            for height, raw in blocks:
                record = decode(raw, BlockRecord, max_bytes=BLOCK_RECORD_BYTES_MAX)
                for tx in record.txs:
                    envelope = decode(tx, Signed, max_bytes=TX_BYTES_MAX)
                    nonces[envelope.key] = _front_of(envelope.payload).nonce + 1  # an account's are in order
                txs += [(sha256(tx),) for tx in record.txs]
                done, last_ms = height, record.time_ms
                if len(txs) >= PIECE_TXS:
                    break
        if done < first:
            return False
        db.executemany("DELETE FROM txs WHERE tx_id = ?", txs)
        db.execute("DELETE FROM blocks WHERE height BETWEEN ? AND ?", (first, done))
        insert = "INSERT INTO past VALUES (?, ?, ?, 0) ON CONFLICT DO UPDATE SET nonce = excluded.nonce"
        db.executemany(insert, [(bucket_of(ACCOUNTS.key(account)), account, nonce) for account, nonce in nonces.items()])
        db.execute("UPDATE kept SET first_height = ?, first_ms = ?", (done + 1, last_ms))
    return True


def _prune_events(store: LedgerStore, to_height: int) -> bool:
    with store.transaction() as db:
        kept = store.kept_by(db)
        query = "SELECT height, seq, account, node, contract, segment, event FROM events WHERE seq > ? ORDER BY seq LIMIT ?"
        found = db.execute(query, (kept.pruned_seq, PIECE_EVENTS)).fetchall()
        rows = [row for height, *row in found if height <= to_height]  # in SQL this filter would scan all kept rows
        if not rows:
            return False
        ties = _ties(db, rows, kept.pruned_seq)
        gone = [row for row in rows if row[0] not in ties]
        deltas: dict[bytes, int] = {}
        for _, account, _, _, _, raw in gone:
            if account is not None and (delta := decode(raw, Event).delta):
                deltas[account] = deltas.get(account, 0) + delta
        db.executemany("DELETE FROM events WHERE seq = ?", [(row[0],) for row in gone])
        insert = "INSERT INTO past VALUES (?, ?, 0, ?) ON CONFLICT DO UPDATE SET delta = delta + excluded.delta"
        db.executemany(insert, [(bucket_of(ACCOUNTS.key(account)), account, delta) for account, delta in deltas.items()])
        gap = kept.gap_seq or (gone[0][0] if gone else 0)
        db.execute("UPDATE kept SET pruned_seq = ?, gap_seq = ?", (rows[-1][0], gap))
    return True


def _ties(db: sqlite3.Connection, rows: Sequence[Any], pruned_seq: int) -> set[int]:
    """Return the events among `rows` that must be kept. Links to segments that no longer exist are removed."""
    owners: dict[tuple[bytes, bytes], int] = {}
    payers: dict[tuple[bytes, bytes], int] = {}
    segments: set[bytes] = set()
    for seq, account, node, contract, segment, _ in rows:
        if segment is not None:
            segments.add(segment)
        if contract is not None and node is None:
            if account is not None:
                owners.setdefault((account, contract), seq)
            elif segment is not None:
                payers.setdefault((contract, segment), seq)
    alive = {segment for segment in segments if _has_segment(db, segment)}
    remove = "DELETE FROM events WHERE segment = ? AND seq <= ? AND account IS NULL"
    db.executemany(remove, [(segment, pruned_seq) for segment in segments - alive])
    owned = """SELECT 1 FROM events INDEXED BY events_account
        WHERE account = ? AND contract = ? AND node IS NULL AND seq <= ? LIMIT 1"""
    paid = """SELECT 1 FROM events INDEXED BY events_segment
        WHERE contract = ? AND segment = ? AND node IS NULL AND account IS NULL AND seq <= ? LIMIT 1"""
    stay = {seq for pair, seq in owners.items() if not db.execute(owned, (*pair, pruned_seq)).fetchone()}
    return stay | {
        seq for pair, seq in payers.items() if pair[1] in alive and not db.execute(paid, (*pair, pruned_seq)).fetchone()
    }


def _has_segment(db: sqlite3.Connection, segment: bytes) -> bool:
    key = SEGMENTS.key(segment)
    return db.execute("SELECT 1 FROM state WHERE bucket = ? AND key = ?", (bucket_of(key), key)).fetchone() is not None
