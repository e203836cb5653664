"""One copy of the ledger: applies blocks that an engine has ordered, and answers from what is committed.

`apply` computes a block, `commit` makes it durable and visible, and `abandon` discards it. The engine chooses the order of
transactions and the block's time. Equal blocks give equal roots wherever they are applied; the state depends on transactions
and their times, not on where one block ends.

A state that an earlier release left takes one block with an effect: that of CONVERSION alone, which converts it.

Reads (`find`, `prove`, `events`, `block`, `outcome_of`) are safe from any thread and never see a block before its commit. Only
one thread at a time may apply blocks.
Source: docs/spec/ledger.md, "Blocks".
"""

from __future__ import annotations

import logging
import sqlite3
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, cast

import msgspec

from dds.engines.opening import Opened, Opener, SignedOtherwise
from dds.engines.outcome import BAD_NONCE, Outcome
from dds.ledger.events import Event
from dds.ledger.genesis import Genesis, apply_genesis, hash_of
from dds.ledger.machine import OK, BlockResult, Context, TxResult, apply_tx, begin_block, is_used
from dds.ledger.migrations.conversion import convert
from dds.ledger.params import Params
from dds.ledger.records import ACCOUNTS, BY_PREFIX, CHAIN, NOBODY, UPGRADE, Chain, Table, V
from dds.ledger.rules.upgrade import Unconverted, needs_conversion
from dds.ledger.state import State
from dds.ledger.tree import BucketTree, Staged, bucket_of, leaf_of
from dds.primitives.errors import ConfigError, CorruptError, FormatError
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.storage.ledger_state.ledger_store import BlockRecord, EventEntry, Kept, LedgerStore, StoredEvent, StoredHead, TxEntry
from dds.wire.codec import decode, encode
from dds.wire.ledger import ENGINE_BODIES, AnyBody, Tx, sign_tx, tx_name
from dds.wire.ledger_api import BUCKET_COUNT, HEAD_VERSION, MESSAGE_CHARS_MAX, OUTCOME_PRUNED, Head, Proof
from dds.wire.seal import seal

EPOCH_CHANGE: Final = "epoch"  # the name under which an epoch change's events are listed
PASSED: Final = Outcome(0, BAD_NONCE, "another transaction has already used this nonce")
EARLIER: Final = "earlier"  # the name of an event that summarizes pruned ones
FORGOTTEN: Final = Outcome(
    0,
    OUTCOME_PRUNED,
    "its nonce was used in a block that this host has pruned: check the account before you send it again",
)
ENGINE_KEY: Final = SigningKey(bytes(32))  # public: it only gives every host the same bytes for the same transaction
NOT_YOURS: Final = "only the ledger's engine adds this transaction"
CONVERSION: Final = b"dds/ledger/convert/v1"  # in place of a transaction; to a converted ledger it is a malformed one
CONVERSION_NAME: Final = "conversion"  # under which its events are listed
BEHIND_HINT: Final = (
    "upgrade all hosts: this one then fetches the state from those that had the last block. If none had it, run the previous "
    "release on all hosts until 'dds ledger hosts' shows them in sync, and upgrade again"
)
_log: Final = logging.getLogger("dds.ledger")
_names: dict[type, str] = {}
_decoders = {prefix: msgspec.msgpack.Decoder(table.kind) for prefix, table in BY_PREFIX.items()}


@dataclass(frozen=True, slots=True)
class _Pending:
    """An applied block that is not durable."""

    head: StoredHead
    staged: Staged
    record: BlockRecord | None
    txs: Sequence[TxEntry]
    raws: Sequence[bytes] = ()  # as received; the record has only those that consumed their nonces
    is_conversion: bool = False


@dataclass(frozen=True, slots=True)
class Proven:
    """Entries as of one head."""

    head: Head
    entries: Sequence[tuple[bytes | None, Proof]]


