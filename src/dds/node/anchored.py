"""The base of the head keeper and the log keeper: tracks this node's standing for each anchor and schedules synchronization.

A replica is synchronized soon after its share arrives, after every start, on request, and daily. It is deleted once the share
is gone and the current holders have their own. protocol/group.py makes the decisions.

Source: docs/spec/heads.md, "Who counts".
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from dds.client.discovery.holders import LEDGER_TIMEOUT_S
from dds.client.replicated.heads.holders import has_lapsed, ledger_group
from dds.node.keep.service import CommitResult, NodeService, own_encoding
from dds.node.part import Part
from dds.platforms.shielding import shielded
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.group import FIRST, Group
from dds.runtime.tasks import cancel_all, gather_all
from dds.runtime.workers import Wait, Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.reader import HoldKey
from dds.storage.node_state.anchored_store import Due
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.log_store import LogStore
from dds.wire.segment import EncodingRecord
from dds.wire.standing import ROOTS_MAX, UNDATED, Query, Seat, Standing

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

T = TypeVar("T")
log = logging.getLogger("dds.anchors")

FIRST_SYNC_MS: Final = 5_000  # after a share arrives or the node starts; doubled after each failure
SYNC_EVERY_MS: Final = 24 * 3_600_000
RETRY_MS_MAX: Final = 3_600_000
DOUBT_MS: Final = 60_000  # after synchronization has failed this long, a bare quorum suffices
SYNCED_AT_ONCE: Final = 4
COMPARE_WAIT_S: Final = 12.0  # how long a request waits for a sync; below the sender's timeout
WELCOME_WAIT_S: Final = 2.0  # how long it waits for the ledger's entry of a new share


class Comparison(NamedTuple):
    anchor: SegmentID
    group: Group | None = None  # None: trust the nodes' own claims to be holders
    joining: bytes = FIRST  # the assignment to catch up on, if the node is a new holder
    is_overdue: bool = False
    is_scheduled: bool = True  # False: a request waits for it
    is_wide: bool = False  # copy from every node with a share: the ledger may have forgotten some holders


class AnchorKeeper(Part, ABC):
    """`ledger` is None on an unpaid network."""

    serves_requests = True

    def __init__(
        self,
        replicas: HeadStore | LogStore,
        store: FragmentStore,
        service: NodeService,
        ledger: LedgerClient | None,
        clock_ms: Callable[[], int],
    ) -> None:
        self._replicas, self._store, self._service, self._ledger, self._clock_ms = replicas, store, service, ledger, clock_ms
        self.is_rolled_back: Callable[[], bool] = lambda: False  # whether the rollback alarm is active
        self.is_provisional: Callable[[HoldKey], bool] = lambda hold: False  # blocks on the disk
        self.pre_ledger: Callable[[Sequence[SegmentID]], set[SegmentID]] = lambda segments: set()  # blocks on the disk
        self._arrivals: set[SegmentID] = set()  # to be scheduled
        self._noticed: set[SegmentID] = set()  # in doubt, and scheduled because of a request
        self._overtaken: set[SegmentID] = set()  # a share arrived during their sync
        self._failing_since_ms: dict[SegmentID, int] = {}
        self._unheard: dict[SegmentID, set[NodeID]] = {}  # holders that a bare quorum left out
        self._welcoming: dict[SegmentID, asyncio.Task[None]] = {}
        self._comparing: dict[SegmentID, asyncio.Task[bool]] = {}
        self._asked = asyncio.Semaphore(SYNCED_AT_ONCE)
        self._news = asyncio.Event()

    @abstractmethod
    def _may_be_anchor(self, encoding: EncodingRecord) -> bool: ...

    @abstractmethod
    def _quorum(self, width: int, copies: int) -> int:
        """The number of holders that a reader needs."""

    @abstractmethod
    async def _catch_up(self, asked: Comparison) -> Collection[NodeID] | None:
        """Copy from the other holders. Returns those that answered, or None if this node may not vote yet."""

    @abstractmethod
    async def _is_handed_over(self, anchor: SegmentID, group: Group) -> bool: ...

    async def start(self) -> None:
        try:
            await asyncio.to_thread(self._replicas.hasten, self._clock_ms() + FIRST_SYNC_MS)
        except DDSError as error:  # the worker reports it too, and restarts
            log.info("comparisons were not brought forward: %s", error.message)

    async def stop(self) -> None:
        await cancel_all([*self._welcoming.values(), *self._comparing.values()])

    # -- arrivals ---------------------------------------------------------------------------------------------------------

    def committed(self, done: CommitResult) -> None:
        """Called once a share is durable."""
        self.arrived(done.encoding)
        if self._may_be_anchor(done.encoding) and not done.is_repair:
            _track(self._welcoming, done.encoding.segment_id, self._welcome(done.encoding, done.index))

    def arrived(self, encoding: EncodingRecord) -> None:
        """Note that the node may have become a holder."""
        if self._may_be_anchor(encoding):
            anchor = encoding.segment_id
            self._replicas.doubt(anchor)
            self._replicas.retire(anchor, is_retired=False)
            self._overtaken.add(anchor)
            self._soon(anchor)

    def _soon(self, anchor: SegmentID) -> None:
        self._arrivals.add(anchor)
        self._news.set()

    async def _welcome(self, encoding: EncodingRecord, share: int) -> None:
        """Confirm the first holder of a new anchor at once, since it has missed nothing."""
        anchor = encoding.segment_id
        with suppress(DDSError):  # then it synchronizes instead
            group = None if self._ledger is None else await self._group(anchor)
            is_known = (await asyncio.to_thread(self._replicas.standing, anchor)).seat is not None
            if group is not None and (group.former or not group.encoding or group.encoding.root != encoding.root()):
                return
            if not is_known or (group is None and self._ledger is not None):
                await asyncio.to_thread(self._replicas.take_seat, anchor, self._undated_seat(encoding, share))
                self._replicas.confirm(anchor)

    def _undated_seat(self, encoding: EncodingRecord, share: int) -> Seat:
        return Seat(encoding.root(), UNDATED, share, encoding.width, self._quorum(encoding.width, encoding.stripes[0].m + 1))

    def _provisional_seat(self, anchor: SegmentID) -> Seat | None:
        """Blocks on the disk."""
        holds = filter(self.is_provisional, self._store.holds([anchor]))
        shares = ((own_encoding(raw), hold) for hold in holds for raw, _ in self._store.segment(anchor))
        return next((self._undated_seat(record, hold.place) for record, hold in shares if record.root() == hold.root), None)

    # -- requests ---------------------------------------------------------------------------------------------------------

    async def _prepare(self, anchor: SegmentID, query: Query, peer: NodeID | None) -> None:
        """Prepare to answer a request."""
        replicas = self._replicas
        if peer in self._unheard.get(anchor, ()):  # it is back
            self._soon(anchor)
        if (welcome := self._welcoming.get(anchor)) is not None:
            await asyncio.wait([welcome], timeout=WELCOME_WAIT_S)
        if (replicas.is_sure(anchor) and not query.compare) or not await asyncio.to_thread(self._holds, anchor):
            return
        if anchor not in self._noticed:  # the schedule may have been lost with the file
            self._noticed.add(anchor)
            self._soon(anchor)
        if query.compare:
            with suppress(TimeoutError):
                async with asyncio.timeout(COMPARE_WAIT_S):
                    await self._compare_now(anchor)

    def _holds(self, anchor: SegmentID) -> bool:
        return any(self._may_be_anchor(own_encoding(raw)) for raw, _ in self._store.segment(anchor))

    def _standing(self, anchor: SegmentID) -> Standing:
        """Blocks on the disk."""
        standing, (held, trashed) = self._replicas.standing(anchor), self._store.shares_of(anchor)
        roots = tuple(dict.fromkeys(each.root for each in (*held, *trashed)))[:ROOTS_MAX]
        return replace(standing, is_retired=standing.is_retired or not held, roots=roots)

    async def _meet_successor(self, anchor: SegmentID, peer: NodeID | None) -> Group | None:
        """Check a peer's claim to be a new holder. Returns the holders, and retires this node if it is not among them.

        Raises:
            InputError: the ledger does not say so. DDSError: it cannot be read.
        """
        if self._ledger is None:
            return None
        group = await self._group(anchor)
        place = None if group is None or peer is None else group.place_of(peer)
        if group is None or place is None or place.assignment == FIRST:
            raise InputError("the ledger does not name the sender as a new holder of this anchor")
        await self._retire_unless_in(group, anchor)
        return group

    async def _retire_unless_in(self, group: Group, anchor: SegmentID) -> None:
        if group.place_of(self._service.node_id) is None and (await asyncio.to_thread(self._replicas.standing, anchor)).seat:
            self._replicas.retire(anchor)

    async def _group(self, anchor: SegmentID) -> Group | None:
        assert self._ledger is not None
        try:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                return await ledger_group(self._ledger, anchor)
        except TimeoutError:
            raise UnavailableError("the ledger does not answer") from None

    # -- the schedule -----------------------------------------------------------------------------------------------------

    def _sync_worker(self) -> Worker:
        async def step() -> Wait:
            return Wait(await self.sync_due() / 1000, self._news)

        return Worker(step)

    async def sync_due(self) -> int:
        """Synchronize the replicas that are due. Returns the milliseconds until the next one is due.

        Raises:
            StorageError, ConfigError
        """
        while True:
            while self._arrivals:
                await asyncio.to_thread(self._replicas.schedule, self._arrivals.pop(), self._clock_ms() + FIRST_SYNC_MS)
            rows, now_ms = await asyncio.to_thread(self._replicas.first_due, SYNCED_AT_ONCE), self._clock_ms()
            due = [row for row in rows if not 0 < row.due_ms - now_ms <= SYNC_EVERY_MS]  # the clock may have been set back
            if not due:
                return rows[0].due_ms - now_ms if rows else SYNC_EVERY_MS
            await gather_all([self._sync_or_delete(row) for row in due])

    async def _sync_or_delete(self, row: Due) -> None:
        anchor = row.anchor
        held, trashed = await asyncio.to_thread(self._store.shares_of, anchor)
        if not held and not trashed and await self._may_delete(anchor):
            await asyncio.to_thread(self._replicas.delete, anchor)
            self._noticed.discard(anchor)
            self._overtaken.discard(anchor)
            self._failing_since_ms.pop(anchor, None)
            self._unheard.pop(anchor, None)
            return
        while (running := self._comparing.get(anchor)) is not None:
            await asyncio.wait([running])
        is_done = await _track(self._comparing, anchor, self._compare(anchor, is_scheduled=True)) if held else bool(trashed)
        failures = 0 if is_done else row.failures + 1
        pause_ms = SYNC_EVERY_MS if is_done else min(FIRST_SYNC_MS << min(failures, 16), RETRY_MS_MAX)
        await asyncio.to_thread(self._replicas.schedule, anchor, self._clock_ms() + pause_ms, failures)

    async def count_awaited(self) -> int:
        """Count the retired replicas that their new holders have yet to copy, and ask those holders to copy them.

        Raises:
            DDSError: the ledger cannot be read.
        """
        count = 0
        for anchor in [] if self._ledger is None else await asyncio.to_thread(self._replicas.seated):
            if (group := await self._group(anchor)) is not None and group.place_of(self._service.node_id) is None:
                self._replicas.retire(anchor)
                count += not await self._is_handed_over(anchor, group)
        return count

    async def _may_delete(self, anchor: SegmentID) -> bool:
        """Whether a replica whose share is gone may be deleted."""
        try:
            group = None if self._ledger is None else await self._group(anchor)
            is_gone = group is None or (
                group.place_of(self._service.node_id) is None and await self._is_handed_over(anchor, group)
            )
        except DDSError as error:
            log.info("what belongs to anchor %s is kept: %s", id_text(anchor), error.message)
            return False
        return is_gone and await self.is_ledger_verified() and not await asyncio.to_thread(self._store.known, [anchor])

    # -- comparing --------------------------------------------------------------------------------------------------------

    async def _compare_now(self, anchor: SegmentID) -> None:
        async def compare() -> bool:
            async with self._asked:
                return await self._compare(anchor, is_scheduled=False)

        if (running := self._comparing.get(anchor)) is not None and await shielded(running):
            return  # a running sync may have started before the others were ready
        running = self._comparing.get(anchor)
        await shielded(_track(self._comparing, anchor, compare()) if running is None or running.done() else running)

    async def _compare(self, anchor: SegmentID, *, is_scheduled: bool) -> bool:
        """Synchronize one replica. Returns whether nothing is left to do."""
        self._overtaken.discard(anchor)
        now_ms = self._clock_ms()
        is_overdue = now_ms - self._failing_since_ms.setdefault(anchor, now_ms) >= DOUBT_MS
        try:
            return await self._sync(Comparison(anchor, is_overdue=is_overdue, is_scheduled=is_scheduled))
        except DDSError as error:
            log.info("anchor %s was not compared with its other holders: %s", id_text(anchor), error.message)
            return False
        finally:
            if self._replicas.is_sure(anchor):
                self._failing_since_ms.pop(anchor, None)
                self._noticed.discard(anchor)

    async def _sync(self, asked: Comparison) -> bool:
        anchor, replicas = asked.anchor, self._replicas
        seat = (await asyncio.to_thread(replicas.standing, anchor)).seat
        if self._ledger is None:
            return await self._confirm(asked, seat or Seat())
        roots = {each.root for each in await asyncio.to_thread(self._store.holds, [anchor])}
        provisional = await asyncio.to_thread(self._provisional_seat, anchor)
        is_pre_ledger = bool(await asyncio.to_thread(self.pre_ledger, [anchor]))
        seat = seat or (Seat() if is_pre_ledger else None)
        try:
            group = await self._group(anchor)
        except DDSError:
            if provisional is not None:
                return await self._stand_in(asked, provisional)
            if (
                seat is not None and (is_pre_ledger or roots == {seat.root}) and not replicas.is_sure(anchor)
            ):  # readers need no ledger
                await self._confirm(asked, seat)
            raise
        if group is None or group.encoding is None or not group.holders:  # not registered yet, or ended
            if seat is not None and not replicas.is_sure(anchor) and (is_pre_ledger or await has_lapsed(self._ledger, anchor)):
                await self._confirm(asked, seat)  # it stays readable until it is recovered or revived
            return False
        if (own := group.place_of(self._service.node_id)) is None:
            if provisional is not None and provisional.root == group.encoding.root:
                return await self._stand_in(asked, provisional)
            await self._retire_unless_in(group, anchor)
            return False
        root, epoch, copies = group.encoding
        seat = Seat(root, epoch, own.share, group.width, self._quorum(group.width, copies))
        is_new = own.assignment not in (FIRST, await asyncio.to_thread(replicas.joined, anchor))
        is_recalled = not is_new and replicas.is_retired(anchor)  # by a rollback; it stays retired until it has caught up
        if is_new:
            replicas.retire(anchor, is_retired=False)
            replicas.doubt(anchor)
        elif replicas.is_sure(anchor):
            await asyncio.to_thread(replicas.take_seat, anchor, seat)
        joining, is_wide = own.assignment if is_new else FIRST, is_recalled or self.is_rolled_back()
        is_done = await self._confirm(asked._replace(group=group, joining=joining, is_wide=is_wide), seat)
        return is_done and roots == {root}  # the ledger may be about to register another encoding

    async def _stand_in(self, asked: Comparison, seat: Seat) -> bool:
        """Copy everything for a provisional share. Only readers count it, since writers ask the ledger for the holders."""
        self._replicas.retire(asked.anchor, is_retired=False)
        return await self._confirm(asked._replace(is_wide=True), seat)

    async def _confirm(self, asked: Comparison, seat: Seat) -> bool:
        anchor, replicas, rebuilds = asked.anchor, self._replicas, self._replicas.rebuilds
        if (heard := await self._catch_up(asked)) is None or replicas.rebuilds != rebuilds:
            return False
        await asyncio.to_thread(replicas.take_seat, anchor, seat)
        if anchor in self._overtaken:
            return False
        replicas.confirm(anchor)
        others = set(asked.group.nodes if asked.group else ()) - {self._service.node_id, *heard}
        unheard = others if asked.is_overdue else others & self._unheard.get(anchor, set())
        self._unheard.pop(anchor, None)
        self._unheard |= {anchor: unheard} if unheard else {}
        return not unheard


def _track(tasks: dict[SegmentID, asyncio.Task[T]], anchor: SegmentID, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Keep the task in `tasks` while it runs."""
    task = tasks[anchor] = asyncio.create_task(work)
    task.add_done_callback(lambda _: tasks.get(anchor) is task and tasks.pop(anchor))
    return task
