"""A node's provisional shares: it accepts them during an outage, and registers them afterwards.

Source: docs/spec/repair.md, "Without the ledger".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dds.client.maintenance.repair.segment import repair_segment
from dds.ledger import rent
from dds.ledger.records import CHAIN, NUMBERS, PARAMS, SEGMENTS, STANDINGS, VERDICTS, Holding, Segment, Standing, number_key
from dds.node.keep.admission import TICKET_MS_MAX
from dds.node.keep.service import own_encoding
from dds.node.repair.last_state import OutageWatcher
from dds.node.repair.service import NodeRepair
from dds.primitives.errors import DDSError, LedgerRefused, PaymentRequired
from dds.primitives.ids import SegmentID, SegmentRoot, id_text
from dds.protocol.provisional_shares import settling
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.storage.fragments.reader import HoldKey
from dds.storage.node_state.unassigned import UnassignedLog
from dds.wire.ledger import ClaimShare, Loss
from dds.wire.ledger_api import Head
from dds.wire.segment import EncodingRecord

CAPACITY_PART: Final = 4  # provisional shares take at most a quarter of a node's capacity
SETTLED_AT_ONCE: Final = 16  # segments

_log: Final = logging.getLogger("dds.repair")


class ProvisionalShares:
    """`changed` is called for a segment whose share is no longer provisional."""

    def __init__(
        self, repair: NodeRepair, watcher: OutageWatcher, notes: UnassignedLog, changed: Callable[[EncodingRecord], None]
    ) -> None:
        self._repair, self._watcher, self._notes, self._changed = repair, watcher, notes, changed
        self._store, self._counting = repair.node.store, asyncio.Lock()
        self.used_bytes = 0

    async def count(self) -> None:
        async with self._counting:
            self.used_bytes = await asyncio.to_thread(self._notes.provisional_bytes)

    def require_outage(self, head: Head) -> None:
        if (outage := self._watcher.outage) is None:
            raise PaymentRequired("this node sees no outage of the ledger or its witnesses")
        if head.time_ms < outage.head.time_ms - TICKET_MS_MAX - head.epoch_ms:
            raise PaymentRequired("the ticket is older than the ledger's last state")

    async def admit(self, segment_id: SegmentID, entry: Segment, index: int) -> None:
        """Set space aside for the share. Idempotent."""
        if index < 0 or not rent.stripes_bytes(entry.stripes, index, entry.released):
            raise PaymentRequired(f"the segment needs no index {index}")
        hold, size = HoldKey(segment_id, SegmentRoot(entry.segment_root), index), rent.stripes_bytes(entry.stripes, index)
        async with self._counting:
            held = [each for each in await asyncio.to_thread(self._store.holds, [segment_id]) if each.root == hold.root]
            if hold in held:
                return
            if held:
                raise PaymentRequired("this node holds another share of the segment")
            if self.used_bytes + size > self._store.config.capacity_bytes // CAPACITY_PART:
                raise PaymentRequired("provisional shares already take a quarter of this node's capacity")
            self.used_bytes += size * await asyncio.to_thread(self._notes.add_provisional, hold, size)
        self._repair.holders.heard_of(segment_id, entry)

    async def settle(self) -> None:
        """Call once verdicts have resumed."""
        after = b""
        while self.used_bytes and (holds := await asyncio.to_thread(self._notes.provisional, after, SETTLED_AT_ONCE)):
            await gather_all([self._settle(each) for each in holds])
            after = holds[-1].segment
        await self.count()

    async def _settle(self, hold: HoldKey) -> None:
        try:
            if hold in await asyncio.to_thread(self._store.holds, [hold.segment]) and not await self._register(hold):
                return
        except DDSError as error:
            event(_log, logging.INFO, "not registered", segment=id_text(hold.segment), why=error.message)
            return
        await asyncio.to_thread(self._notes.drop_provisional, hold)
        for raw, _ in await asyncio.to_thread(self._store.segment, hold.segment):
            self._changed(own_encoding(raw))

    async def _register(self, hold: HoldKey) -> bool:
        """Return whether the index has a sound holder, or needs none. The garbage collector then decides on the share."""
        ledger, key, client = self._repair.ledger, self._repair.node.key, self._repair.client
        chain, params, verdicts, own, entry = await ledger.find_many(
            [(CHAIN, b""), (PARAMS, b""), (VERDICTS, b""), (NUMBERS, key.public), (SEGMENTS, hold.segment)]
        )
        if entry is None or not entry.sponsors or entry.segment_root != hold.root:
            return True
        holder = entry.assignments[hold.place]
        standing = await ledger.find(STANDINGS, number_key(holder.node)) if holder.state == Holding.ACTIVE else None
        number = None if own is None else own.number
        step = settling(entry, hold.place, number, standing or Standing(), verdicts, chain.epoch, params)
        if step.may_claim:
            with suppress(LedgerRefused):
                await ledger.submit(key, ClaimShare(Loss(hold.segment, hold.place), hold.root))
                return True
        if step.may_repair and not await self._repair.is_futile(entry):  # the ledger's holders may be too few to try
            await repair_segment(await client.network(), ledger, hold.segment, at_hand=client.at_hand, stripes=client.stripes)
        return step.is_over