class Replica:
    """Use `open`. `height`, `time_ms` and `root` refer to the last committed block; genesis is height 0."""

    def __init__(self, store: LedgerStore, genesis: Genesis, engine: str) -> None:
        self.genesis, self.network, self.engine = genesis, genesis.network, engine
        self.genesis_hash = hash_of(genesis)
        self._names = (
            genesis.network,
            seal(genesis.network, self.genesis_hash),
        )  # every name that a transaction may be signed for
        self._store = store
        self._opener = Opener()
        self._lock = threading.Lock()  # guards the committed tree
        self._head = store.head()
        self._tree = BucketTree(self._load, store.leaves())
        self._state, self._scratch = State(self._tree), State(self._tree)
        self._pending: _Pending | None = None
        self.on_durable: Callable[[StoredHead], None] = lambda _: None  # in the committing thread, before the block is visible
        self.on_new_base: Callable[[], None] = lambda: None  # in that thread, once the state is converted or replaced

    @classmethod
    def open(
        cls, path: Path, genesis: Genesis, *, engine: str = "embedded", factory: type[sqlite3.Connection] = sqlite3.Connection
    ) -> Replica:
        """Open the ledger at `path`; an empty one becomes `genesis`.

        Raises:
            ConfigError: the file belongs to another network, is in use, or is not a ledger.
            CorruptError: its entries and its root do not match.
            StorageError: the disk failed.
        """
        store = LedgerStore(path, factory=factory)
        try:
            replica = cls(store, genesis, engine)
            replica._begin()
        except BaseException:
            store.close()
            raise
        return replica

    def _begin(self) -> None:
        if self._head is None:
            apply_genesis(self._state, self.genesis)
            staged = self._tree.stage(self._state.changes())
            self._pending = _Pending(
                StoredHead(0, self.genesis.params.genesis_ms, staged.root, self.genesis_hash), staged, None, ()
            )
            self.commit()
        elif self._head.genesis_hash != self.genesis_hash:
            raise ConfigError(
                f"{self._store.path} is the ledger of another network", hint="use the genesis that it was created with"
            )
        elif self._head.root != self._tree.root:
            raise CorruptError(f"{self._store.path} is damaged: its leaves do not match its root")

    def _load(self, number: int) -> list[tuple[bytes, bytes]]:
        """Nothing from the disk is used unchecked: the next block would put the damage under a signed root."""

        def leaves() -> Iterator[bytes]:
            if (pending := self._pending) is not None and number in pending.staged.buckets:  # durable before it is visible
                yield pending.staged.nodes[BUCKET_COUNT + number]
            yield self._tree.leaf(number)

        return self._store.checked_bucket(number, leaves)

    def close(self) -> None:
        self._opener.close()
        self._store.close()

    # ---- the last committed block

    @property
    def _last(self) -> StoredHead:
        assert self._head is not None, "the genesis is committed by open"
        return self._head

    @property
    def height(self) -> int:
        return self._last.height

    @property
    def time_ms(self) -> int:
        return self._last.time_ms

    @property
    def root(self) -> bytes:
        return self._last.root

    @property
    def params(self) -> Params:
        return self.genesis.params

    @property
    def epoch(self) -> int:
        return self.params.epoch_of(self.time_ms)

    def head(self) -> Head:
        return self.head_of(self._last)

    def head_of(self, last: StoredHead) -> Head:
        params = self.params
        return Head(
            version=HEAD_VERSION,
            network=self.network,
            genesis_hash=self.genesis_hash,
            engine=self.engine,
            height=last.height,
            time_ms=last.time_ms,
            epoch=params.epoch_of(last.time_ms),
            epoch_ms=params.epoch_ms,
            genesis_ms=params.genesis_ms,
            root=last.root,
        )

    @property
    def store(self) -> LedgerStore:
        """The store, for pruning and checkpoints. Only this replica commits blocks to it."""
        return self._store

    @property
    def needs_conversion(self) -> bool:
        return needs_conversion(self.find(UPGRADE))

    def replayable(self) -> Kept:
        """The history that others can replay: no block up to the conversion."""
        kept, height = self._store.kept(), self._store.converted_height()
        block = self.block(height) if height >= kept.first_height else None
        return kept if block is None else replace(kept, first_height=height + 1, first_ms=block.time_ms)

    def start_over(self) -> None:
        """Reload after the store's state was replaced."""
        self.abandon()
        with self._lock:
            self._head = self._store.head()
            self._tree = BucketTree(self._load, self._store.leaves())
        self._state, self._scratch = State(self._tree), State(self._tree)
        self.on_new_base()

    # ---- applying

    def apply(self, height: int, time_ms: int, txs: Sequence[bytes], *, own: Sequence[AnyBody] = ()) -> BlockResult:
        """Compute the next block; nothing is durable or visible. A `time_ms` before the last block's is raised to it. The
        engine's `own` transactions follow `txs`.

        An applied block that was not committed is forgotten first: it was only proposed.

        Raises:
            Unconverted: the block needs the rules of an earlier release. CorruptError: the conversion fails its audit.
        """
        assert height == self.height + 1, f"block {height} cannot follow {self.height}"
        self.abandon()
        time_ms = max(time_ms, self.time_ms)
        is_conversion = self._is_conversion(time_ms, [*txs, *own] if CONVERSION not in txs else txs)
        entries: list[TxEntry] = []
        results: list[TxResult] = []
        try:
            if is_conversion:
                entries.append(_own_entry(CONVERSION_NAME, convert(self._state, self._store.entries, self.genesis_hash)))
                results.append(TxResult(OK, ""))
                txs = ()
            began = begin_block(self._state, Context(height, time_ms))
            txs = [*txs, *(sign_tx(ENGINE_KEY, self._state.chain.network, height, body) for body in own)] if own else txs
            opened = self._open(self._state, txs)
            entries += [_own_entry(EPOCH_CHANGE, began)] if began else []
            kept: list[tuple[bytes, TxResult]] = []
            for raw, tx in zip(txs, opened, strict=True):
                used = isinstance(tx, Tx) and is_used(self._state, tx)
                result = _apply(self._state, tx)
                results.append(result)
                if isinstance(tx, Tx) and used:  # otherwise it changed nothing, and free transactions must not fill the disk
                    entries.append(_tx_entry(len(kept), tx, result))
                    kept.append((raw, result))
            staged = self._tree.stage(self._state.changes())
        except BaseException:  # a bug in a rule: the state must not keep half a block
            self._state.abandon()
            raise
        record = BlockRecord(
            time_ms,
            staged.root,
            tuple(raw for raw, _ in kept),
            tuple(result.code for _, result in kept),
            tuple(result.message[:MESSAGE_CHARS_MAX] for _, result in kept),
        )
        head = StoredHead(height, time_ms, staged.root, self.genesis_hash)
        self._pending = _Pending(head, staged, record, entries, txs, is_conversion)
        return BlockResult(tuple(results), began)

    def _is_conversion(self, time_ms: int, contents: Sequence[bytes | AnyBody]) -> bool:
        """An empty block within an epoch changes nothing under any rules. Raises Unconverted for the other old blocks."""
        if not self.needs_conversion or (not contents and self.params.epoch_of(time_ms) <= self.epoch):
            return False
        if list(contents) != [CONVERSION]:
            message = f"block {self.height + 1:,} was made by an earlier release, and this one cannot replay it"
            raise Unconverted(message, hint=BEHIND_HINT, height=self.height)
        return True

    @property
    def root_next(self) -> bytes:
        """The root after the applied block."""
        assert self._pending is not None, "no block is applied"
        return self._pending.head.root

    def find_next(self, table: Table[V], identifier: bytes = b"") -> V | None:
        """An entry after the applied block. Only for the thread that applies blocks."""
        return self._state.find(table, identifier)

    def commit(self) -> None:
        """Make the applied block durable, then visible.

        Raises:
            StorageError, DiskFullError: the commit failed; the block is still applied, and may be committed again or abandoned.
        """
        pending = self._pending
        assert pending is not None, "no block is applied"
        if pending.is_conversion:
            path = self._store.path
            self._store.copy_to(path.with_name(f"{path.stem}-before-conversion-{self.height}.sqlite"))
        changes, leaves = pending.staged.changes, pending.staged.leaves()
        self._store.commit(pending.head, changes, leaves, pending.record, pending.txs, is_conversion=pending.is_conversion)
        self.on_durable(pending.head)
        with self._lock:
            self._tree.keep(pending.staged)
            self._head = pending.head
        self._state.committed()
        self._scratch = State(self._tree)
        self._pending = None
        self._opener.forget(pending.raws)
        if pending.is_conversion:
            _log.warning("converted the ledger in block %d; a copy of its former database is beside it", self.height)
            self.on_new_base()

    def abandon(self) -> None:
        """Forget the applied block, if there is one."""
        if self._pending is not None:
            self._state.abandon()
            self._pending = None

    # ---- dry runs

    def simulate(self, time_ms: int, txs: Sequence[bytes]) -> list[TxResult]:
        """What these transactions would do as the next block. Changes nothing."""
        state = self._begun(time_ms)
        return [_apply(state, tx) for tx in self._open(state, txs)]

    def check_conversion(self) -> None:
        """Raise as the conversion's block would. Changes nothing."""
        convert(State(self._tree), self._store.entries, self.genesis_hash)

    def screen(self, raws: Sequence[bytes]) -> list[FormatError | None]:
        """Return an error for each transaction that is invalid on this network, else None. `apply` skips the valid ones'
        check.
        """
        opened = self._opener.open_many(raws, self._signed_for, remember=True)
        told = map(_from_outside, self._opener.told_apart(opened, raws, self._names))
        return [each if isinstance(each, FormatError) and not isinstance(each, SignedOtherwise) else None for each in told]

    def admit(self, raw: bytes) -> TxResult | None:
        """Return None if the transaction will consume its nonce after those admitted since the last commit, even if its rule
        refuses it. Otherwise return the refusal.
        """
        (tx,) = map(_from_outside, self._open(self._scratch, [raw], remember=True))
        will_be = isinstance(tx, Tx) and is_used(self._scratch, tx)
        result = _apply(self._scratch, tx)
        return None if will_be else result

    def _begun(self, time_ms: int) -> State:
        """Return a throwaway state, as the first transaction of a block at this time would see it."""
        state = State(self._tree)
        begin_block(state, Context(self.height + 1, max(time_ms, self.time_ms)))
        return state

    def _open(self, state: State, raws: Sequence[bytes], *, remember: bool = False) -> list[Opened]:
        opened = self._opener.open_many(raws, state.chain.network, remember=remember)
        return self._opener.told_apart(opened, raws, self._names)

    @property
    def _signed_for(self) -> str:
        """What transactions are signed for as of the last committed block."""
        return (self.find(CHAIN) or Chain()).network

    def forget_admitted(self) -> None:
        """Reset `admit` to the last commit, because the mempool was lost."""
        self._scratch = State(self._tree)

    def fitting(self, time_ms: int, txs: Sequence[bytes]) -> list[bytes]:
        """Return the transactions that would consume their nonces in the next block. Changes nothing."""
        state = self._begun(time_ms)
        kept = []
        for raw, tx in zip(txs, map(_from_outside, self._open(state, txs)), strict=True):
            if isinstance(tx, Tx) and is_used(state, tx):
                apply_tx(state, tx)
                kept.append(raw)
        return kept

    # ---- reading what is committed

    def get(self, key: bytes) -> bytes | None:
        """An entry's canonical bytes."""
        with self._lock:
            return self._tree.get(key)

    def find(self, table: Table[V], identifier: bytes = b"") -> V | None:
        raw = self.get(table.key(identifier))
        return None if raw is None else cast(V, _decoders[table.prefix].decode(raw))

    def prove(self, key: bytes) -> Proof:
        with self._lock:
            return self._tree.prove(key)

    def prove_many(self, keys: Sequence[bytes]) -> Proven:
        """Entries and their proofs, all under one head."""
        with self._lock:
            return Proven(self.head(), [(self._tree.get(key), self._tree.prove(key)) for key in keys])

    def events(
        self,
        *,
        account: bytes | None = None,
        node: int | None = None,
        contract: bytes | None = None,
        segment: bytes | None = None,
        tx_id: bytes | None = None,
        after: int = 0,
        limit: int,
    ) -> list[StoredEvent]:
        """List the events after the cursor `after` that match every given filter, oldest first.

        For an account, one event summarizes the pruned ones, so that its events add up to its balance.
        """
        given = {"account": account, "node": node, "contract": contract, "segment": segment, "tx_id": tx_id}
        filters = {name: value for name, value in given.items() if value is not None}
        found = self._store.events(filters, after, limit)
        earlier = self._earlier(account, after) if account is not None and len(filters) == 1 else []
        return sorted([*earlier, *found], key=lambda row: row.seq)[:limit] if earlier else found

    def _earlier(self, account: bytes, after: int) -> list[StoredEvent]:
        kept, past = self._store.kept(), self._store.past(account)
        if after >= kept.gap_seq or not past.delta:
            return []
        height = kept.first_height - 1
        event = Event(EARLIER, self.params.epoch_of(kept.first_ms), account, past.delta, detail=f"all until block {height}")
        return [StoredEvent(kept.gap_seq, height, b"", EARLIER, encode(event))]

    def block(self, height: int) -> BlockRecord | None:
        """Return a committed block. The genesis (0) has none."""
        return self._store.block(height)

    def blocks(self, first_height: int = 1) -> Iterator[tuple[int, BlockRecord]]:
        """(height, block) from `first_height`, or the first that is kept, up to the last one committed."""
        for height in range(max(self._store.kept().first_height, first_height), self.height + 1):
            record = self.block(height)
            assert record is not None, f"block {height} is missing"
            yield height, record

    def outcome_of(self, raw: bytes) -> Outcome | None:
        """Return the outcome of a transaction that consumed its nonce, or None if it is in no block."""
        tx_id = sha256(raw)
        place = self._store.place_of(tx_id)
        record = None if place is None else self.block(place.height)
        if place is None or record is None:
            return None
        stored = self._store.events({"tx_id": tx_id}, 0, place.events) if place.events else []
        events = tuple(decode(row.event, Event) for row in stored)
        return Outcome(place.height, record.codes[place.position], record.messages[place.position], events)

    def nonces_before(self, raw: bytes) -> int | None:
        """Return how many of the sender's nonces are unused before this transaction's; negative if it has been passed.

        Returns None if the account does not exist or the transaction is invalid.
        """
        tx = self._opener.open(raw, self._names)
        account = self.find(ACCOUNTS, tx.sender) if isinstance(tx, Tx) else None
        return None if account is None or not isinstance(tx, Tx) else tx.nonce - account.nonce

    def fate_of(self, raw: bytes) -> Outcome | None:
        """Return a transaction's final outcome, PASSED or FORGOTTEN, or None if it may still enter a block.

        Only blocks are final. A transaction that one mempool lost or refused may still be in another.
        """
        before = self.nonces_before(raw)  # read first: whatever passed the nonce is then already on disk
        return self.outcome_of(raw) or (self._passed(raw) if before is not None and before < 0 else None)

    def _passed(self, raw: bytes) -> Outcome:
        """Classify a transaction whose nonce is used, but that is in no retained block."""
        tx = self._opener.open(raw, self._names)
        return FORGOTTEN if isinstance(tx, Tx) and tx.nonce < self._store.past(tx.sender).nonce else PASSED

    def recompute_root(self) -> bytes:
        """Recompute the root from the entries on disk alone."""
        listings: dict[int, list[tuple[bytes, bytes]]] = {}
        for key, value in self._store.entries():
            listings.setdefault(bucket_of(key), []).append((key, sha256(value)))
        return BucketTree(leaves=((number, leaf_of(listing)) for number, listing in listings.items())).root


