"""Converts the anchors that a node holds into rooms: reports their keys to the ledger, then frees their filler.

It receives each held segment's entry once per epoch (garbage_collector.py), so it queries the ledger only while an anchor has
filler. The writer takes no part: holders, addresses and the encoding record do not change.

Source: docs/spec/rooms.md, "Conversion".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final

from dds.content.anchors import is_anchor_of
from dds.ledger import rent
from dds.ledger.records import CHAIN, NUMBERS, Holding, Segment, room_of
from dds.ledger_client.watch import LedgerPort
from dds.node.part import Part
from dds.primitives.errors import LedgerRefused
from dds.primitives.ids import SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.protocol.log_anchor import may_be_anchor
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.wire.ledger import ConvertAnchor
from dds.wire.rooms import Room

FILLER_KEPT_EPOCHS: Final = 2  # leaves are still audited in the epoch of the conversion, and into the next
WAITING_MAX: Final = 4096  # segments; the rest come again in the next epoch
SPENT: Final = "too-many-conversions"

RoomOf = Callable[[SegmentID], Room | None]  # from the key that the writer showed this node; blocks on the disk

_log: Final = logging.getLogger("dds.anchors")


class Conversion(Part):
    def __init__(self, key: SigningKey, store: FragmentStore, ledger: LedgerPort, known: RoomOf) -> None:
        self._key, self._store, self._ledger, self._known = key, store, ledger, known
        self._heard: dict[SegmentID, Segment] = {}
        self._news = asyncio.Event()

    def jobs(self) -> Mapping[str, Worker]:
        return {"anchors": Worker(self._step, Wait(event=self._news), tolerate=logging.INFO)}

    def on_entries(self, entries: Mapping[SegmentID, Segment | None]) -> None:
        for segment_id, entry in entries.items():
            if entry is not None and len(self._heard) < WAITING_MAX and may_be_anchor(entry.stripes):
                self._heard[segment_id] = entry
                self._news.set()

    async def _step(self) -> None:
        heard, self._heard = self._heard, {}
        await self.convert(heard)

    async def convert(self, entries: Mapping[SegmentID, Segment]) -> None:
        """
        Raises:
            DDSError: the ledger is unreachable, or the disk failed.
        """
        anchors = await asyncio.to_thread(self._unconverted, entries)
        if not anchors:
            return
        chain, own = await self._ledger.find_many([(CHAIN, b""), (NUMBERS, self._key.public)])
        if own is None:
            return
        may_ask = True
        for segment_id, room in anchors.items():
            entry = entries[segment_id]
            if entry.room is None:
                may_ask = may_ask and (not _holds(entry, own.number) or await self._tell(segment_id, room))
            elif chain.epoch >= entry.room.since_epoch + FILLER_KEPT_EPOCHS and await self.is_ledger_verified():
                await asyncio.to_thread(self._free, segment_id, entry, room)

    def _unconverted(self, entries: Mapping[SegmentID, Segment]) -> dict[SegmentID, Room]:
        """Return the anchors with a known key that are not rooms here or, as after a rollback, on the ledger."""
        found = {}
        for hold in self._store.holds(list(entries)):
            here, there = self._store.room(hold), room_of(entries[hold.segment])
            if not (here and there) and (room := here or there or self._known(hold.segment)) is not None:
                found[hold.segment] = room
        return found

    async def _tell(self, segment_id: SegmentID, room: Room) -> bool:
        """Report the conversion. Returns whether the ledger accepts more in this epoch."""
        if await asyncio.to_thread(is_anchor_of, room, segment_id):  # a false claim, as from a corrupt key, forfeits the index
            try:
                await self._ledger.submit(self._key, ConvertAnchor(segment_id, room))
            except LedgerRefused as refusal:  # most often another holder was first
                return refusal.refusal != SPENT
        return True

    def _free(self, segment_id: SegmentID, entry: Segment, room: Room) -> None:
        for hold in self._store.holds([segment_id]):
            size = rent.stripes_bytes(entry.stripes, hold.place)
            if hold.root == entry.segment_root and self._store.drop_filler(hold, room, size):
                event(_log, logging.INFO, "the filler of an anchor was freed", segment=id_text(segment_id), bytes=size)


def _holds(entry: Segment, number: int) -> bool:
    return bool(entry.sponsors) and any(each.node == number and each.state == Holding.ACTIVE for each in entry.assignments)
