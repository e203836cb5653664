"""Periodically collects a storage node's earnings.

Under rules 1 it also has the ledger settle the node's segments. Settling a segment pays all its holders, so one holder does it
per round, chosen from the segment ID and the round; a holder that has waited two rounds does it regardless. ledger/rules
computes the amounts.
Source: docs/spec/ledger.md, "Storage pay, fees, emission".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Final

from dds.ledger.records import EARNINGS, NUMBERS, SEGMENTS, Assignment, Holding, Segment, number_key
from dds.ledger.rules.rates import is_rated
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.primitives.errors import LedgerRefused
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.runtime.metrics import Registry
from dds.runtime.workers import Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.wire.ledger import BATCH_MAX, CollectPay, Settle

AT_PART: Final = 0.75  # of the epoch; audits are over by then
OVERDUE_ROUNDS: Final = 2


class Settler:
    def __init__(self, key: SigningKey, store: FragmentStore, ledger: LedgerPort, every_epochs: int, metrics: Registry) -> None:
        self._key, self._store, self._ledger, self._every = key, store, ledger, every_epochs
        self._clock = EpochClock(ledger)
        self._settled = metrics.counter("dds_settled_segments_total", "Segments settled on the ledger at this node's request.")

    @cached_property
    def run(self) -> Worker:
        return EpochWorker(
            self._clock, self.settle, at=AT_PART, following=lambda epoch: (epoch // self._every + 1) * self._every
        )

    async def settle(self, epoch: int) -> int:
        """Settle the segments that are due and assigned to this node in the round of `epoch`. Returns their number.

        Raises:
            DDSError
        """
        (mine,) = await self._ledger.find_many([(NUMBERS, self._key.public)])
        if mine is not None:
            await self._collect(mine.number)
        count, after = 0, SegmentID(b"")
        while mine is not None and (held := await asyncio.to_thread(self._store.segments_after, after, BATCH_MAX)):
            after = held[-1][0]
            ids = [segment_id for segment_id, _ in held]
            found = await self._ledger.find_many([(SEGMENTS, segment_id) for segment_id in ids])
            due = sorted(self._due(ids, found, mine.number, epoch))
            if due:
                await self._ledger.submit(self._key, Settle(due))
                count += len(due)
        self._settled.add(count)
        return count

    async def _collect(self, number: int) -> None:
        (earned,) = await self._ledger.find_many([(EARNINGS, number_key(number))])
        if earned is not None:
            with suppress(LedgerRefused):  # nothing was proven since the last time
                await self._ledger.submit(self._key, CollectPay(number))

    def _due(self, ids: Sequence[bytes], segments: Sequence[Segment | None], number: int, epoch: int) -> Iterator[bytes]:
        for segment_id, segment in zip(ids, segments, strict=True):
            holders = (
                []
                if segment is None or is_rated(segment)
                else [each for each in segment.assignments if each.state == Holding.ACTIVE]
            )
            own = next((each for each in holders if each.node == number), None)
            if own is not None and own.settled_epoch < epoch - 1 and self._is_our_turn(segment_id, holders, own, epoch):
                yield segment_id

    def _is_our_turn(self, segment_id: bytes, holders: Sequence[Assignment], own: Assignment, epoch: int) -> bool:
        if epoch - 1 - own.settled_epoch >= OVERDUE_ROUNDS * self._every:
            return True
        turn = tagged_hash(b"dds/settle-turn/v1", segment_id, (epoch // self._every).to_bytes(8, "big"))
        return holders[int.from_bytes(turn[:8], "big") % len(holders)] == own
