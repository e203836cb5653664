"""The holder's side of a room's audit: it shows records and batches, and stores those that a witness brings.

It stores them as it stores what it copies from other holders, so a witness cannot change the head or log in any way that a
holder could not. Source: docs/spec/rooms.md, "Audits".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from dds.content.anchors import is_anchor_of
from dds.node.anchored import FIRST_SYNC_MS
from dds.node.keep.service import NodeService, own_encoding
from dds.node.part import Part
from dds.primitives.cid import CID
from dds.primitives.errors import ContentRefused, FormatError, InputError, LimitError, NotFoundError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.heads import Replica as HeadReplica
from dds.protocol.log_anchor import room_of
from dds.protocol.room_audit import Shown, open_replica, owed_bytes
from dds.runtime.tasks import finished
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.log_store import LogStore, Offer
from dds.transport.routes import Request, Route, rpc_route
from dds.wire.heads import NOTHING
from dds.wire.log import BATCH_OVERHEAD_BYTES, BODY_BYTES_MAX, Batch, BatchID, Post, VerifiedBatch, charged_bytes, verify_batch
from dds.wire.room_audit import MESSAGE_BYTES_MAX, Replica, RoomReply, RoomRequest
from dds.wire.rooms import ROOMS_PATH, Room
from dds.wire.segment import EncodingRecord

DISK_THREADS: Final = 2  # for witnesses, and as many for all others


class RoomHolder(Part):
    """`is_witness` refers to the current epoch. `emptied` is called for each room that is empty here but not elsewhere."""

    serves_requests = True

    def __init__(
        self,
        heads: HeadStore,
        logs: LogStore,
        store: FragmentStore,
        service: NodeService,
        network_name: str,
        is_witness: Callable[[NodeID], bool],
        emptied: Callable[[EncodingRecord], None],
    ) -> None:
        self._heads, self._logs, self._store, self._service = heads, logs, store, service
        self._network_name, self._is_witness, self._emptied = network_name, is_witness, emptied
        self._disk = {each: asyncio.Semaphore(DISK_THREADS) for each in (False, True)}

    def routes(self) -> Sequence[Route]:
        async def exchange(request: Request, asked: RoomRequest) -> RoomReply:
            is_witness = request.peer is not None and self._is_witness(request.peer)
            async with self._disk[is_witness]:
                reply = await finished(asyncio.to_thread(self._exchange, asked, is_witness=is_witness))
            if is_witness and asked.is_written and not (reply.shown.record or reply.shown.fence):
                for raw, _ in await asyncio.to_thread(self._store.segment, SegmentID(asked.anchor)):
                    self._emptied(own_encoding(raw))
            return reply

        most = MESSAGE_BYTES_MAX
        return [rpc_route(ROOMS_PATH, RoomRequest, exchange, max_body_bytes=most, max_reply_bytes=most)]

    def room_known(self, anchor: SegmentID) -> Room | None:
        """Return an anchor's room if its writer has shown this node the key. Blocks on the disk."""
        if key := self._heads.get(anchor).key:
            return Room(key)
        key = self._logs.held(anchor).key
        sizes = (room_of(own_encoding(raw)) for raw, _ in self._store.segment(anchor)) if key else ()
        return next((Room(key, size) for size in sizes if size), None)

    def _exchange(self, asked: RoomRequest, *, is_witness: bool) -> RoomReply:
        """Witnesses also see denied content, until another node has the room."""
        anchor, room = SegmentID(asked.anchor), asked.room
        if not self._store.holds([anchor]):
            raise NotFoundError(f"this node holds no part of segment {id_text(anchor)}")
        if not is_witness:
            self._service.check_refused(segment=anchor)
        offer = None if asked.offer is None else self._opened(anchor, room, asked.offer, is_witness=is_witness)
        if not room.log_bytes:
            if offer is not None:
                self._heads.merge(anchor, room.key, HeadReplica(NOTHING, offer.record), wall_clock_ms() + FIRST_SYNC_MS)
            return RoomReply(Replica(self._heads.get(anchor).replica.record.raw))
        is_full = offer is not None and not self._keep(anchor, room, offer)
        batches = tuple(self._batches(anchor, asked, is_witness=is_witness))
        held = self._logs.held(anchor)  # after the batches: a truncation in between explains those that are missing
        return RoomReply(Replica(b"", held.fence.raw, held.marks.raw, batches), is_full)

    def _opened(self, anchor: SegmentID, room: Room, offer: Replica, *, is_witness: bool) -> Shown:
        if not is_witness:
            raise InputError("only a witness of this epoch may offer records or batches here")
        if len(offer.batches) > 1:
            raise LimitError("an offer has one batch at most")
        if room not in map(self._store.room, self._store.holds([anchor])) and not is_anchor_of(room, anchor):
            raise InputError("the key does not belong to this anchor")
        return open_replica(room, self._network_name, offer)

    def _keep(self, anchor: SegmentID, room: Room, offer: Shown) -> bool:
        """Returns whether the batch was stored. Marks always are."""
        sizes = (own_encoding(raw).stripes for raw, _ in self._store.segment(anchor))
        owed = owed_bytes(room, max((sum(shape.slot_bytes for shape in stripes) for stripes in sizes), default=0))

        def merge(batches: Sequence[VerifiedBatch]) -> int:
            while True:  # a writer may raise the fence meanwhile
                fence = max(self._logs.held(anchor).fence, offer.fence, key=lambda each: each.value.epoch)
                capacity_bytes, due_ms = owed + BODY_BYTES_MAX + BATCH_OVERHEAD_BYTES, wall_clock_ms() + FIRST_SYNC_MS
                held = self._logs.merge(anchor, Offer(room.key, fence, offer.marks, batches), capacity_bytes, due_ms)
                if held.fence == fence:
                    return held.used_bytes

        if merge([]) >= owed:
            return False
        try:
            merge([each.withholding(self._is_denied) for each in offer.batches])
        except LimitError:  # the writer has filled it meanwhile
            return False
        return True

    def _batches(self, anchor: SegmentID, asked: RoomRequest, *, is_witness: bool) -> Iterator[Batch]:
        """A damaged batch is deleted, so that it can be stored again."""
        key, room_bytes = self._logs.held(anchor).key, BODY_BYTES_MAX + BATCH_OVERHEAD_BYTES
        for each in self._asked_for(anchor, asked):
            if (raw := self._logs.batch(anchor, each)) is None:
                continue
            try:
                batch = verify_batch(key, self._network_name, raw)
            except FormatError:
                self._logs.doubt(anchor)
                self._logs.discard(anchor, each)
                continue
            if (room_bytes := room_bytes - charged_bytes(raw.body)) < 0:
                return
            whole = raw if is_witness else batch.withholding(self._is_denied).raw
            yield whole if asked.with_bodies else Batch(raw.header, b"")

    def _asked_for(self, anchor: SegmentID, asked: RoomRequest) -> list[BatchID]:
        if asked.wanted is not None:
            return [BatchID(*asked.wanted)]
        listed = [] if asked.point is None else sorted(self._logs.listing(anchor))
        first = (asked.point or 0) % max(1, len(listed))
        return listed[first : first + asked.count]

    def _is_denied(self, post: Post) -> bool:
        with suppress(ContentRefused):
            self._service.check_refused(content=CID(post.content))
            return False
        return True
