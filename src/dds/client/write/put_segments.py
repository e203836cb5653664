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
from dds.client.payment.offers import Reserved
from dds.client.payment.put_payment import PutPayment
from dds.client.results import PutOptions
from dds.client.transfer.restripe import StoredSegment
from dds.client.write.claims import claim_if_borrowed
from dds.client.write.ended_segments import EndedSegment
from dds.client.write.packer import Twin
from dds.client.write.placing import Placing, Wanted
from dds.client.write.put_origin import PutOrigin
from dds.client.write.segment_sender import SegmentSender
from dds.client.write.stored_segments import StoredSegments
from dds.client.write.widening import allow_widening
from dds.erasure.geometry import SIZED_CLASSES, Geometry, class_geometry
from dds.erasure.layout import SlotRange
from dds.erasure.segment_builder import ClosedSegment
from dds.erasure.stripes import EncodedStripe
from dds.primitives.errors import DDSError, LinkDown, NotEnoughNodes, RemoteError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import MIB
from dds.protocol.hooks import hooks_of
from dds.protocol.quote import fragment_bytes_max, sizes_by_index, taken_bytes
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog
from dds.transport.link import Operation
from dds.wire.manifest import SegmentRow
from dds.wire.rooms import Room
from dds.wire.segment import EncodingRecord

SEGMENTS_IN_FLIGHT_MAX: Final = 2
KEPT_BYTES_MIN: Final = 16 * MIB  # sent for a segment: less is sent again sooner than money is missed
KEPT_S_MIN: Final = 3.0  # the same in time on the link, where that is less
SEGMENTS_UNFINISHED_MAX: Final = 4  # with --ack fast, those that lack only their last receipts are counted too


@dataclass(slots=True)
class SentSegment:
    """A new segment on the network."""

    segment_id: SegmentID
    holders: tuple[NodeID, ...]
    keepers: tuple[NodeID, ...] = ()  # of them, who keep the manifest that went along
    is_twin: bool = False  # somebody else's, registered at the same moment: its holders have got nothing of this put


