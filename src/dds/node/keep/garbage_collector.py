"""Garbage collection on a paid node: frees shares that were permanently reassigned or are no longer paid for.

Applies the decisions of protocol/garbage_collection.py to each share. The ledger assigns the shares, assignment_tracker.py
decides whether to trust it, and fragment_store.py sets the trash window. Only shares that this ledger once assigned here
(storage/node_state/unassigned.py) are collected:

1. The ledger no longer assigns the share here, and no open reservation awaits it. It is still held.
2. Its new holder has proven it, or its retention is over, and `release_epochs` have passed, during which it may still be
audited. It moves to the trash, where it is still served.
3. After the trash window it is checked once more, and deleted. If no node holds it any more, it is restored.

A share skips the trash if its release has served its notice, or if a paid upload needs its space (making_room.py).

Nothing changes without a trusted ledger response. Segments are checked in paced batches, each at most once per epoch, and
progress is saved on disk. A share from before the ledger is kept and counted until the operator decides otherwise.

Source: docs/spec/tiering.md, "Garbage collection".
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import Final

from dds.ledger.records import Segment
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock
from dds.node.keep.assignment_tracker import LOG_FILE, AssignmentTracker, Verdicts
from dds.node.keep.ledger_history import HistoryPort
from dds.node.keep.making_room import RoomMaker
from dds.node.keep.service import CommitResult
from dds.node.part import Part
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import ID_BYTES, NodeID, SegmentID, id_text
from dds.protocol.erasure import REWRITE_MS
from dds.protocol.garbage_collection import Fate, epochs_left
from dds.protocol.rollback import Rollback
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.workers import Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.reader import HoldKey
from dds.storage.fragments.upkeep import purge_now, restart_trash_window
from dds.storage.node_state.spare_shares import Kind, Spare
from dds.storage.node_state.unassigned import UnassignedLog

SEGMENTS_PER_STEP: Final = 32
STEP_PAUSE_S: Final = 0.75  # a million segments in 7 hours, for about 1 % of a core

_log: Final = logging.getLogger("dds.letgo")


LAST_ID: Final = b"\xff" * ID_BYTES


@dataclass(frozen=True, slots=True)
class SegmentPage:
    """The ledger's entries for all segments that this node holds with after < id <= last."""

    after: bytes
    last: bytes
    entries: Mapping[SegmentID, Segment | None]


@dataclass(slots=True)
class Kept:
    """Totals of the shares that are kept without an assignment, as of one full scan."""

    bytes: Counter[Fate] = field(default_factory=Counter)
    without_ledger_bytes: int = 0  # with no evidence that this ledger ever assigned them
    protected_bytes: int = 0  # because of a ledger rollback
    rollback: Rollback | None = field(default=None, kw_only=True)  # the last one known when the scan began
    until_ms: int | None = None  # when the first expired share will be collected

    def summary(self) -> dict[str, object]:
        alone = self.bytes[Fate.ALONE] + self.bytes[Fate.UNPROVEN]
        said: dict[str, object] = {"unreplaced_bytes": alone} if alone else {}
        if self.until_ms is not None:
            said |= {"ended_bytes": self.bytes[Fate.ENDED], "ended_until": _day(self.until_ms)}
        return said


