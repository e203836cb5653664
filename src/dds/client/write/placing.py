"""Places one segment: selects its nodes, creates its sender, and records it in the catalog.

The ledger selects the nodes on a paid network, and the client does otherwise; both prefer the nodes of an interrupted run. Used
for new segments (client/write/put_segments.py) and for moves (client/maintenance/tiering/move.py). The caller decides what a
segment contains and when it counts as stored.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.payment.offers import Reserved
from dds.client.payment.put_payment import PutPayment
from dds.client.write.ended_segments import EndedSegment
from dds.client.write.segment_sender import SegmentOutcome, SegmentSender
from dds.erasure.segment_builder import ClosedSegment
from dds.placement.roles import too_few
from dds.placement.selection import Bend, Draw, SpreadLimits, draw
from dds.primitives.errors import UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, UploadID
from dds.storage.client_state.catalog import Catalog, UploadNote
from dds.wire.api import COMMIT_INLINE_BYTES_MAX
from dds.wire.segment import ENCODING_TAG, EncodingRecord
from dds.wire.signed import sign


@dataclass(frozen=True, slots=True)
class Wanted:
    """A segment's requirements for its nodes."""

    class_name: str
    width: int  # fragments
    m: int  # fragments that may be lost
    fragment_bytes_max: int


@dataclass(frozen=True, slots=True)
class Placing:
    """Places a home's segments. `notes` collects messages about node selection; `count` is called with the bytes sent."""

    network: Network
    catalog: Catalog
    spool_dir: Path
    desk: PutPayment | None  # None on an unpaid network
    notes: list[str]
    count: Callable[[int], None]
    is_fast: bool = False  # report when enough receipts have arrived, before all have
    bends: set[Bend] = field(default_factory=set)  # collects the spread rules that were relaxed

    async def open(
        self,
        source_key: bytes,
        start: int,
        wanted: Wanted,
        taken: Collection[NodeID] = (),
        ended: EndedSegment | None = None,
    ) -> tuple[SegmentSender, Reserved | None]:
        """Select nodes outside `taken` and create a sender. `source_key` and `start` identify the segment in the catalog, so
        that a rerun after a crash finds its staged fragments. `ended`: an expired segment that may be identical.

        Raises:
            NotEnoughNodes, LedgerRefused, UnavailableError
        """
        note = await asyncio.to_thread(self.catalog.open_upload, source_key, start)
        begun = () if note is None else note.nodes
        reserved = None
        if self.desk is not None:
            reserved = await self.desk.reserve(wanted.width, wanted.m, wanted.fragment_bytes_max, begun)
            order, resumed = without(reserved.draw, taken), note
            await find_addresses(self.network, order.chosen)
        else:
            order, resumed = self._draw(wanted, note, taken)
        self.bends.update(order.bends)
        self.notes.extend(text for each in order.bends if (text := each.describe(wanted.m)) not in self.notes)
        upload_id = UploadID(os.urandom(16)) if resumed is None else resumed.upload_id
        if note is not None and resumed is None:
            await asyncio.to_thread(self.catalog.close_upload, note.upload_id)
        await asyncio.to_thread(self.catalog.note_upload, source_key, start, upload_id, order.chosen)
        contract, ticket = (b"", b"") if reserved is None else (reserved.id, reserved.ticket)
        path = self.spool_dir / f"{upload_id.hex()}-{start}"
        fast_m = wanted.m if self.is_fast else None
        is_resumed = resumed is not None
        there = {} if ended is None else ended.there()
        order = sparing(order if ended is None else ended.in_place(order), self.network.connections.silence.has_lasted)
        sender = SegmentSender(self.network, order, upload_id, path, is_resumed, self.count, contract, ticket, fast_m, there)
        if self.desk is not None:
            sender.inline_bytes_max = COMMIT_INLINE_BYTES_MAX
        if self.desk is not None and reserved is not None:
            sender.forwarding_ticket = partial(self.desk.ticket, reserved)
        return sender, reserved

    def _draw(self, wanted: Wanted, note: UploadNote | None, taken: Collection[NodeID]) -> tuple[Draw, UploadNote | None]:
        """Select nodes on an unpaid network. Also returns an interrupted run's record if all its nodes can be reused."""
        free = [each for each in self.network.candidates(wanted.class_name) if each.node_id not in taken]
        rules = SpreadLimits.for_loss_tolerance(wanted.m)
        seed = tagged_hash(b"dds/candidates/v1", self.network.key.public, os.urandom(32))
        if note is not None and len(note.nodes) == wanted.width:
            there = set(self.network.known_nodes()).difference(taken)
            if there.issuperset(note.nodes):
                rest = [each for each in free if each.node_id not in note.nodes]
                return Draw(note.nodes, draw(rest, 0, rules, seed).spares, ()), note
        if len(free) < wanted.width:
            raise too_few(wanted.class_name, wanted.width, len(free))
        return draw(free, wanted.width, rules, seed), None

    def encoding_of(self, record: EncodingRecord) -> bytes:
        """Sign the encoding record with this home's key."""
        return sign(self.network.key, ENCODING_TAG, self.network.name, record.encode())

    async def finish(
        self, sender: SegmentSender, reserved: Reserved | None, closed: ClosedSegment, encoding: bytes, manifest: bytes | None
    ) -> SegmentOutcome:
        """Make the nodes commit their fragments, together with the manifest.

        Raises:
            NotEnoughNodes: some did not, and no spares are left.
        """
        if self.desk is not None and reserved is not None:
            sender.renew_ticket = partial(self.desk.ticket, reserved)
        return await sender.finish(closed.record, encoding, manifest)

    async def remember(
        self, closed: ClosedSegment, holders: tuple[NodeID, ...], encoding: bytes, upload_id: UploadID | None = None
    ) -> None:
        """Record the segment's holders and close its upload."""

        def note() -> None:
            self.catalog.add_segment(closed.record.segment_id, holders, encoding, closed.index)
            if upload_id is not None:
                self.catalog.close_upload(upload_id)

        await asyncio.to_thread(note)


def sparing(order: Draw, is_silent: Callable[[NodeID], bool]) -> Draw:
    """Exchange silent nodes for spares, as the upload would after a wait. They become the last spares."""
    spares = [node for node in order.spares if not is_silent(node)]
    chosen = tuple(spares.pop(0) if spares and is_silent(node) else node for node in order.chosen)
    last = [node for node in (*order.spares, *order.chosen) if node not in (*chosen, *spares)]
    return Draw(chosen, (*spares, *last), order.bends)


def without(order: Draw, taken: Collection[NodeID]) -> Draw:
    """Replace the selected nodes that are in `taken` with spares. Raises UnavailableError if there are too few."""
    spares = [node for node in order.spares if node not in taken]
    chosen = []
    for node in order.chosen:
        if node in taken:
            if not spares:
                raise UnavailableError(
                    "too many of the selected nodes already hold the segment",
                    hint="a move needs as many other nodes as its class has fragments; if the network has them, run it again",
                )
            node = spares.pop(0)
        chosen.append(node)
    return Draw(tuple(chosen), tuple(spares), order.bends)
