"""Uploads one segment: performs SegmentUpload's effects as requests, and reports their outcomes to it as events.

Keeps a window of stripes in memory; the producer waits in `add` while it is full. A stripe leaves the window when the nodes
have acknowledged it or, in a batch, as soon as every connection has taken its fragment. The data is also spooled, so that a
retry or a late spare can get stripes that have left memory. The spool is always deleted when the segment ends.

On a narrow link a stripe first goes to a forwarder (transfer/forwarding.py), and the lanes send only what that did not deliver.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from dds.client.discovery.network import Network
from dds.client.transfer.forwarding import Forwarding, may_forward
from dds.client.transfer.share import ShareUpload, Source
from dds.client.write.spool import Spool
from dds.erasure.layout import SlotRange
from dds.erasure.reed_solomon import decode
from dds.erasure.stripes import EncodedStripe
from dds.placement.selection import Draw
from dds.platforms.shielding import shielded
from dds.primitives.errors import (
    DDSError,
    LinkDown,
    LocalError,
    NotEnoughNodes,
    PeerRefused,
    PeerTimeout,
    PeerUnreachable,
    UnavailableError,
)
from dds.primitives.ids import ID_BYTES, FragmentRoot, NodeID, SegmentID, SegmentRoot, UploadID, id_text
from dds.protocol.forwarding import Turn
from dds.protocol.upload import (
    BATCH_S_MAX,
    STRAGGLER_S_MIN,
    WINDOW_STRIPES_MIN,
    Abandon,
    Commit,
    Effect,
    Enough,
    Failed,
    Failure,
    Finished,
    SegmentUpload,
    Send,
    Settled,
    enough_receipts,
    stripes_in_window,
    stripes_per_batch,
)
from dds.runtime.tasks import wait_for_event
from dds.transport.link import Operation
from dds.transport.open_files import OPEN_FILES_HINT, OUT_OF_FILES
from dds.wire.api import INLINE_BYTES_MAX, CommitAnswer, CommitRequest
from dds.wire.ledger import stripe_runs, stripes_hash
from dds.wire.rooms import Room, room_terms
from dds.wire.segment import EncodingRecord, StripeShape

log = logging.getLogger(__name__)

REFUSAL_CHARS_MAX: Final = 120  # of a node's refusal, quoted in a message
SUSPENDED_MS_MIN: Final = 5 * 60_000  # a commit that took this long has slept with the machine, and its ticket has aged
TICK_S: Final = 0.1
LACKS_STATUS: Final = 404  # at a commit: the node lacks some fragments
BUSY_STATUS: Final = 503  # the node is overloaded; retry later
NODES_HINT: Final = "check the nodes' status and logs; run the same put again to resume, or use --class custom -k K -m M"


@dataclass(slots=True)
class SegmentOutcome:
    holders: tuple[NodeID, ...]
    receipts: list[bytes]  # signed, by index
    sent_bytes: int
    replaced: list[tuple[int, NodeID, Failure]]
    keepers: tuple[NodeID, ...]  # holders that kept the manifest


@dataclass(slots=True)
class _Closing:
    record: EncodingRecord
    encoding: bytes
    root: SegmentRoot
    manifest: bytes | None
    inline_from: int  # stripes from here on are sent inline in the commit


@dataclass(slots=True)
class SegmentSender:
    """The upload of one segment. `add` each stripe, then call `finish`, or `cancel` on failure."""

    network: Network
    draw: Draw
    upload_id: UploadID
    spool_path: Path
    resume: bool = False  # an interrupted put left fragments on these nodes
    on_sent: Callable[[int], None] = lambda count: None
    contract: bytes = b""  # named by receipts: the reservation, plus the stripes after `finish`; empty if unpaid
    ticket: bytes = b""  # proves the reservation
    fast_m: int | None = None  # with --ack fast: m, of which floor(m/3) receipts may be outstanding
    there: dict[NodeID, frozenset[FragmentRoot]] = field(default_factory=dict)  # still held from an expired segment
    operation: Operation = field(default_factory=Operation)
    renew_ticket: Callable[[], Awaitable[bytes]] | None = None  # a slow upload outlasts its ticket
    room: Room | None = field(default=None, kw_only=True)  # if set, the nodes reserve this room and get no stripes
    inline_bytes_max: int = field(default=INLINE_BYTES_MAX // 2, kw_only=True)  # a last fragment that goes with the commit
    forwarding_ticket: Callable[[], Awaitable[bytes]] | None = field(default=None, kw_only=True)  # if set, holders may forward
    enough: asyncio.Event = field(default_factory=asyncio.Event)  # set when `fast_m` has enough receipts
    _regenerating: asyncio.Lock = field(default_factory=asyncio.Lock)  # one fragment is regenerated at a time
    _machine: SegmentUpload = field(init=False)
    _spool: Spool = field(init=False)
    _stripes: dict[int, EncodedStripe] = field(default_factory=dict)  # stripes in memory
    _unsent: dict[int, set[int]] = field(default_factory=dict)  # by stripe, indices that no batch has sent yet
    _batches: dict[int, list[int]] = field(default_factory=dict)  # keyed by first stripe, as the machine knows them
    _filling: list[int] = field(default_factory=list)  # the next batch
    _filling_since_s: float = 0.0
    _shapes: dict[int, StripeShape] = field(default_factory=dict)
    _roots: dict[int, list[FragmentRoot]] = field(default_factory=dict)
    _tasks: dict[tuple[int, NodeID], set[asyncio.Task[None]]] = field(default_factory=dict)
    _left_out: dict[NodeID, set[int]] = field(default_factory=dict)  # stripes skipped because the node has them
    _shares: dict[NodeID, ShareUpload] = field(default_factory=dict)
    _already: dict[NodeID, asyncio.Task[set[bytes]]] = field(default_factory=dict)
    _receipts: dict[int, tuple[NodeID, bytes]] = field(default_factory=dict)
    _without_manifest: set[NodeID] = field(default_factory=set)  # nodes that did not keep the manifest
    _changed: asyncio.Event = field(default_factory=asyncio.Event)
    _outcome: asyncio.Future[tuple[NodeID, ...]] = field(init=False)
    _ticker: asyncio.Task[None] | None = None
    _closing: _Closing | None = None
    _sent_bytes: int = 0
    _found_bytes: int = 0  # already sent by an interrupted put, or by forwarders
    _held_back: dict[int, EncodedStripe] = field(default_factory=dict)
    _was_out_of_files: bool = False  # this process ran out of file descriptors while dialling
    _refusals: dict[NodeID, str] = field(default_factory=dict)  # the nodes' own messages
    _forwarding: Forwarding | None = None
    _turns: set[asyncio.Task[None]] = field(default_factory=set)  # each keeps its stripe in memory, outside the window

    def __post_init__(self) -> None:
        chosen = self.draw.chosen
        enough = None if self.fast_m is None else enough_receipts(len(chosen), self.fast_m)
        self._machine = SegmentUpload(chosen, self.draw.spares, enough)
        self._spool = Spool(self.spool_path)
        self._outcome = asyncio.get_running_loop().create_future()

    # -- the producer's side ----------------------------------------------------------------------------------------------

    async def add(self, stripe: EncodedStripe, *, last: bool = False) -> None:
        """Take the next stripe, and return when there is room for another.

        Raises:
            NotEnoughNodes: the segment has already failed. UnavailableError: the put was stopped.
        """
        await self._raise_if_ended()
        if last and stripe.shape.slot_bytes <= self.inline_bytes_max:
            self._held_back[stripe.number] = stripe
            self._send_batch()
            await self._wait_behind_last()
            return
        self._start_ticker()
        await asyncio.to_thread(self._spool.append, stripe)  # a busy disk must not stall the uploads
        turn = await self._next_turn(stripe, last)
        await self._raise_if_ended()  # if stopped meanwhile, nothing more may be sent
        self._shapes[stripe.number] = stripe.shape
        self._roots[stripe.number] = [record.root for record in stripe.records]
        width, slot_bytes, rate = len(stripe.fragments), stripe.shape.slot_bytes, self.network.client.link.up.bytes_per_s
        self._unsent[stripe.number] = set(range(width))
        if turn is not None:
            self._begin_turn(turn, stripe)
            await self._wait_for_room(WINDOW_STRIPES_MIN)
            return
        self._stripes[stripe.number] = stripe
        batch_stripes = 1 if last else stripes_per_batch(width, slot_bytes, rate)
        if self._filling and len(self._roots[self._filling[0]]) != width:
            self._send_batch()
        if not self._filling:
            self._filling_since_s = self._now()
        self._filling.append(stripe.number)
        if len(self._filling) >= batch_stripes:
            self._send_batch()
        await (self._wait_behind_last() if last else self._wait_for_room(stripes_in_window(width, slot_bytes, batch_stripes)))

    async def _wait_behind_last(self) -> None:
        """Drain this window before the next segment opens its own, which a fast link fills at once."""
        is_fast = any(len(batch) > 1 for batch in self._batches.values())
        await self._wait_for_room(1 if is_fast else WINDOW_STRIPES_MIN)

    def _send_batch(self) -> None:
        if self._filling:
            first = self._filling[0]
            self._batches[first], self._filling = self._filling, []
            self._perform(self._machine.stripe_ready(first, len(self._roots[first]), self._now()))

    async def _wait_for_room(self, window_stripes: int) -> None:
        while len(self._stripes) >= window_stripes and not self._outcome.done():
            self._changed.clear()
            await self._changed.wait()
        await self._raise_if_ended()

    async def _raise_if_ended(self) -> None:
        if self._outcome.done():
            await self._outcome  # only failure can come before `finish`

    async def finish(self, record: EncodingRecord, encoding: bytes, manifest: bytes | None) -> SegmentOutcome:
        """Commit at every node and wait for all receipts.

        Raises:
            NotEnoughNodes: no node is left for some index.
        """
        if self.contract:
            self.contract += stripes_hash(stripe_runs(record.stripes)) + room_terms(self.room)
        inline_from = min(self._held_back, default=len(record.stripes))
        self._closing = _Closing(record, encoding, record.root(), manifest, inline_from)
        self._start_ticker()
        self._send_batch()
        while self._turns and not self._outcome.done():  # a lane must know all its stripes before it commits
            ends: list[asyncio.Future[Any]] = [*self._turns, self._outcome]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        self._perform(self._machine.all_ready(self._now()))
        holders = await shielded(self._outcome)  # a cancelled caller must leave the future for `cancel` to settle
        keepers = tuple(node for node in holders if node not in self._without_manifest)
        return SegmentOutcome(holders, self.receipts, self._sent_bytes, self._machine.replaced, keepers)

    @property
    def receipts(self) -> list[bytes]:
        """The signed receipts so far, in index order."""
        return [self._receipts[index][1] for index in sorted(self._receipts)]

    @property
    def segment_id(self) -> SegmentID:
        assert self._closing is not None, "known once it finishes"
        return self._closing.record.segment_id

    @property
    def holders(self) -> tuple[NodeID, ...]:
        """The current or most recently chosen holder of each fragment index."""
        return self._machine.holders

    @property
    def receipted(self) -> tuple[NodeID, ...]:
        """The nodes that have sent receipts, in index order."""
        return tuple(self._receipts[index][0] for index in sorted(self._receipts))

    @property
    def there_bytes(self) -> int:
        """The fragment bytes on the nodes, from this run or an interrupted one."""
        return self._sent_bytes + self._found_bytes

    def read(self, ranges: Sequence[SlotRange]) -> bytes:
        """Read ranges of the data from the spool, or from stripes held back for the commit. Does blocking I/O.

        Raises:
            StorageError: the spool is closed or has lost them.
        """
        return b"".join([self._read_range(at) for at in ranges])

    def _read_range(self, at: SlotRange) -> bytes:
        held = self._held_back.get(at.stripe)
        if held is not None:
            return held.fragments[at.slot][at.lo : at.hi]
        return self._spool.read_slot(at.stripe, at.slot, at.lo, at.hi)

    def close_spool(self) -> None:
        """Free the spool that `cancel` kept for readers. Safe to repeat."""
        self._spool.close()

    async def cancel(self, *, keep_spool: bool = False) -> None:
        """Cancel all requests and delete the spool. Staged fragments stay on the nodes for a resumed put."""
        tasks = [task for group in self._tasks.values() for task in group] + [*self._already.values(), *self._turns]
        self.forwarding_ticket = None  # no further turn begins
        if self._ticker is not None:
            tasks.append(self._ticker)
            self._ticker = None  # once cancelled, its traceback refers to this object: a reference cycle
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if not self._outcome.done():
            self._outcome.set_exception(UnavailableError("the put was stopped"))
        self._outcome.exception()  # mark it retrieved; waiters in `add` and `finish` still get it
        self._changed.set()
        self._stripes.clear()
        if not keep_spool:
            self._spool.close()
        if (forwarding := self._forwarding) is not None:
            self._forwarding = None  # it refers to this object: a reference cycle
            await forwarding.cancel()

    # -- forwarding -------------------------------------------------------------------------------------------------------

    async def _next_turn(self, stripe: EncodedStripe, last: bool) -> Turn | None:
        is_alone = last and not stripe.number  # two hops take longer than one, and no other stripe would use the time
        if self.forwarding_ticket is None or is_alone or not may_forward(self.network, stripe, self.holders):
            return None
        gauge = self.network.client.link.up.bottleneck
        # The first stripe measures the link. This wait delays nothing: no lane sends a second before some lane has an answer.
        while gauge.is_narrow is None and self._stripes and not (last or self._filling or self._sent_bytes):
            await self._raise_if_ended()
            self._changed.clear()
            await wait_for_event(self._changed, TICK_S)
        if not (gauge.is_narrow and self._forwarders()):
            return None
        self._forwarding = self._forwarding or Forwarding(
            self.network,
            self.contract[:ID_BYTES],
            self.upload_id,
            self.operation,
            self.forwarding_ticket,
            self._has_already,
            self._count,
        )
        turn = await self._forwarding.next_turn(stripe, self._forwarders)
        return turn if self._forwarders() else None

    def _forwarders(self) -> tuple[NodeID, ...]:
        """The holders, until the upload fails or is cancelled."""
        return () if self._outcome.done() or self.forwarding_ticket is None else self.holders

    def _begin_turn(self, turn: Turn, stripe: EncodedStripe) -> None:
        self._send_batch()
        self.network.turns.begin(turn, self._now())
        task = asyncio.create_task(self._forward(turn, stripe))
        self._turns.add(task)
        task.add_done_callback(lambda _: self.network.turns.end(turn))
        task.add_done_callback(self._fail_on_fault)
        task.add_done_callback(self._turns.discard)

    async def _forward(self, turn: Turn, stripe: EncodedStripe) -> None:
        assert self._forwarding is not None
        delivered = await self._forwarding.perform(turn, stripe)
        for index, node in delivered.items():
            if node == self.holders[index]:  # if its commit finds the fragment gone, it is sent directly
                self._left_out.setdefault(node, set()).add(stripe.number)
        saved_bytes = max(0, len(delivered) - stripe.shape.k) * stripe.shape.slot_bytes
        self._found_bytes += saved_bytes
        self.operation.moved(saved_bytes)
        self._stripes[stripe.number] = stripe
        self._batches[stripe.number] = [stripe.number]
        self._perform(self._machine.stripe_ready(stripe.number, len(stripe.fragments), self._now(), delivered))

    # -- effects ----------------------------------------------------------------------------------------------------------

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    def _perform(self, effects: list[Effect]) -> None:
        for effect in effects if not self._outcome.done() else ():
            match effect:
                case Send(index, node, stripe):
                    self._spawn(index, node, self._send(index, node, stripe))
                case Commit(index, node):
                    self._spawn(index, node, self._commit(index, node))
                case Abandon(index, node, why):
                    self._abandon(index, node, why)
                case Settled(first):
                    for stripe in self._batches[first]:
                        self._stripes.pop(stripe, None)
                    self._changed.set()
                case Enough():
                    self.enough.set()
                case Finished(holders):
                    self._outcome.set_result(holders)
                    self._changed.set()
                case Failed():
                    self._outcome.set_exception(self._failure(effect))
                    self._changed.set()

    def _spawn(self, index: int, node: NodeID, work: Coroutine[None, None, None]) -> None:
        group = self._tasks.setdefault((index, node), set())
        task = asyncio.create_task(work)
        group.add(task)
        task.add_done_callback(group.discard)
        task.add_done_callback(self._fail_on_fault)

    def _start_ticker(self) -> None:
        if self._ticker is None and not self._outcome.done():
            self._ticker = asyncio.create_task(self._tick())
            self._ticker.add_done_callback(self._fail_on_fault)

    def _fail_on_fault(self, task: asyncio.Task[None]) -> None:
        """Fail the segment on an unexpected error. Otherwise its lane would wait forever for a report."""
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self._fail_locally(error)

    def _abandon(self, index: int, node: NodeID, why: Failure) -> None:
        log.info("segment upload: gave up on node %s for index %d: %s", id_text(node), index, why.value)
        self.network.ranking.struck(node, self._now())
        if why is Failure.SLOW:
            self.network.connections.silence.suspect([node], STRAGGLER_S_MIN)
        if (beginning := self._already.pop(node, None)) is not None:
            beginning.cancel()
        self._left_out.pop(node, None)
        for task in self._tasks.pop((index, node), set()):
            if task is not asyncio.current_task():
                task.cancel()

    async def _tick(self) -> None:
        while not self._machine.over:
            await asyncio.sleep(TICK_S)
            if self._now() - self._filling_since_s >= BATCH_S_MAX:  # the source is slow
                self._send_batch()
            on_time = {index for index, node in enumerate(self.holders) if not self._share(node).is_lagging}
            self._perform(self._machine.tick(self._now(), on_time))

    # -- requests ---------------------------------------------------------------------------------------------------------

    def _share(self, node: NodeID) -> ShareUpload:
        if node not in self._shares:
            self._shares[node] = ShareUpload(self.network, node, self.upload_id, self.operation)
        return self._shares[node]

    async def _send(self, index: int, node: NodeID, first: int) -> None:
        lacking = []
        try:
            for stripe in self._batches[first]:
                if await self._has_already(node, self._roots[stripe][index]):
                    self._left_out.setdefault(node, set()).add(stripe)
                    self._found_bytes += self._shapes[stripe].slot_bytes
                    self.operation.moved(self._shapes[stripe].slot_bytes)
                else:
                    lacking.append(stripe)
            if lacking:
                await self._stage(index, node, lacking)
        except DDSError as error:
            self._fail(index, node, error)
        else:
            self._perform(self._machine.staged(index, node, first, self._now()))

    async def _stage(self, index: int, node: NodeID, stripes: Sequence[int]) -> None:
        async def fragments() -> list[bytes]:
            return [await self._fragment(stripe, index) for stripe in stripes]

        source = Source(fragments, lambda position: self._note_sent(stripes[position], index))
        await self._share(node).stage_many([self._roots[stripe][index] for stripe in stripes], await fragments(), source)
        self._count(sum(self._shapes[stripe].slot_bytes for stripe in stripes))

    def _note_sent(self, stripe: int, index: int) -> None:
        self._unsent[stripe].discard(index)
        if not self._unsent[stripe]:
            self._stripes.pop(stripe, None)
            self._changed.set()

    async def _has_already(self, node: NodeID, root: FragmentRoot) -> bool:
        if root in self.there.get(node, ()):
            return True
        if node not in self._already:
            self._already[node] = asyncio.create_task(self._begin(node))
        staged = await shielded(self._already[node])  # shared by the lane's requests
        return root in staged or (self.resume and not staged and await self._share(node).holds(root))

    async def _begin(self, node: NodeID) -> set[bytes]:
        """Prepare a node for its first fragment. Returns the roots that an earlier attempt staged there."""
        share = self._share(node)
        if self.ticket:
            await share.show_ticket(self.contract[:ID_BYTES], self.ticket)
        if self.resume or any(node == earlier for _, earlier, _ in self._machine.replaced):
            with contextlib.suppress(PeerRefused):
                return await share.staged()
        return set()

    async def _fragment(self, number: int, index: int) -> bytes:
        stripe = self._stripes.get(number)
        if stripe is not None:
            return stripe.fragments[index]
        async with self._regenerating:
            return await asyncio.to_thread(self._regenerate, number, index)

    def _regenerate(self, number: int, index: int) -> bytes:
        """Regenerate one fragment of a stripe that has left memory, from the spool or by encoding."""
        shape = self._shapes[number]
        if index < shape.k or shape.k == 1:
            return self._spool.read_slot(number, min(index, shape.k - 1), 0, shape.slot_bytes)
        _, data = self._spool.read(number)
        slots = [memoryview(data)[at : at + shape.slot_bytes] for at in range(0, len(data), shape.slot_bytes)]
        return decode(shape.k, shape.m, dict(enumerate(slots)), [index])[index]

    async def _commit(self, index: int, node: NodeID, *, is_repeated: bool = False) -> None:
        began_ms = self.network.now_ms()  # a sleep during the renewal ages the new ticket too
        if self.renew_ticket is not None:  # outside the try: a ledger failure is not the node's fault
            self.ticket = await self.renew_ticket()
        try:
            try:
                reply = await self._commit_once(index, node)
            except PeerRefused as error:
                if error.status != LACKS_STATUS or not (self.there.pop(node, None) or node in self._left_out):
                    raise
                for stripe in sorted(self._left_out.pop(node, ())):  # since deleted, or from a different segment
                    await self._stage(index, node, [stripe])
                reply = await self._commit_once(index, node)
        except DDSError as error:
            if self.network.now_ms() - began_ms > SUSPENDED_MS_MIN and not (is_repeated or isinstance(error, LinkDown)):
                await self._commit(index, node, is_repeated=True)
            else:
                self._fail(index, node, error)
            return
        self._receipts[index] = node, reply.receipt
        if reply.kept is False:
            self._without_manifest.add(node)
        self._perform(self._machine.committed_by(index, node, self._now()))

    async def _commit_once(self, index: int, node: NodeID) -> CommitAnswer:
        closing, there = self._closing, self.there.get(node, frozenset())
        assert closing is not None
        held_back = [stripe for stripe in self._held_back.values() if index < len(stripe.fragments)]
        inline = [bytes(each.fragments[index]) for each in held_back if each.records[index].root not in there]
        request = CommitRequest(self.upload_id, index, closing.encoding, inline, closing.manifest, self.contract)
        answer = await self._share(node).commit(request, self.ticket, closing.record, closing.root)
        self._count(sum(map(len, inline)))
        return answer

    def _fail_locally(self, error: BaseException) -> None:
        if not self._outcome.done():
            self._outcome.set_exception(error)
        self._changed.set()

    def _fail(self, index: int, node: NodeID, error: DDSError) -> None:
        if isinstance(error, LocalError | LinkDown):  # our disk or our link, not the node
            self._fail_locally(error)
            return
        log.info("segment upload: %s failed for index %d: %s: %s", id_text(node), index, error.code, error.message)
        self._was_out_of_files |= OUT_OF_FILES in error.fields
        failure = failure_of(error)
        if failure is Failure.REFUSED:
            self._refusals[node] = error.message[:REFUSAL_CHARS_MAX]
        self._perform(self._machine.failed(index, node, failure, self._now()))

    def _count(self, sent: int) -> None:
        if not self._sent_bytes:
            self._changed.set()  # see `_next_turn`
        self._sent_bytes += sent
        self.on_sent(sent)

    def _failure(self, failed: Failed) -> NotEnoughNodes:
        said = {node: why.value for node, why in failed.reasons.items()}
        said |= {node: f"{said[node]}: {why}" for node, why in self._refusals.items() if node in said}
        reasons = ", ".join(f"{self.network.label(node)} {why}" for node, why in sorted(said.items()))
        need, tried = len(self.draw.chosen), len(self.draw.chosen) + len(self.draw.spares)
        return NotEnoughNodes(
            f"{need} nodes are needed, but {len(failed.reasons)} of the {tried} selected did not accept their fragments "
            f"({reasons})",
            hint=OPEN_FILES_HINT if self._was_out_of_files else NODES_HINT,
            needed=need,
            missing=list(failed.missing),
        )


def failure_of(error: DDSError) -> Failure:
    """Classify a failed request for the upload's state machine."""
    match error:
        case PeerRefused() if error.status != BUSY_STATUS:
            return Failure.REFUSED
        case PeerTimeout() | PeerRefused():
            return Failure.SLOW
        case PeerUnreachable():
            return Failure.UNREACHABLE
        case _:
            return Failure.BROKEN