class GarbageCollector(Part):
    """`run` scans once per epoch and informs subscribers. The store keeper calls `recheck` just before it deletes."""

    serves_requests = True

    def __init__(
        self,
        node_id: NodeID,
        store: FragmentStore,
        ledger: HistoryPort,
        directory: Path,
        metrics: Registry,
    ) -> None:
        self._store = store
        self._notes = UnassignedLog(directory / LOG_FILE)
        self._count_spare()
        self.room_maker = RoomMaker(store, self.evict)
        self.fates = AssignmentTracker(node_id, store, ledger, self._notes, directory)
        self._clock = EpochClock(ledger)
        self._turn = threading.Lock()  # serializes commits and releases, which both check before they act
        self.kept: Kept | None = None  # as of the last full scan
        self._has_logged_kept = False
        self._subscribers: list[Callable[[SegmentPage], None]] = []
        self._add_metrics(metrics)
        self._moved = metrics.counter("dds_unassigned_shares_total", "Shares that the ledger no longer assigns here.", "what")

    @property
    def notes(self) -> UnassignedLog:
        return self._notes

    def _add_metrics(self, metrics: Registry) -> None:
        kept = "Bytes of shares that the ledger never assigned to this node; they are kept."
        metrics.gauge("dds_shares_without_ledger_bytes", kept, self._without_ledger_bytes)
        why = "Bytes of shares that the ledger no longer assigns to this node, by reason for keeping them."
        metrics.gauges("dds_unassigned_bytes", why, "why", self._bytes_by_reason)
        until = "Unix time at which the first share of expired content will be deleted."
        metrics.gauge("dds_ended_until_seconds", until, self._until_s)

    def health(self) -> Mapping[str, object]:
        """Empty if every share is assigned here."""
        said = {} if self.kept is None else self.kept.summary()
        return {"kept": said} if said else {}

    def _without_ledger_bytes(self) -> float | None:
        return None if self.kept is None else self.kept.without_ledger_bytes

    def _until_s(self) -> float | None:
        until_ms = None if self.kept is None else self.kept.until_ms
        return None if until_ms is None else until_ms / 1000

    def _bytes_by_reason(self) -> Mapping[str, float]:
        kept = self.kept
        return {} if kept is None else {fate.value: kept.bytes[fate] for fate in Fate if fate != Fate.ASSIGNED}

    def jobs(self) -> Mapping[str, Worker]:
        return {"let-go": self.run}

    async def stop(self) -> None:
        self.close()

    def close(self) -> None:
        self._notes.close()
        self.fates.pre_ledger.close()

    def committed(self, done: CommitResult, reservation: bytes) -> None:
        """Record a durable share before its receipt is sent. Blocks on the disk."""
        share = HoldKey(done.encoding.segment_id, done.encoding.root(), done.index)
        with self._turn:
            self._notes.committed(share, reservation, self.fates.history.current())
            # It may have been released after the commit and before this note of it.
            if share not in self._store.holds([share.segment]) and not self._store.restore(share):
                raise UnavailableError("the share was deleted while it was committed again", hint="send it again")
        self.fates.history.wake()

    def promise(self, shares: Sequence[HoldKey], until_epoch: int) -> list[HoldKey]:
        """Keep these shares until that epoch, even if an upload waits. Returns those still held. Blocks on the disk."""
        with self._turn:
            held = self._store.holds([share.segment for share in shares])
            kept = [share for share in shares if share in held]
            self._notes.promise(kept, until_epoch)
        return kept

    @cached_property
    def run(self) -> Worker:
        return EpochWorker(self._clock, lambda epoch: self.look_through())

    def subscribe(self, subscriber: Callable[[SegmentPage], None]) -> None:
        """Pass on every page of ledger entries that a scan reads, which saves other workers from reading them again."""
        self._subscribers.append(subscriber)

    def _publish(self, page: SegmentPage) -> None:
        for subscriber in self._subscribers:
            subscriber(page)

    async def look_through(self) -> int:
        """Scan from the saved cursor to the end. Returns the number of shares moved to the trash.

        Raises:
            DDSError: the ledger is unreachable. Progress so far is kept.
        """
        now = await self.fates.meet()  # the ledger must be known before anything is committed for it
        released, kept = 0, Kept(rollback=now.rollback)
        after = first = await asyncio.to_thread(self._notes.cursor)
        while True:
            held, trashed = await asyncio.to_thread(self._store.shares_after, after, SEGMENTS_PER_STEP)
            segments = {hold.segment for hold in (*held, *trashed)}
            is_last = len(segments) < SEGMENTS_PER_STEP
            before, after = after, max(segments, default=after)
            if segments:
                released += await self._step(held, trashed, kept, before, LAST_ID if is_last else after)
                await asyncio.to_thread(self._notes.set_cursor, after)
            else:
                self._publish(SegmentPage(before, LAST_ID, {}))
            if is_last:
                break
            await asyncio.sleep(STEP_PAUSE_S)
        await asyncio.to_thread(self._notes.set_cursor, b"")
        await asyncio.to_thread(self._count_spare)
        if not first:
            self._report_kept(kept)
        return released

    def _report_kept(self, kept: Kept) -> None:
        self.kept = kept
        if kept.without_ledger_bytes and not self._has_logged_kept:
            self._has_logged_kept = True
            said = "shares that the ledger never assigned here stay, and it pays for none"
            event(_log, logging.INFO, said, bytes=kept.without_ledger_bytes)

    async def _step(self, held: Sequence[HoldKey], trashed: Sequence[HoldKey], kept: Kept, after: bytes, last: bytes) -> int:
        """Returns the number of held shares moved to the trash, and counts the others in `kept`."""
        said = await self.fates.ask([*held, *trashed], may_lag=not trashed)
        self._publish(SegmentPage(after, last, {hold.segment: said.entries[hold.segment] for hold in held}))
        being_unlinked = {hold for hold in trashed if hold not in said.noted and said.fates[hold] != Fate.ASSIGNED}
        being_unlinked -= said.protected
        await self._restore([hold for hold in trashed if hold not in being_unlinked and said.is_due_here(hold)])
        gone = [hold for hold in held if said.may_go(hold) and await self._release(hold, said.epoch)]
        await asyncio.to_thread(self._count, [hold for hold in held if hold not in gone], said, kept)
        if said.noted:
            discarded = [hold for hold in (*gone, *trashed) if _is_discarded(hold, said) and await self._purge(hold, said)]
            await asyncio.to_thread(self._note_spare, [hold for hold in said.noted if hold not in discarded], said)
        return len(gone)

    async def evict(self, wanted_bytes: int, with_packed: bool) -> bool:
        """Delete unpaid shares of at least this size for a waiting upload. Returns whether any went; in doubt, none does."""
        while chosen := await asyncio.to_thread(
            self._notes.spare.choose, wanted_bytes, Kind.ROOM if with_packed else Kind.FILES
        ):
            try:
                said = await self.fates.ask(list(chosen))
            except DDSError as error:
                event(_log, logging.WARNING, "no room is made: the ledger does not say what may go", error=error)
                return False
            if said.unverified:
                return False
            if await asyncio.to_thread(self._note_spare, list(chosen), said) != chosen:
                continue  # some were paid for again, promised, or deleted
            gone = [
                hold
                for hold, spare in chosen.items()
                if await self._release(hold, said.epoch) and await self._purge(hold, said, is_urgent=spare.kind == Kind.PACKED)
            ]
            self._moved.add(len(gone), "evicted")
            await asyncio.to_thread(self._count_spare)
            return bool(gone)
        return False

    def _note_spare(self, holds: Sequence[HoldKey], said: Verdicts) -> dict[HoldKey, Spare]:
        """Record and return those that would yield to an upload."""
        spare = {}
        for hold in filter(replace(said, is_short=True).may_go, holds):
            in_files, packed, room = self._store.space_of(hold)
            if (size := in_files or packed or room) and not self._notes.is_promised(hold, said.epoch):
                of_files = Kind.TRASH if said.may_go(hold) else Kind.FILES
                kind = of_files if in_files else Kind.PACKED if packed else Kind.ROOM
                spare[hold] = Spare(kind, said.noted[hold].since_epoch, size)
        self._notes.spare.note(holds, spare)
        return spare

    def _count_spare(self) -> None:
        self._store.spare_bytes = self._notes.spare.totals()

    async def _purge(self, hold: HoldKey, said: Verdicts, *, is_urgent: bool = False) -> bool:
        """Delete a share that is in the trash. `is_urgent`: its space in the journal is needed now."""
        rewrite_by_ms = 0 if is_urgent else None
        if not is_urgent and (discard := said.noted[hold].retention.discard_epoch) is not None:
            # Counted from the end of the notice, so that a node that was off still keeps an erasure's date.
            rewrite_by_ms = said.params.genesis_ms + discard * said.params.epoch_ms + REWRITE_MS

        def purge() -> bool:
            with self._turn:
                if is_gone := purge_now(self._store, hold, rewrite_by_ms):
                    self._notes.forget(hold)
                return is_gone

        is_gone = await asyncio.to_thread(purge)
        self._moved.add(is_gone, "unlinked")
        return is_gone

    def _count(self, holds: Sequence[HoldKey], said: Verdicts, kept: Kept) -> None:
        unassigned = [hold for hold in holds if said.fates[hold] != Fate.ASSIGNED]
        kept.protected_bytes += self._store.share_bytes([hold for hold in unassigned if hold in said.protected])
        unassigned = [hold for hold in unassigned if hold not in said.protected and hold not in said.unverified]
        kept.without_ledger_bytes += self._store.share_bytes([hold for hold in unassigned if hold not in said.noted])
        for hold in unassigned:
            if hold in said.noted:
                kept.bytes[said.fates[hold]] += self._store.share_bytes([hold])
            if hold in said.noted and said.fates[hold] == Fate.ENDED:
                last = said.epoch + epochs_left(said.noted[hold], said.epoch, said.params)
                until_ms = said.params.genesis_ms + last * said.params.epoch_ms
                kept.until_ms = until_ms if kept.until_ms is None else min(until_ms, kept.until_ms)

    async def _restore(self, holds: Sequence[HoldKey]) -> None:
        self._moved.add(await restore_all(self._store, sorted(holds)), "restored")

    async def _release(self, hold: HoldKey, epoch: int) -> bool:
        """Move a share to the trash, unless it was committed again since the ledger was read. Returns whether it moved."""
        if not await asyncio.to_thread(self._to_trash, hold, epoch):
            return False
        self._moved.add(1, "released")
        event(_log, logging.INFO, "let go", segment=id_text(hold.segment), index=hold.place)
        return True

    def _to_trash(self, hold: HoldKey, epoch: int) -> bool:
        with self._turn:
            if not self._notes.is_unassigned(hold) or self._notes.is_promised(hold, epoch):
                return False
            if hold in self._notes.reservations([hold.segment]):  # a lookup from before its commit has noted it again
                return False
            self._store.release(hold.segment, hold.place, hold.root)
            return True

    async def recheck(self, due: Sequence[HoldKey]) -> Collection[HoldKey]:
        """Return the shares that may be deleted now. Restores those that are needed again or were never this ledger's. A share
        whose replacement is unproven waits another window; in doubt, all stay.
        """
        try:
            said = await self.fates.ask(due)
        except DDSError as error:
            event(_log, logging.WARNING, "the trash is kept: the ledger does not say what may go", error=error)
            return ()
        await self._restore([hold for hold in due if said.is_due_here(hold)])
        waiting = [hold for hold in due if hold in said.noted and said.fates[hold] == Fate.UNPROVEN]
        await asyncio.to_thread(restart_trash_window, self._store, waiting)
        gone = [hold for hold in due if said.may_go(hold)]
        for hold in gone:
            await asyncio.to_thread(self._notes.forget, hold)
        self._moved.add(len(gone), "unlinked")
        return gone


def _is_discarded(hold: HoldKey, said: Verdicts) -> bool:
    return said.may_go(hold) and said.noted[hold].retention.discard_epoch is not None


async def restore_all(store: FragmentStore, holds: Sequence[HoldKey]) -> int:
    """Restore these shares from the trash. Returns how many were there."""
    return sum([await asyncio.to_thread(store.restore, hold) for hold in holds])


def _day(at_ms: int) -> str:
    return datetime.fromtimestamp(at_ms / 1000, UTC).date().isoformat()
