"""A ledger host's retention: takes checkpoints and prunes old blocks and events.

Decides when, by ledger time, and how far; ledger_pruning.py does the pruning. A block is pruned when it is older than the
retention window and two checkpoints are newer, so a checkpoint with all later blocks always exists. After each batch, pruning
pauses for as long as the batch took.

Every 3 hours, or more often in a short window, each host checkpoints the period's first block. The last two checkpoints are
kept, so that a download of the older one can finish. A few evenly spaced older ones are kept for partial replays.

Source: docs/spec/ledger.md, "What a host keeps"; docs/manual/engines.md, "Retention".
"""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Final

from dds.engines.checkpoints import take
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis, genesis_bytes
from dds.primitives.errors import DDSError
from dds.primitives.keys import SigningKey
from dds.storage.homes.home import private_directory
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory, written
from dds.storage.ledger_state.ledger_home import KEEP_MS_DEFAULT
from dds.storage.ledger_state.ledger_pruning import prune_piece
from dds.storage.ledger_state.ledger_store import StoredHead
from dds.wire.ledger_api import sign_head
from dds.wire.ledger_checkpoint import CheckpointOffer, KeptReply

CHECKPOINT_EVERY_MS: Final = 3 * 3_600_000
SHORTER_PERIODS_MS: Final = (600_000, 10_000)  # each divides the one before, so hosts with different windows share heights
PERIODS_MIN: Final = 4  # per window; nothing is pruned until two checkpoints are newer
LATEST: Final = 2  # checkpoints that are kept regardless of their spacing
SPREAD: Final = 8  # older ones are at least 1/N of the window apart
LOOK_S: Final = 30.0  # between checks for work
PAUSE_S_MIN: Final = 0.002  # after a batch of pruning

LetGo = Callable[[int], Awaitable[None]]

_log: Final = logging.getLogger("dds.ledger.keeping")


def checkpoint_period_ms(keep_ms: int | None) -> int:
    periods = (CHECKPOINT_EVERY_MS, *SHORTER_PERIODS_MS)
    return next((period for period in periods if keep_ms is None or PERIODS_MIN * period <= keep_ms), periods[-1])


@dataclass(frozen=True, slots=True)
class _Pinned:
    """An open snapshot of the store, until its checkpoint is written."""

    head: StoredHead
    db: sqlite3.Connection
    opened: ExitStack