@dataclass(slots=True)
class NewSegments:
    """Use: `add` stripes in order, `finish_soon` each segment but the last, `finish` that one; `cancel` at any end.

    `start_of` names a segment for the catalog by the position of its first block: its number changes when others are reused.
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
    block_bytes: int | None = None  # that all blocks take in segments at most (protocol/quote.py); None: not known
    origin: PutOrigin | None = None
    ended: list[EndedSegment] = field(default_factory=list)  # that some of the new ones may be again
    senders: dict[int, SegmentSender] = field(default_factory=dict)
    finishing: dict[int, asyncio.Task[SentSegment]] = field(default_factory=dict)
    hooks: list[NewHook] = field(default_factory=list)
    short: NotEnoughNodes | None = None  # of a segment with enough receipts, but not all
    operation: Operation = field(default_factory=Operation)
    queued_bytes: int = 0  # of all fragments so far
    sent_bytes: int = 0
    encoded_bytes: int = 0
    _journal: dict[int, tuple[bytes, int]] = field(default_factory=dict)  # segment -> what names its upload in the catalog
    _reserved: dict[int, Reserved] = field(default_factory=dict)
    _interrupted: dict[int, int] = field(default_factory=dict)  # segment -> bytes at its nodes, where `finish` broke off
    _twins: dict[SegmentID, tuple[NodeID, ...]] = field(default_factory=dict)  # who holds them, by index
    _taken_bytes: int = 0  # of `block_bytes`, by segments that are closed

    async def add(self, segment: int, stripe: EncodedStripe, last: bool) -> None:
        if segment not in self.senders:
            self.senders[segment] = await self._open(segment, stripe, last)
        self.queued_bytes += sum(map(len, stripe.fragments))
        await self.senders[segment].add(stripe, last=last)

    async def _open(self, segment: int, stripe: EncodedStripe, last: bool) -> SegmentSender:
        width, m = len(stripe.fragments), stripe.shape.m
        wanted = Wanted(self.options.class_name, width, m, self._fragment_bytes_max(stripe, last))
        ended = next((each for each in self.ended if each.begins_with(stripe)), None)
        return await self._place(segment, wanted, ended)

    async def add_room(self, segment: int, record: EncodingRecord, room: Room) -> None:
        """In place of the segment's stripes."""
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
        return sender

    @property
    def _placing(self) -> Placing:
        is_fast = self.options.ack == "fast"
        return Placing(self.network, self.catalog, self.spool_dir, self.desk, self.notes, self._count, is_fast)

    @property
    def _geometry(self) -> Geometry:
        return class_geometry(self.options.class_name, self.options.k, self.options.m)

    def _fragment_bytes_max(self, stripe: EncodedStripe, last: bool) -> int:
        """What one node keeps of the segment that begins with this stripe, at most."""
        if last:
            return stripe.shape.slot_bytes
        left = None if self.block_bytes is None else max(0, self.block_bytes - self._taken_bytes)
        return fragment_bytes_max(self._geometry, left)

    def _count(self, sent: int) -> None:
        self.sent_bytes += sent

    async def finish_soon(self, segment: int, closed: ClosedSegment) -> None:
        """Commit in the background while the next segment is packed."""
        self._taken_bytes += taken_bytes(closed.entries)
        self.finishing[segment] = asyncio.create_task(self.finish(segment, closed, None))
        while (under_way := self._under_way()) is not None:
            waits = [asyncio.create_task(self.held(number)) for number in under_way]
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            await cancel_all(waits)
        for task in self.finishing.values():
            if task.done():
                task.result()

    def _under_way(self) -> list[int] | None:
        """The segments to wait for before another is opened; None when there is room for one more."""
        unfinished = [number for number, task in self.finishing.items() if not task.done()]
        senders = {number: self.senders.get(number) for number in unfinished}  # none: all receipts are there, it is being noted
        open_ones = [number for number, sender in senders.items() if sender is not None and not sender.enough.is_set()]
        if len(unfinished) < SEGMENTS_UNFINISHED_MAX and len(open_ones) < SEGMENTS_IN_FLIGHT_MAX:
            return None
        return open_ones if len(open_ones) >= SEGMENTS_IN_FLIGHT_MAX else unfinished

    async def held(self, number: int) -> None:
        """Wait until a segment is finished, well or not, or has the receipts that a fast acknowledgement needs."""
        task, sender = self.finishing[number], self.senders.get(number)
        waits: list[asyncio.Task[Any]] = [task]
        if sender is not None and not sender.enough.is_set():
            waits.append(asyncio.create_task(sender.enough.wait()))
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all(waits[1:])

    async def twin(self, record: EncodingRecord) -> Twin:
        """What the network has under this id already. Without a ledger nodes are drawn anew, and hold it all the same."""
        found, holders = await self.stored.twin(record)
        if found is Twin.WHOLE and not await claim_if_borrowed(self.stored, self.catalog, record.segment_id, holders):
            return Twin.UNFIT
        if found is Twin.WHOLE:
            self._twins[record.segment_id] = holders
        return found

    async def use_twin(self, segment: int, closed: ClosedSegment) -> SegmentRow:
        """Store nothing of a segment that is there: what was sent of it is let go, and this home remembers the twin."""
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
            if not await self._register(segment, closed.record, payload, outcome.receipts):
                return await self._joined(segment, closed)
            await self._allow_widening(closed.record, sender)
        except NotEnoughNodes as error:
            if not sender.enough.is_set():
                raise
            self.short = error
            await self._register(segment, closed.record, payload, sender.receipts)
            await asyncio.to_thread(self._note_short, segment, sender)
            return SentSegment(closed.record.segment_id, sender.holders, sender.receipted)
        except (asyncio.CancelledError, LinkDown, RemoteError):
            self._interrupted[segment] = sender.there_bytes
            raise
        finally:
            await self._end_sender(segment, sender)
        for index, node, why in outcome.replaced:
            self.notes.append(f"node {self.network.describe(node)} was replaced for fragment {index}: {why.value}")
        await self._placing.remember(closed, outcome.holders, encoding, sender.upload_id)
        hooks = hooks_of([(entry.cid, entry.raw_bytes) for entry in closed.entries])
        self.hooks += [NewHook(block, closed.record.segment_id, outcome.holders) for block in hooks]
        return SentSegment(closed.record.segment_id, outcome.holders, outcome.keepers)

    async def _register(self, segment: int, record: EncodingRecord, payload: bytes, receipts: list[bytes]) -> bool:
        """Whether it is this put's; else another's of the same blocks was quicker."""
        return self.desk is None or await self.desk.register(self._reserved[segment], record, payload, receipts)

    async def _allow_widening(self, record: EncodingRecord, sender: SegmentSender) -> None:
        """Now, while the data is in the spool. Without a renewal budget nothing could pay for widening."""
        desk, is_default = self.desk, self.options.by_default or self.options.class_name in SIZED_CLASSES
        if desk is None or not desk.has_budget or not is_default or desk.sealed or sender.room is not None:
            return

        async def stripe_data(number: int) -> bytes:
            shape = record.stripes[number]
            starts = enumerate(range(0, shape.data_bytes, shape.slot_bytes))
            ranges = [SlotRange(number, slot, 0, min(shape.slot_bytes, shape.data_bytes - start)) for slot, start in starts]
            return await asyncio.to_thread(sender.read, ranges)

        try:
            await allow_widening(self.network, desk.ledger, desk.terms.contract, StoredSegment(record, stripe_data))
        except DDSError as error:
            self.notes.append(f"nodes cannot widen a segment until you run 'dds tier upgrade': {error.message}")

    async def _joined(self, segment: int, closed: ClosedSegment) -> SentSegment:
        """Rely on the segment that was registered meanwhile, which this put pays for now.

        Raises:
            UnavailableError: it is not as good as this one.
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
        """The next try begins with the nodes that have it."""
        self.catalog.note_upload(*self._journal[segment], sender.upload_id, sender.holders)

    async def earlier(self) -> dict[int, SentSegment]:
        """All segments but the last: finished or, with ack fast, held well enough to be named in the manifest."""
        sent: dict[int, SentSegment] = {}
        for number, task in self.finishing.items():
            sender = self.senders.get(number)
            if sender is None or not sender.enough.is_set():
                await self.held(number)
            sent[number] = task.result() if sender is None or task.done() else SentSegment(sender.segment_id, sender.holders)
        return sent

    async def finish_last(self, segment: int, closed: ClosedSegment, manifest: bytes) -> SegmentSender:
        """Begin to commit the last segment, with the manifest; returns when it has enough receipts, or has ended."""
        sender = self.senders[segment]
        self.finishing[segment] = asyncio.create_task(self.finish(segment, closed, manifest))
        await self.held(segment)
        return sender

    def worth_keeping(self, error: BaseException) -> set[bytes]:
        """Reservations of what nodes have got much of: the same put goes on there, unless it failed for want of nodes."""
        if isinstance(error, NotEnoughNodes):
            return set()
        there = self._interrupted | {number: sender.there_bytes for number, sender in self.senders.items()}
        least = min(KEPT_BYTES_MIN, max(MIB, KEPT_S_MIN * self.network.client.link.up.bytes_per_s))
        return {paid.id for number, paid in self._reserved.items() if there.get(number, 0) >= least}

    async def cancel(self) -> None:
        """End whatever is under way; what nodes have staged is left for a resumed put."""
        await cancel_all(self.finishing.values())
        for sender in list(self.senders.values()):
            await sender.cancel()
