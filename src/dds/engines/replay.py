"""A ledger's state as a node computes it from the blocks, to check the roots that hosts sign.

It keeps no blocks or events. The node's copy has the blocks, so the state is saved only now and then. Not thread-safe.
Source: docs/spec/hosts.md, "Checking".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from dds.engines.checkpoints import begin_with, remove_store, take
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis
from dds.ledger.machine import Context, apply_block
from dds.ledger.records import Table, V
from dds.ledger.state import State
from dds.ledger.tree import HASH_BYTES, Bucket, BucketTree, Staged
from dds.primitives.errors import IntegrityError
from dds.storage.ledger_state.checkpoint_file import CheckpointFile, written
from dds.storage.ledger_state.ledger_store import LedgerStore, StoredHead
from dds.wire.ledger_api import open_head
from dds.wire.ledger_checkpoint import HEAD_PART
from dds.wire.ledger_hosts import LogReply

ROOTS_KEPT: Final = 2048  # of the latest blocks
UNSAVED_BLOCKS_MAX: Final = 512  # replayed again after a restart
UNSAVED_ENTRIES_MAX: Final = 4096
CACHED_ENTRIES_MAX: Final = 20_000  # about 10 MB
CACHE_KIB: Final = 512


class WrongRoot(IntegrityError):
    """Blocks do not lead to the root that came with them."""


def stage_block(tree: BucketTree, state: State, txs: tuple[bytes, ...], context: Context) -> tuple[Staged, int]:
    """Return a block's changes, and the number of its events."""
    done = apply_block(state, txs, context)
    return tree.stage(state.changes()), len(done.events) + sum(len(each.events) for each in done.results)


def create_state(path: Path, genesis: Genesis, checkpoint: Path | None) -> None:
    """Replace the file with the state of the checkpoint, or else of the genesis."""
    remove_store(path)
    if checkpoint is None:
        Replica.open(path, genesis).close()
        return
    with closing(CheckpointFile(checkpoint)) as file:
        begin_with(path, genesis, open_head(file.part(HEAD_PART), genesis.network)[0], file)


class ReplayedState:
    """`roots` has the latest verified roots, by height. Methods raise StorageError if the file is damaged."""

    def __init__(self, path: Path) -> None:
        with ExitStack() as opening:
            self._store = opening.enter_context(closing(LedgerStore(path, cache_kib=CACHE_KIB)))
            head = self._store.head()
            self._tree = BucketTree(self._load, self._store.leaves(), cached_entries_max=CACHED_ENTRIES_MAX)
            if head is None or head.root != self._tree.root:
                raise self._store.damaged("its leaves do not match its root")
            opening.pop_all()
        self.head = head
        self.roots = {head.height: head.root}
        self._state = State(self._tree)
        self._saved_height = head.height
        self._unsaved: dict[bytes, bytes | None] = {}
        self._unsaved_buckets: dict[int, Bucket] = {}
        self._unsaved_events = 0

    def close(self) -> None:
        self._store.close()

    def find(self, table: Table[V], identifier: bytes) -> V | None:
        return State(self._tree).find(table, identifier)

    def _load(self, number: int) -> Iterable[tuple[bytes, bytes]]:
        if number in self._unsaved_buckets:
            return [(key, entry[HASH_BYTES:]) for key, entry in self._unsaved_buckets[number].items()]
        return self._store.checked_bucket(number, lambda: [self._tree.leaf(number)])

    def replay(self, log: LogReply, on_verified: Callable[[LogReply], None] = lambda log: None) -> None:
        """Apply all of the blocks, or none if they are wrong or `on_verified` fails.

        Raises:
            WrongRoot; UnsupportedVersion: rules that this release does not know take effect.
        """
        head = self.head
        before: dict[bytes, bytes | None] = {}
        roots: dict[int, bytes] = {}
        events = 0
        try:
            for block in log.blocks:
                context = Context(head.height + 1, max(block.time_ms, head.time_ms))
                staged, count = stage_block(self._tree, self._state, block.txs, context)
                before.update({key: self._tree.get(key) for key in staged.changes if key not in before})
                self._keep(staged)
                self._state.committed()
                head = StoredHead(context.height, context.time_ms, staged.root, head.genesis_hash)
                roots[head.height] = head.root
                events += count
            if log.blocks and head.root != log.root:
                raise WrongRoot(f"blocks {log.after + 1:,} to {head.height:,} do not lead to the state that the host claims")
            self.roots.update(roots)  # before anything is written: a node with a full disk must still be able to delete
            on_verified(log)
        except BaseException:
            self._keep(self._tree.stage(before))
            self._state = State(self._tree)
            raise
        self.head = head
        self._unsaved_events += events
        while len(self.roots) > ROOTS_KEPT:
            del self.roots[next(iter(self.roots))]
        if head.height - self._saved_height > UNSAVED_BLOCKS_MAX or len(self._unsaved) > UNSAVED_ENTRIES_MAX:
            self.save()

    def _keep(self, staged: Staged) -> None:
        self._unsaved.update(staged.changes)
        self._unsaved_buckets.update(staged.buckets)
        self._tree.keep(staged)

    def save(self) -> None:
        leaves = [(number, self._tree.leaf(number)) for number in self._unsaved_buckets]
        self._store.commit(self.head, self._unsaved, leaves, None, (), unlisted_events=self._unsaved_events)
        self._saved_height = self.head.height
        self._unsaved.clear()
        self._unsaved_buckets.clear()
        self._unsaved_events = 0

    def write_checkpoint(self, path: Path, genesis: bytes, signed_head: bytes) -> None:
        self.save()
        with written(path) as writer:
            take(self._store, genesis, lambda _: signed_head, writer)