def _apply(state: State, tx: Opened) -> TxResult:
    return TxResult(tx.code, tx.message) if isinstance(tx, FormatError) else apply_tx(state, tx)


def _from_outside(tx: Opened) -> Opened:
    return FormatError(NOT_YOURS) if isinstance(tx, Tx) and isinstance(tx.body, ENGINE_BODIES) else tx


def _name_of(body: AnyBody) -> str:
    """`tx_name` cached by type: computing it takes a tenth of a transfer's time."""
    kind = type(body)
    return _names.get(kind) or _names.setdefault(kind, tx_name(body))


def _own_entry(name: str, events: Sequence[Event]) -> TxEntry:
    return TxEntry(b"", name, -1, False, [_event_entry(event) for event in events])


def _tx_entry(position: int, tx: Tx, result: TxResult) -> TxEntry:
    return TxEntry(tx.tx_id, _name_of(tx.body), position, True, [_event_entry(event) for event in result.events])


def _event_entry(event: Event) -> EventEntry:
    return EventEntry(
        encode(event),
        event.account or None,
        None if event.node == NOBODY else event.node,
        event.contract or None,
        event.segment or None,
    )


def outcomes(height: int, results: Sequence[TxResult]) -> list[Outcome]:
    """Convert a committed block's results into outcomes."""
    return [Outcome(height, result.code, result.message, result.events) for result in results]
