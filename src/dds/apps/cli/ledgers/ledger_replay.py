"""Replays a ledger's blocks in memory and compares the results with what its host reported.

Compares roots, transaction outcomes, invariants and the head, and stops at the first root that differs. A replay from a
checkpoint proves only that the checkpoint matches its signed root and that its supply adds up, not how it came about.

Source: docs/spec/ledger.md, "Blocks" and "Conservation".
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

import msgspec

from dds.ledger.audit_money import check_state
from dds.ledger.checkpoint import Buckets, Checkpoint, Entry
from dds.ledger.genesis import Genesis, apply_genesis, hash_of
from dds.ledger.machine import Context, TxResult, apply_tx, begin_block
from dds.ledger.money import held, owed_to_all
from dds.ledger.records import BY_PREFIX
from dds.ledger.rules.upgrade import require_present
from dds.ledger.state import State
from dds.ledger.tree import BucketTree
from dds.primitives.errors import FormatError
from dds.wire.ledger import Tx, open_tx
from dds.wire.ledger_api import BlockReply, Head


@dataclass(frozen=True, slots=True)
class Replayed:
    """The result of a replay. It passed if there are no problems."""

    height: int
    transactions: int
    refused: int
    root: bytes
    held: dict[str, int]  # base units by where they are held
    owed: int  # genesis + minted - burned
    problems: tuple[str, ...]
    began: int = 0  # the height of the state that the first block was applied to; 0: the genesis


class Watch(Protocol):
    """Observes transactions as they are applied."""

    def before(self, state: State, tx: Tx, height: int) -> None:
        """Called before a transaction. Any changes to `state` must be discarded."""

    def after(self, result: TxResult) -> None:
        """Called with the transaction's outcome."""


@dataclass(slots=True)
class Copy:
    """A ledger in memory, block by block."""

    genesis: Genesis
    watch: Watch | None = None
    height: int = 0
    time_ms: int = 0
    transactions: int = 0
    refused: int = 0
    problems: list[str] = field(default_factory=list)
    entries: dict[bytes, bytes] = field(default_factory=dict)
    tree: BucketTree = field(default_factory=BucketTree)
    state: State = field(init=False)
    began: int = 0  # the height at which the replay started

    def __post_init__(self) -> None:
        self.time_ms = self.genesis.params.genesis_ms
        self.state = State(self.entries)
        apply_genesis(self.state, self.genesis)
        self._keep()

    @classmethod
    def at(
        cls, genesis: Genesis, head: Head, checkpoint: Checkpoint, parts: Iterable[Buckets], watch: Watch | None = None
    ) -> Copy:
        """Load the ledger from a checkpoint whose parts were verified."""
        copy = cls(genesis, watch)
        copy.entries.clear()
        buckets: dict[int, Sequence[Entry]] = {}
        for part in parts:
            buckets.update(part)
            for entries in part.values():
                copy.entries.update(entries)
        copy.tree = BucketTree(lambda number: buckets.get(number, ()), checkpoint.leaves.items())
        copy.state = State(copy.entries)
        copy.began = copy.height = head.height
        copy.time_ms = head.time_ms
        return copy

    def apply(self, block: BlockReply) -> bool:
        """Apply the next block. Returns False if its root differs from the host's, after which nothing can be compared.

        Raises:
            Unconverted: an earlier release made the block.
        """
        require_present(self.state)
        if block.height != self.height + 1 or block.time_ms < self.time_ms:
            self.problems.append(f"block {block.height} cannot follow {self.height}: its height or time is out of order")
            return False
        begin_block(self.state, Context(block.height, block.time_ms))
        results = [self._apply_raw(raw, block.height) for raw in block.txs]
        self._keep()
        self.height, self.time_ms = block.height, block.time_ms
        self.transactions += len(results)
        self.refused += sum(not result.ok for result in results)
        self._compare([result.code for result in results], block)
        if self.tree.root != block.root:
            self.problems.append(
                f"block {block.height}: the root is {self.tree.root.hex()}, but the host reported {block.root.hex()}"
            )
        return self.tree.root == block.root

    def _apply_raw(self, raw: bytes, height: int) -> TxResult:
        try:
            tx = open_tx(raw, self.state.chain.network)
        except FormatError as error:
            return TxResult(error.code, error.message)
        if self.watch is not None:
            self.watch.before(self.state, tx, height)
        result = apply_tx(self.state, tx)
        if self.watch is not None:
            self.watch.after(result)
        return result

    def _compare(self, codes: list[str], block: BlockReply) -> None:
        if len(codes) != len(block.codes):
            self.problems.append(
                f"block {block.height}: {len(codes)} transactions, but the host reported {len(block.codes)} outcomes"
            )
        for at, (code, said) in enumerate(zip(codes, block.codes, strict=False)):
            if code != said:
                tx = f"block {block.height}, transaction {at}"
                self.problems.append(f"{tx}: the outcome is {code or 'done'!r}, but the host reported {said or 'done'!r}")

    def records(self) -> Iterator[tuple[bytes, Any]]:
        """Every entry, decoded."""
        decoders = {prefix: msgspec.msgpack.Decoder(table.kind) for prefix, table in BY_PREFIX.items()}
        return ((key, decoders[key[:1]].decode(raw)) for key, raw in sorted(self.entries.items()))

    def _keep(self) -> None:
        changes = self.state.changes()
        self.tree.update(changes)
        for key, value in changes.items():
            if value is None:
                self.entries.pop(key, None)
            else:
                self.entries[key] = value
        self.state.committed()


async def replay(
    genesis: Genesis,
    blocks: AsyncIterator[BlockReply],
    head: Head,
    report: Callable[[int], None] = lambda _height: None,
    *,
    copy: Copy | None = None,
) -> Replayed:
    """Apply `blocks` on `genesis`, or on `copy`, and compare with what `head` says.

    Returns:
        the findings; an invalid ledger never raises.
    """
    copy = copy or Copy(genesis)
    if hash_of(genesis) != head.genesis_hash:
        copy.problems.append("the host's genesis does not match the one in its head")
    async for block in blocks:
        if not copy.apply(block):
            break
        report(copy.height)
    if copy.height == head.height and copy.tree.root != head.root and not copy.problems:
        copy.problems.append(f"the root at height {copy.height} is {copy.tree.root.hex()}, the head says {head.root.hex()}")
    if copy.height < head.height and not copy.problems:
        copy.problems.append(f"the blocks end at {copy.height}, the head says {head.height}")
    return found_in(copy)


def found_in(copy: Copy) -> Replayed:
    """Summarize a replayed copy, and check that its money adds up."""
    require_present(copy.state)
    copy.problems += check_state(copy.records())
    return Replayed(
        height=copy.height,
        transactions=copy.transactions,
        refused=copy.refused,
        root=copy.tree.root,
        held=held(copy.records()),
        owed=owed_to_all(copy.state.chain),
        problems=tuple(copy.problems),
        began=copy.began,
    )
