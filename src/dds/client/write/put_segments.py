"""Takes a put's new segments through node selection, upload, commit and registration.

Decides how many are in flight and when one counts as stored. client/write/placing.py selects the nodes, client/write/packer.py
fills the segments, and client/write/put.py lists them in the manifest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from dds.client.discovery.fingerprints import NewHook
from dds.client.discovery.network import Network
from dds.client.payment.late_consents import forget_consent, save_consent
from dds.client.payment.offers import Reserved
from dds.client.payment.put_payment import PutPayment
from dds.client.results import PutOptions
from dds.client.transfer.restripe import StoredSegment
from dds.client.write.borrowed import note_if_borrowed
from dds.client.write.ended_segments import EndedSegment
from dds.client.write.job import Job
from dds.client.write.packer import Twin
from dds.client.write.placing import Placing, Wanted
from dds.client.write.put_origin import PutOrigin
from dds.client.write.segment_sender import SegmentSender
from dds.client.write.stored_segments import StoredSegments
from dds.client.write.widening import widening_consent
from dds.erasure.geometry import SIZED_CLASSES, Geometry, class_geometry
from dds.erasure.layout import SlotRange
from dds.erasure.segment_builder import ClosedSegment
from dds.erasure.stripes import EncodedStripe
from dds.placement.selection import Bend
from dds.primitives.errors import DDSError, LinkDown, NotEnoughNodes, RemoteError, SourceChangedError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import MIB
from dds.protocol.fingerprints import hooks_of
from dds.protocol.quote import fragment_bytes_max, sizes_by_index, taken_bytes
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog
from dds.transport.link import Operation
from dds.wire.manifest import SegmentRow
from dds.wire.rooms import Room
from dds.wire.segment import EncodingRecord

REPLACED: Final = "was replaced for fragment"
SEGMENTS_IN_FLIGHT_MAX: Final = 2
USED_RESERVATION: Final = "the reservation was already used"  # how nodes of every release refuse a second share
KEPT_BYTES_MIN: Final = 16 * MIB  # a failed upload with less than this is cheaper to repeat than to keep reserved
KEPT_S_MIN: Final = 3.0  # the same limit as upload time, if that is lower
SEGMENTS_UNFINISHED_MAX: Final = 4  # with --ack fast, including those that lack only their last receipts


@dataclass(slots=True)
class SentSegment:
    """A new segment on the network."""

    segment_id: SegmentID
    holders: tuple[NodeID, ...]
    keepers: tuple[NodeID, ...] = ()  # the holders that kept the manifest
    is_twin: bool = False  # another put registered it concurrently; its holders received nothing from this one


@dataclass(slots=True)
class NewSegments:
    """A put's new segments. `add` stripes in order, `finish_soon` each segment but the last, `finish` that one, and always call
    `cancel`.

    `start_of` identifies a segment in the catalog by the position of its first block, because its number changes with reuse.
    """

    network: Network
    catalog: Catalog
    spool_dir: Path
    options: PutOptions
    source_key: bytes
    start_of: Callable[[int], int]
    desk: PutPayment | None
    notes: list[str]
    stored: StoredSegments
    block_bytes: int | None = None  # the maximum size of all blocks in segments (protocol/quote.py), if known
    origin: PutOrigin | None = None
    ended: list[EndedSegment] = field(default_factory=list)  # expired segments that new ones may duplicate
    senders: dict[int, SegmentSender] = field(default_factory=dict)
    finishing: dict[int, asyncio.Task[SentSegment]] = field(default_factory=dict)
    hooks: list[NewHook] = field(default_factory=list)
    short: NotEnoughNodes | None = None  # the error of a segment with enough receipts, but not all
    operation: Operation = field(default_factory=Operation)
    bends: set[Bend] = field(default_factory=set, kw_only=True)  # the spread rules that were relaxed
    job: Job | None = field(default=None, kw_only=True)
    queued_bytes: int = 0  # fragment bytes so far
    sent_bytes: int = 0
    encoded_bytes: int = 0
    _journal: dict[int, tuple[bytes, int]] = field(default_factory=dict)  # segment -> its upload's key in the catalog
    _reserved: dict[int, Reserved] = field(default_factory=dict)
    _interrupted: dict[int, int] = field(default_factory=dict)  # segment -> bytes uploaded, if `finish` was interrupted
    _twins: dict[SegmentID, tuple[NodeID, ...]] = field(default_factory=dict)  # their holders, by index
    _unfinished: list[int] = field(default_factory=list)  # of `finishing`: those that are not known to have succeeded
    _share_bytes_left: int = 0  # of the open segment's reservation
    _taken_bytes: int = 0  # the part of `block_bytes` in closed segments

    async def add(self, segment: int, stripe: EncodedStripe, last: bool) -> None:
        if segment not in self.senders:
            self.senders[segment] = await self._open(segment, stripe, last)
        self._share_bytes_left -= stripe.shape.slot_bytes
        if self._share_bytes_left < 0 and self.job is not None:  # the nodes would refuse it, and be blamed
            raise SourceChangedError("the source has grown since the quote", hint="run the same put again")
        self.queued_bytes += sum(map(len, stripe.fragments))
        await self.senders[segment].add(stripe, last=last)

    async def _open(self, segment: int, stripe: EncodedStripe, last: bool) -> SegmentSender:
        width, m = len(stripe.fragments), stripe.shape.m
        wanted = Wanted(self.options.class_name, width, m, self._fragment_bytes_max(stripe, last))
        self._share_bytes_left = wanted.fragment_bytes_max
        ended = next((each for each in self.ended if each.begins_with(stripe)), None)
        return await self._place(segment, wanted, ended)

    async def add_room(self, segment: int, record: EncodingRecord, room: Room) -> None:
        """Add a room instead of the segment's stripes."""
        wanted = Wanted(self.options.class_name, record.width, record.loss_tolerance, max(sizes_by_index([*record.stripes])))
        self.senders[segment] = await self._place(segment, wanted, None)
        self.senders[segment].room = room

    async def _place(self, segment: int, wanted: Wanted, ended: EndedSegment | None) -> SegmentSender:
        start = self.start_of(segment)
        self._journal[segment] = self.source_key, start
        sender, reserved = await self._placing.open(self.source_key, start, wanted, self.options.avoid, ended)
        sender.operation = self.operation
        if reserved is not None:
            self._reserved[segment] = reserved
            if self.job is not None:
                await self.job.reserved(reserved.id)
        return sender

    @property
    def _placing(self) -> Placing:
        is_fast = self.options.ack == "fast"
        return Placing(self.network, self.catalog, self.spool_dir, self.desk, self.notes, self._count, is_fast, self.bends)

    @property
    def _geometry(self) -> Geometry:
        return class_geometry(self.options.class_name, self.options.k, self.options.m)

    def _fragment_bytes_max(self, stripe: EncodedStripe, last: bool) -> int:
        """Return the maximum share size of the segment that begins with this stripe."""
        if last:
            return stripe.shape.slot_bytes
        left = None if self.block_bytes is None else max(0, self.block_bytes - self._taken_bytes)
        return fragment_bytes_max(self._geometry, left)

    def expect(self, more_bytes: int) -> None:
        """Size the next reservations for so much beyond the closed segments."""
        self.block_bytes = self._taken_bytes + more_bytes

    def _count(self, sent: int) -> None:
        self.sent_bytes += sent
        if self.job is not None:
            self.job.sent(sent)

    async def finish_soon(self, segment: int, closed: ClosedSegment) -> None:
        """Commit in the background while the next segment is packed."""
        self._taken_bytes += taken_bytes(closed.entries)
        self.finishing[segment] = asyncio.create_task(self.finish(segment, closed, None))
        self._unfinished.append(segment)
        while (under_way := self._under_way()) is not None:
            waits = [asyncio.create_task(self.held(number)) for number in under_way]
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            await cancel_all(waits)
        for number in [each for each in self._unfinished if self.finishing[each].done()]:
            self.finishing[number].result()
            self._unfinished.remove(number)

    def _under_way(self) -> list[int] | None:
        """Return the segments to wait for before opening another, or None if there is room for one."""
        unfinished = [number for number in self._unfinished if not self.finishing[number].done()]
        senders = {number: self.senders.get(number) for number in unfinished}  # None: only bookkeeping is left
        open_ones = [number for number, sender in senders.items() if sender is not None and not sender.enough.is_set()]
        if len(unfinished) < SEGMENTS_UNFINISHED_MAX and len(open_ones) < SEGMENTS_IN_FLIGHT_MAX:
            return None
        return open_ones if len(open_ones) >= SEGMENTS_IN_FLIGHT_MAX else unfinished

    async def held(self, number: int) -> None:
        """Wait until a segment has succeeded or failed, or has the receipts that a fast acknowledgement needs."""
        task, sender = self.finishing[number], self.senders.get(number)
        waits: list[asyncio.Task[Any]] = [task]
        if sender is not None and not sender.enough.is_set():
            waits.append(asyncio.create_task(sender.enough.wait()))
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all(waits[1:])

    async def twin(self, record: EncodingRecord) -> Twin:
        """Check whether the network already has this segment ID. Without a ledger, the segment is simply stored again."""
        found, holders = await self.stored.twin(record)
        if found is Twin.WHOLE:
            await note_if_borrowed(self.stored, self.catalog, record.segment_id)
            self._twins[record.segment_id] = holders
        return found

    @property
    def twins(self) -> frozenset[SegmentID]:
        return frozenset(self._twins)

    async def use_twin(self, segment: int, closed: ClosedSegment) -> SegmentRow:
        """Use an existing segment instead: abandon the upload, and record the twin in the catalog."""
        sender = self.senders.pop(segment, None)
        if sender is not None:
            await sender.cancel()
            await asyncio.to_thread(self.catalog.close_upload, sender.upload_id)
        if self.desk is not None and segment in self._reserved:
            await self.desk.release(self._reserved.pop(segment))
        segment_id = closed.record.segment_id
        holders = self._twins[segment_id]
        await self._placing.remember(closed, holders, self._placing.encoding_of(closed.record))
        return SegmentRow(segment_id, holders)

    async def finish(self, segment: int, closed: ClosedSegment, manifest: bytes | None) -> SentSegment:
        sender = self.senders[segment]
        payload, encoding = closed.record.encode(), self._placing.encoding_of(closed.record)
        self.encoded_bytes += sum(fragment.size for row in closed.record.records for fragment in row)
        try:
            outcome = await self._placing.finish(sender, self._reserved.get(segment), closed, encoding, manifest)
            saved = await self._prepare_widening(closed.record, sender)
            if not await self._register(segment, closed.record, payload, outcome.receipts):
                return await self._joined(segment, closed)
            if saved is not None and self.desk is not None and not self.desk.refused_consent(closed.record.segment_id):
                await asyncio.to_thread(forget_consent, saved)
        except NotEnoughNodes as error:
            if not sender.enough.is_set():
                if USED_RESERVATION in error.message:  # failing cancels it, so the next attempt gets a new one
                    problem = "the source has changed since the interrupted put"
                    raise SourceChangedError(problem, hint="run the same put again") from None
                raise
            self.short = error
            await self._register(segment, closed.record, payload, sender.receipts)
            await asyncio.to_thread(self._note_short, segment, sender)
            return SentSegment(closed.record.segment_id, sender.holders, sender.receipted)
        except asyncio.CancelledError, LinkDown, RemoteError:
            self._interrupted[segment] = sender.there_bytes
            raise
        finally:
            await self._end_sender(segment, sender)
        for index, node, why in outcome.replaced:
            note = f"node {self.network.describe(node)} {REPLACED} {index}: {why.value}"
            if note not in self.notes:
                self.notes.append(note)
        await self._placing.remember(closed, outcome.holders, encoding, sender.upload_id)
        self._reserved.pop(segment, None)
        if self.job is not None:
            await self.job.stored(closed.record.segment_id, sum(entry.raw_bytes for entry in closed.entries))
        hooks = hooks_of([(entry.cid, entry.raw_bytes) for entry in closed.entries])
        self.hooks += [NewHook(block, closed.record.segment_id, outcome.holders) for block in hooks]
        return SentSegment(closed.record.segment_id, outcome.holders, outcome.keepers)

    async def _register(self, segment: int, record: EncodingRecord, payload: bytes, receipts: list[bytes]) -> bool:
        """Register the segment. Returns False if another put of the same blocks registered it first."""
        return self.desk is None or await self.desk.register(self._reserved[segment], record, payload, receipts)

    async def _prepare_widening(self, record: EncodingRecord, sender: SegmentSender) -> Path | None:
        """Make the consent now, while the data is spooled, and return its saved copy. Skipped without a renewal budget, which
        would pay for widening.
        """
        payment, is_default = self.desk, self.options.by_default or self.options.class_name in SIZED_CLASSES
        if payment is None or not payment.has_budget or not is_default or payment.sealed or sender.room is not None:
            return None

        async def stripe_data(number: int) -> bytes:
            shape = record.stripes[number]
            starts = enumerate(range(0, shape.data_bytes, shape.slot_bytes))
            ranges = [SlotRange(number, slot, 0, min(shape.slot_bytes, shape.data_bytes - start)) for slot, start in starts]
            return await asyncio.to_thread(sender.read, ranges)

        try:
            stored = StoredSegment(record, stripe_data)
            if consent := await widening_consent(self.network, payment.ledger, payment.terms.contract, stored):
                payment.add_consent(consent)
                return await asyncio.to_thread(save_consent, self.catalog, consent, self.network.now_ms())
        except DDSError as error:
            self.notes.append(f"nodes cannot widen a segment until you run 'dds tier upgrade': {error.message}")
        return None

    async def _joined(self, segment: int, closed: ClosedSegment) -> SentSegment:
        """Use the segment that another put registered meanwhile, and that this put now sponsors.

        Raises:
            UnavailableError: that segment cannot replace this one.
        """
        if await self.twin(closed.record) is not Twin.WHOLE:
            raise UnavailableError(
                "another client started storing the same data and has not finished", hint="run the same put again"
            )
        del self._reserved[segment]  # cancelled already
        row = await self.use_twin(segment, closed)
        return SentSegment(row.segment_id, row.holders, is_twin=True)

    async def _end_sender(self, segment: int, sender: SegmentSender) -> None:
        kept = self.origin is not None and self.origin.keeps_spools
        await sender.cancel(keep_spool=kept)
        self.senders.pop(segment, None)
        if self.origin is not None and not kept:
            self.origin.drop(segment)

    def _note_short(self, segment: int, sender: SegmentSender) -> None:
        """Record the holders, so that the next attempt starts with them."""
        self.catalog.note_upload(*self._journal[segment], sender.upload_id, sender.holders)

    async def earlier(self) -> dict[int, SentSegment]:
        """Wait for all segments but the last to finish or, with ack fast, to have enough receipts for the manifest."""
        sent: dict[int, SentSegment] = {}
        for number, task in self.finishing.items():
            sender = self.senders.get(number)
            if sender is None or not sender.enough.is_set():
                await self.held(number)
            sent[number] = task.result() if sender is None or task.done() else SentSegment(sender.segment_id, sender.holders)
        return sent

    async def finish_last(self, segment: int, closed: ClosedSegment, manifest: bytes) -> SegmentSender:
        """Start committing the last segment with the manifest. Returns when it has enough receipts or has ended."""
        sender = self.senders[segment]
        self.finishing[segment] = asyncio.create_task(self.finish(segment, closed, manifest))
        await self.held(segment)
        return sender

    def worth_keeping(self, error: BaseException) -> set[bytes]:
        """Return the reservations with enough uploaded data to be worth resuming. None are kept if there were too few nodes."""
        if isinstance(error, NotEnoughNodes):
            return set()
        there = self._interrupted | {number: sender.there_bytes for number, sender in self.senders.items()}
        least = min(KEPT_BYTES_MIN, max(MIB, KEPT_S_MIN * self.network.client.link.up.bytes_per_s))
        return {paid.id for number, paid in self._reserved.items() if there.get(number, 0) >= least}

    async def cancel(self) -> None:
        """Cancel all work in progress. Staged fragments stay on the nodes for a resumed put."""
        await cancel_all(self.finishing.values())
        for sender in list(self.senders.values()):
            await sender.cancel()
