"""Moves content to another class: the same blocks and segment IDs, in a different geometry.

Each segment moves separately, in two phases. First it is read in full, verified against its CIDs and stored again; the new
holders prove their shares, and a block is read back from them. Only then does one transaction change the ledger's entry. An
earlier failure leaves the old encoding intact and refunds the payment. The ContentID and manifests never change.

Decides the order of the steps and the checks. It does not decide whether a move is worthwhile (protocol/tiering.py), which
nodes store the segment (selected by the ledger, or by the client on an unpaid network), the cost, or when the old holders
delete their shares (node/keep/garbage_collector.py). Segments already in the target class are skipped and staged fragments are
reused, so an interrupted move can simply be run again. Source: docs/spec/tiering.md, "Moving".
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from dds.client.discovery.annotations import copy_annotations
from dds.client.discovery.holders import holders_among_known
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver, own_manifest
from dds.client.discovery.segments import Segment, open_segment
from dds.client.maintenance.tiering.holding_proof import check_new_segment
from dds.client.maintenance.tiering.manifests import copy_manifest, names_segment, note_reencoded
from dds.client.objects.expiry import UNLISTED_HINT
from dds.client.objects.home_terms import contents_near, needs_of_home
from dds.client.objects.planner import Planner
from dds.client.objects.removal import unused_rent
from dds.client.payment.books import read_books
from dds.client.payment.put_payment import PutPayment
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.client.results import Payment, Progress
from dds.client.write.placing import Placing, Wanted
from dds.client.write.segment_sender import SegmentOutcome, SegmentSender
from dds.content.anchors import find_anchor
from dds.erasure.compression import StoredBlock
from dds.erasure.geometry import (
    ARCHIVE_CLASS,
    CUSTOM_CLASS,
    SIZED_CLASSES,
    Geometry,
    contract_class,
    stored_bytes,
    stripe_shapes,
)
from dds.erasure.rooms import blank_segment
from dds.erasure.segment_builder import ClosedSegment, SegmentBuilder
from dds.ledger import rent
from dds.ledger.records import CHAIN, CONTRACTS, NODES, PARAMS, SEGMENTS, Holding, number_key, room_of
from dds.ledger.records import Segment as LedgerSegment
from dds.placement.roles import storage_role
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, IntegrityError, UnavailableError
from dds.primitives.hashing import sha256, tagged_hash
from dds.primitives.ids import NodeID, SegmentID, UploadID, id_text
from dds.primitives.text import counted
from dds.primitives.units import MIB
from dds.protocol.quote import MONTH_EPOCHS, parse_term, sizes_by_index
from dds.protocol.terms import paid_until_ms
from dds.protocol.tiering import Tier
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.ledger import stripe_runs
from dds.wire.manifest import SegmentRow
from dds.wire.rooms import Room
from dds.wire.segment import EncodingRecord, IndexEntry, StripeShape

READ_BYTES: Final = 8 * MIB  # stored bytes per read request
ENDOWED: Final = "an endowment pays for its present encoding, and the ledger cannot verify that another has the same content"

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Target:
    """The class that an object is moved to."""

    class_name: str  # of the encoding
    geometry: Geometry

    @property
    def is_named(self) -> bool:
        """Whether the class name determines the geometry."""
        return self.class_name not in (CUSTOM_CLASS, *SIZED_CLASSES, ARCHIVE_CLASS)

    @property
    def contract_name(self) -> str:
        """The name of the paying contract."""
        return contract_class(self.class_name, *self.geometry)


@dataclass(frozen=True, slots=True)
class SegmentStanding:
    """An object's total size on all nodes, and its rent in base units for 720 epochs (0 on an unpaid network)."""

    class_names: tuple[str, ...]
    stored_bytes: int
    rent_month: int


@dataclass(frozen=True, slots=True)
class MovePlan:
    """What a move will do, before anything is done."""

    content: CID
    target: Target
    segments: int
    to_move: int
    before: SegmentStanding
    after_bytes: int
    warnings: tuple[str, ...] = ()  # how it weakens what was promised
    refund: int = 0  # the old encoding's unused rent, estimated, in base units


@dataclass(frozen=True, slots=True)
class MoveResult:
    """The result of a move. `before` and `after` give the stored size and the rent."""

    content: CID
    class_name: str
    geometry: str
    segments: int
    moved: int  # the other segments were already in the target class
    sent_bytes: int
    before: SegmentStanding
    after: SegmentStanding
    payment: Payment | None
    notes: list[str] = field(default_factory=list)
    refund: int = 0  # as in the plan