@dataclass(frozen=True, slots=True)
class Keeper:
    """`keep_ms` is how long blocks and events are kept; None means forever."""

    replica: Replica
    genesis: Genesis
    key: SigningKey
    shelf: CheckpointDirectory
    keep_ms: int | None = KEEP_MS_DEFAULT
    period_ms: int = CHECKPOINT_EVERY_MS
    _pinned: deque[_Pinned] = field(default_factory=deque)  # at most one; threads hand it over
    _requested: deque[int] = field(default_factory=deque)  # the heights of those that `take_present` took
    _taking: threading.Lock = field(default_factory=threading.Lock)
    _stopping: threading.Event = field(default_factory=threading.Event)

    async def run(self, let_go: LetGo) -> None:
        """Run until cancelled. `let_go` receives the height up to which blocks were pruned."""
        before, self.replica.on_durable = self.replica.on_durable, self.pin
        try:
            await self._run(let_go)
        finally:
            self.replica.on_durable = before
            self._unpin()
            self._stopping.set()  # abandons a checkpoint that is being written

    def pin(self, head: StoredHead) -> None:
        """Hold the state of the first block of a period: state sync can combine only snapshots of one height."""
        if head.time_ms // self.period_ms > self.replica.time_ms // self.period_ms:
            self._unpin()
            with suppress(DDSError):  # the block is durable all the same, and `take_due` falls back to a later one
                opened = ExitStack()
                self._pinned.append(_Pinned(head, opened.enter_context(self.replica.store.snapshot()), opened))

    def _unpin(self) -> None:
        with suppress(IndexError):
            self._pinned.pop().opened.close()

    async def _run(self, let_go: LetGo) -> None:
        trouble = ""
        while True:
            try:
                height = await self.once()
                if height:
                    await let_go(height)
                trouble = ""
            except DDSError as error:  # a disk or engine error; retried later
                if error.message != trouble:
                    _log.error("pruning or checkpointing failed: %s", error.message)
                trouble = error.message
            except Exception:  # our bug; the ledger keeps running
                _log.exception("unexpected error; old blocks were not pruned")
            await asyncio.sleep(min(LOOK_S, self.period_ms / 1000))

    async def once(self) -> int:
        """Do all due work. Returns the last block pruned, or 0."""
        await asyncio.to_thread(self.take_due)
        to_height = await asyncio.to_thread(self.prunable)
        pieces, began_s = 0, time.monotonic()
        while to_height:
            piece_s = time.monotonic()
            if not await asyncio.to_thread(prune_piece, self.replica.store, to_height):
                break
            pieces += 1
            await asyncio.sleep(max(PAUSE_S_MIN, time.monotonic() - piece_s))
        if pieces > 1:
            _log.info("pruned blocks up to %d in %d batches, %.1f s", to_height, pieces, time.monotonic() - began_s)
        return to_height

    def take_due(self) -> None:
        """Take a checkpoint if one is due, and delete those that it supersedes.

        Raises:
            StorageError, DiskFullError: none was taken, and the older ones are kept.
        """
        with self._taking:
            self._take_due()

    def take_base(self) -> None:
        """Take a checkpoint of a state that no replay leads to: nodes and replays must begin there."""
        with suppress(DDSError):  # `run` tries again, and reports it
            self.take_due()

    def take_present(self) -> None:
        """Take a checkpoint of the last block, unless there is one. Raises as `take_due`."""
        with self._taking:
            height = self.replica.height
            if height and height not in self.shelf.heights():
                self._requested.append(self._write(height, None))
            while len(self._requested) > LATEST:  # never a regular one: anyone may ask, and downloads must be able to finish
                self.shelf.remove([self._requested.popleft()])

    def _take_due(self) -> None:
        height, time_ms = self.replica.height, self.replica.time_ms
        known = [(offer.height, offer.time_ms) for offer in self.offers() if offer.height <= height]
        whole = {each for each, _ in known}  # a checkpoint from before a rollback belongs to another history
        # Those from before the conversion are the only backups until one after it has been written.
        first = 0 if whole else self.replica.store.converted_height()
        self.shelf.remove(each for each in self.shelf.heights() if each not in whole and each >= first)
        try:
            pinned = self._pinned.pop()
        except IndexError:
            if height and (not known or (height > known[-1][0] and time_ms >= known[-1][1] + self.period_ms)):
                self._take(known, height, time_ms, None)
        else:
            with pinned.opened:
                if pinned.head.height not in whole:
                    self._take(known, pinned.head.height, pinned.head.time_ms, pinned.db)

    def _take(self, known: list[tuple[int, int]], height: int, time_ms: int, snapshot: sqlite3.Connection | None) -> None:
        known.append((self._write(height, snapshot), time_ms))
        unconverted = [each for each in self.shelf.heights() if each < self.replica.store.converted_height()]
        self.shelf.remove([*unconverted, *superfluous(sorted(known), time_ms, self.keep_ms or KEEP_MS_DEFAULT)])

    def _write(self, height: int, snapshot: sqlite3.Connection | None) -> int:
        private_directory(self.shelf.directory)
        self.shelf.clear_unfinished()
        began_s = time.monotonic()
        with written(self.shelf.path(height)) as writer:
            height = take(
                self.replica.store,
                genesis_bytes(self.genesis),
                self._signed,
                writer,
                is_stopping=self._stopping.is_set,
                snapshot=snapshot,
            )
            writer.path = self.shelf.path(height)  # blocks may have come meanwhile
        _log.info("checkpoint of block %d taken in %.1f s", height, time.monotonic() - began_s)
        return height

    def _signed(self, head: StoredHead) -> bytes:
        return sign_head(self.key, self.replica.head_of(head))

    def prunable(self) -> int:
        """Return the last block that may be pruned, or 0."""
        heights = [offer.height for offer in self.offers()]
        if self.keep_ms is None or len(heights) < LATEST:
            return 0
        first, last = self.replica.store.kept().first_height - 1, heights[-LATEST]
        oldest_ms = self.replica.time_ms - self.keep_ms
        while first < last:  # the last block whose time is before that
            middle = (first + last + 1) // 2
            block = self.replica.block(middle)
            first, last = (middle, last) if block is not None and block.time_ms < oldest_ms else (first, middle - 1)
        return first

    def offers(self) -> list[CheckpointOffer]:
        """Return the available checkpoints, oldest first. None from before the conversion can be continued."""
        converted = self.replica.store.converted_height()
        return [each for each in self.shelf.offers(self.genesis.network) if each.height >= converted]

    def kept(self) -> KeptReply:
        kept = self.replica.replayable()
        return KeptReply(kept.first_height, kept.first_ms, kept.pruned_seq, tuple(self.offers()))


def superfluous(checkpoints: Sequence[tuple[int, int]], now_ms: int, keep_ms: int) -> list[int]:
    """Return the heights of the checkpoints to delete, given (height, time) pairs, oldest first."""
    gone, last_ms = [], None
    for height, time_ms in checkpoints[:-LATEST]:
        if time_ms < now_ms - keep_ms or (last_ms is not None and time_ms < last_ms + keep_ms // SPREAD):
            gone.append(height)
        else:
            last_ms = time_ms
    return gone