@dataclass(slots=True)
class _Part:
    """One of the object's segments before the move."""

    row: SegmentRow
    data_bytes: int
    class_name: str  # the current class
    stored_bytes: int  # on all its holders
    shapes: list[StripeShape]  # the stripes after the move
    paid: LedgerSegment | None  # its entry on the ledger
    is_there: bool  # already in the target class


@dataclass(slots=True)
class Move:
    """One move. Call `run` once."""

    network: Network
    catalog: Catalog
    spool_dir: Path
    note: ContentNote
    target: Target
    desk: PutPayment | None  # None on an unpaid network
    on_plan: Callable[[MovePlan], None] = lambda plan: None
    progress: Callable[[Progress], None] = lambda progress: None
    only: SegmentID | None = None  # move just this segment; the content keeps its class
    _notes: list[str] = field(default_factory=list)
    _sent_bytes: int = 0
    _random: random.Random = field(default_factory=random.SystemRandom)

    async def run(self) -> MoveResult:
        """
        Raises:
            InputError: the content is not this home's, others also pay for a segment, or the quote was declined.
            UnavailableError: there are too few nodes, or one failed its proof. The old encoding is intact, and running the move
            again resumes it.
        """
        resolver, fetcher = Resolver(self.network), Fetcher(self.network)
        try:
            noted = await asyncio.to_thread(self.catalog.care.manifest, self.note.cid)
            found = await own_manifest(self.network, resolver, self.note, noted)
            blocks = ContentBlocks(found, resolver, fetcher)
            parts = [await self._part(blocks, row) for row in await blocks.rows() if self.only in (None, row.segment_id)]
            before = self._standing(parts)
            refund = await self._refund(parts)
            self.on_plan(replace(self._plan(parts, before), warnings=await self._weakening(parts), refund=refund))
            holders = await self._move_all(blocks, found, parts)
            await self._note_done(holders)
            return replace(await self._result(parts, before), refund=refund)
        finally:
            resolver.close()

    # -- planning ---------------------------------------------------------------------------------------------------------

    async def _part(self, blocks: ContentBlocks, row: SegmentRow) -> _Part:
        segment = await blocks.load_index(row)
        record = await self._known_record(segment)
        most = self.target.geometry.segment_bytes
        if record.data_bytes > most:
            raise InputError(
                f"segment {id_text(row.segment_id)[:16]} has {record.data_bytes} bytes, but a segment of "
                f"{self.target.geometry} holds at most {most}",
                hint="a move does not split segments: choose a class with larger stripes, or put the content again",
            )
        shapes = stripe_shapes(self.target.geometry, record.data_bytes)
        paid, is_there = None, (record.class_name, list(record.stripes)) == (self.target.class_name, shapes)
        if self.desk is not None:
            paid, is_there = await self._paid(self.desk, row.segment_id, shapes)
            if sha256(record.encode()) != paid.encoding_hash:  # a move reached the ledger but not this home's catalog
                await asyncio.to_thread(self.catalog.forget_segment, row.segment_id)
                record = segment.record
        return _Part(row, record.data_bytes, record.class_name, stored_bytes(record.stripes), shapes, paid, is_there)

    async def _known_record(self, segment: Segment) -> EncodingRecord:
        """Return the encoding recorded in the catalog, or else the one found on the network."""
        cached = await asyncio.to_thread(self.catalog.segment, segment.segment_id)
        opened = None if cached is None else open_segment(cached.encoding_raw, segment.segment_id, self.network.name)
        return segment.record if opened is None else opened.record

    async def _paid(
        self, payment: PutPayment, segment_id: SegmentID, shapes: Sequence[StripeShape]
    ) -> tuple[LedgerSegment, bool]:
        """Return the segment's entry, and whether it already has the target's lane and geometry.

        Raises:
            InputError, UnavailableError: this home cannot move it, or not now.
        """
        chain, entry = await payment.ledger.find_many([(CHAIN, b""), (SEGMENTS, segment_id)])
        name = f"segment {id_text(segment_id)[:16]}"
        if entry is None or not entry.sponsors:
            raise UnavailableError(f"{name} is not registered on the ledger, so its storage is unpaid", hint=UNLISTED_HINT)
        await self._check_sponsors(payment, entry, segment_id)
        payment.sealed |= any(sponsor.sealed for sponsor in entry.sponsors)
        if entry.role == storage_role(self.target.class_name) and list(entry.stripes) == stripe_runs(shapes):
            return entry, True
        if entry.released:
            raise UnavailableError(f"a part of {name} was deleted because it was unpaid", hint=UNLISTED_HINT)
        if entry.registered_epoch >= chain.epoch:
            raise UnavailableError(f"{name} was stored too recently to be moved", hint="try again in an hour")
        return entry, False

    async def _check_sponsors(self, payment: PutPayment, entry: LedgerSegment, segment_id: SegmentID) -> None:
        contracts = await payment.ledger.find_many([(CONTRACTS, sponsor.contract) for sponsor in entry.sponsors])
        if any(each and each.publisher == sponsor.contract for each, sponsor in zip(contracts, entry.sponsors, strict=True)):
            raise InputError(
                f"segment {id_text(segment_id)[:16]} cannot be moved: {ENDOWED}",
                hint="for a second copy at your own cost, put it again with --dedup off; the endowment keeps the first",
            )
        if any(contract is None or contract.publisher != self.network.key.public for contract in contracts):
            raise InputError(
                f"segment {id_text(segment_id)[:16]} cannot be moved: other publishers also pay for it, or may restore it",
                hint="put the content again with --dedup off to get a copy that is not shared",
            )

    def _plan(self, parts: Sequence[_Part], before: SegmentStanding) -> MovePlan:
        after = sum(sum(sizes_by_index(part.shapes)) for part in parts)
        moving = sum(not part.is_there for part in parts)
        return MovePlan(self.note.cid, self.target, len(parts), moving, before, after)

    async def _weakening(self, parts: Sequence[_Part]) -> tuple[str, ...]:
        paid = [part.paid for part in parts if part.paid is not None and not part.is_there]
        if self.desk is None or self.only is not None or not paid:
            return ()
        warnings = []
        if self.target.geometry.m < (losses := min(each.loss_tolerance for each in paid)):
            warnings.append(f"it will survive the loss of {counted(self.target.geometry.m, 'node')} instead of {losses}")
        if self.desk.term:
            params, chain = await self.desk.ledger.find_many([(PARAMS, b""), (CHAIN, b"")])
            end = min(max(sponsor.end_epoch for sponsor in each.sponsors) for each in paid)
            if chain.epoch + 1 + parse_term(self.desk.term, params.epoch_ms) < end:
                warnings.append(f"it is prepaid until {date_text(paid_until_ms(params, end))}, and --term may shorten that")
        if warnings and len(self.note.references) > 1:
            warnings.append(f"that applies to all its names: {', '.join(each.name for each in self.note.references)}")
        return tuple(warnings)

    async def _refund(self, parts: Sequence[_Part]) -> int:
        if self.desk is None or self.only is not None:  # an upgrade's plan states it
            return 0
        moving = [part.row.segment_id for part in parts if not part.is_there]
        books = await read_books(self.desk.ledger, self.network.key.public, moving, self.network.now_ms)
        return unused_rent(replace(books, notice_epochs=0), moving)  # a replaced encoding has no notice

    def _standing(self, parts: Sequence[_Part]) -> SegmentStanding:
        names = tuple(dict.fromkeys(part.class_name for part in parts))
        paying = [(part.paid, sponsor) for part in parts if part.paid is not None for sponsor in part.paid.sponsors]
        month = sum(
            rent.rent(rent.sponsored_bytes(paid.stripes, sponsor.stripes), sponsor.price, MONTH_EPOCHS)
            for paid, sponsor in paying
        )
        return SegmentStanding(names, sum(part.stored_bytes for part in parts), month)

    # -- moving -----------------------------------------------------------------------------------------------------------

    async def _move_all(self, blocks: ContentBlocks, found: Found, parts: Sequence[_Part]) -> list[NodeID]:
        """Move the segments and return the manifest's new holders, or none if nothing was moved."""
        moving = [part for part in parts if not part.is_there]
        if not moving:
            return []
        if self.desk is not None:
            self.desk.segments = [part.shapes for part in moving]
            self.desk.replaces = [part.row.segment_id for part in moving]
            if self.only is None:  # an upgrade names the exact term
                self.desk.until_ms_min = await self._prepaid_until_ms(self.desk, moving)
            await self.desk.begin(sum(part.data_bytes for part in moving))
        total = sum(part.data_bytes for part in moving)
        carrier = next((part for part in reversed(moving) if names_segment(found.manifest, part.row.segment_id)), None)
        keepers: tuple[NodeID, ...] = ()
        try:
            for part in moving:
                holders = await self._move(blocks, part, found.raw if part is carrier else None, total)
                keepers = holders if part is carrier else keepers
        except BaseException:
            if self.desk is not None:
                await self.desk.fail()
            raise
        return list(keepers)

    async def _prepaid_until_ms(self, payment: PutPayment, parts: Sequence[_Part]) -> int:
        """The end that the move must keep. A term that the user named may shorten only segments that no other object needs.

        This catalog may be stale, so another home's pin counts as such an object.
        """
        pinned = set[SegmentID]()
        if payment.term:
            segments = [part.row.segment_id for part in parts]
            books = await read_books(payment.ledger, self.network.key.public, segments, self.network.now_ms)
            planner = Planner(payment.ledger, self.network.key, self.catalog, self.network)
            pinned = await planner.relied_on_elsewhere(books, segments)
        kept = [
            part.paid
            for part in parts
            if not payment.term or part.row.segment_id in pinned or await self._sharing(part.row.segment_id)
        ]
        ends = [sponsor.end_epoch for paid in kept if paid is not None for sponsor in paid.sponsors]
        return paid_until_ms((await payment.ledger.find_many([(PARAMS, b"")]))[0], max(ends)) if ends else 0

    async def _move(self, blocks: ContentBlocks, part: _Part, manifest: bytes | None, total: int) -> tuple[NodeID, ...]:
        placing = Placing(self.network, self.catalog, self.spool_dir, self.desk, self._notes, self._count)
        sizes = sizes_by_index(part.shapes)
        wanted = Wanted(self.target.class_name, len(sizes), self.target.geometry.m, max(sizes))
        taken, sharing = await self._old_holders(part), await self._sharing(part.row.segment_id)
        # The same geometry has the same root in both lanes, and a node keeps only one record for each root.
        paid, role = part.paid, storage_role(self.target.class_name)
        is_copied = paid is not None and paid.role != role and list(paid.stripes) == stripe_runs(part.shapes)
        barred = taken if is_copied or paid is None else ()
        sender, reserved = await placing.open(self._source_key(part), 0, wanted, barred)
        try:
            sender.room = room = room_of(part.paid)
            closed = await (self._send(blocks, part, sender, total) if room is None else self._blank(room))
            encoding = placing.encoding_of(closed.record)
            outcome = await placing.finish(sender, reserved, closed, encoding, manifest)
            if room is None:
                await self._check_or_forget(closed, encoding, outcome, sender.upload_id)
            keepers = [
                await copy_manifest(self.network, self.catalog, note, part.row.segment_id, outcome.holders, wanted.m + 1)
                for note in sharing
            ]
            await copy_annotations(self.network, part.row.segment_id, taken, outcome.holders)
            if self.desk is not None and reserved is not None:
                await self.desk.reencode(reserved, closed.record, closed.record.encode(), outcome.receipts)
        finally:
            await sender.cancel()
        await placing.remember(closed, outcome.holders, encoding, sender.upload_id)
        for note, nodes in zip(sharing, keepers, strict=True):
            await note_reencoded(self.network, self.catalog, note, nodes)
        return outcome.holders

    async def _sharing(self, segment: SegmentID) -> list[ContentNote]:
        """Return the home's other objects in this segment."""
        others = [note for note in await asyncio.to_thread(contents_near, self.catalog, [segment]) if note.cid != self.note.cid]
        needs = await needs_of_home(self.network, self.catalog, others)
        return [note for note in others if segment in needs.get(note.cid, ())]

    def _source_key(self, part: _Part) -> bytes:
        shape = f"{self.target.class_name} {self.target.geometry}"
        return tagged_hash(b"dds/move-source/v1", self.network.key.public, part.row.segment_id, shape.encode())

    async def _old_holders(self, part: _Part) -> set[NodeID]:
        """They are excluded where the new shares would be the same as the old."""
        if self.desk is None or part.paid is None:
            cached = await asyncio.to_thread(self.catalog.segment, part.row.segment_id)
            if cached is not None:
                return set(cached.holders)
            return {node for _, node in await holders_among_known(self.network, part.row.segment_id)}
        numbers = [each.node for each in part.paid.assignments if each.state != Holding.FREED]
        nodes = await self.desk.ledger.find_many([(NODES, number_key(number)) for number in numbers])
        return {NodeID(node.node_id) for node in nodes if node is not None}

    async def _blank(self, room: Room) -> ClosedSegment:
        """A room moves without data: its new holders copy the head or log."""
        anchor = await asyncio.to_thread(find_anchor, room)
        return blank_segment(room.key, anchor.entries, self.target.class_name, self.target.geometry)

    async def _send(self, blocks: ContentBlocks, part: _Part, sender: SegmentSender, total: int) -> ClosedSegment:
        """Read the segment batch by batch, and send it stripe by stripe.

        Raises:
            IntegrityError: the blocks that were read do not produce the same segment.
        """
        segment = await blocks.load_index(part.row)
        assert segment.entries is not None, "loaded"
        k, m = self.target.geometry
        builder = SegmentBuilder(k, m, self.target.class_name)
        for batch in batches(segment.entries):
            stored = await blocks.stored(segment, batch)
            for entry, raw in zip(batch, stored, strict=True):
                block = StoredBlock(entry.cid, entry.raw_bytes, entry.codec, bytes(raw))
                for stripe in await asyncio.to_thread(builder.add_stored, block):
                    await sender.add(stripe)
            self.progress(Progress("moving", builder.stored_bytes, total))
        closed = await asyncio.to_thread(builder.close)
        if closed.record.segment_id != segment.segment_id:
            raise IntegrityError("a segment changed when it was re-encoded; it was not moved")
        for stripe in closed.stripes:
            await sender.add(stripe, last=stripe is closed.stripes[-1])
        return closed

    # -- checking ---------------------------------------------------------------------------------------------------------

    async def _check_or_forget(
        self, closed: ClosedSegment, encoding: bytes, outcome: SegmentOutcome, upload_id: UploadID
    ) -> None:
        """Check the new segment. On failure, drop the upload so that the next run starts over with new nodes."""
        try:
            await check_new_segment(self.network, closed, encoding, outcome.holders, self._random)
        except DDSError:
            await asyncio.to_thread(self.catalog.close_upload, upload_id)
            raise

    # -- finishing --------------------------------------------------------------------------------------------------------

    def _count(self, sent: int) -> None:
        self._sent_bytes += sent

    async def _note_done(self, holders: Sequence[NodeID]) -> None:
        if self.only is not None:
            await note_reencoded(self.network, self.catalog, self.note, holders)
            return
        kept = holders or self.note.holders
        if holders or self.note.class_name != self.target.class_name:
            to = Tier(self.target.class_name, *(() if self.target.is_named else self.target.geometry))
            await asyncio.to_thread(self.catalog.note_move, self.note.cid, to, self.network.now_ms(), kept)
        if holders:
            await self.network.announce(self.note.cid, holders)

    async def _result(self, parts: Sequence[_Part], before: SegmentStanding) -> MoveResult:
        moved = sum(not part.is_there for part in parts)
        after = before
        if moved:
            after = self._standing([await self._after(part) for part in parts])
        payment = self.desk.payment() if self.desk is not None and moved else None
        return MoveResult(
            content=self.note.cid,
            class_name=self.target.class_name,
            geometry=str(self.target.geometry),
            segments=len(parts),
            moved=moved,
            sent_bytes=self._sent_bytes,
            before=before,
            after=after,
            payment=payment,
            notes=self._notes,
        )

    async def _after(self, part: _Part) -> _Part:
        if part.is_there:
            return part
        paid = None if self.desk is None else await self.desk.ledger.find(SEGMENTS, part.row.segment_id)
        kept = stored_bytes(part.shapes)
        return _Part(part.row, part.data_bytes, self.target.class_name, kept, part.shapes, paid, is_there=True)


def batches(entries: Sequence[IndexEntry]) -> Iterator[list[IndexEntry]]:
    """Group the entries, in order, into batches of about READ_BYTES of stored data."""
    batch: list[IndexEntry] = []
    size = 0
    for entry in entries:
        if batch and size + entry.stored_bytes > READ_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(entry)
        size += entry.stored_bytes
    if batch:
        yield batch
