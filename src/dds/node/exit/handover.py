"""Hands this node's shares to the successors that the ledger selects, a few segments at a time.

    HandOver selects a successor -> the share is copied to it -> AddReceipts assigns the share to it

Until the successor's receipt arrives, this node holds the share, proves it and is paid. No state is kept here: the ledger knows
the successor, and the successor knows what it has received, so an interrupted handover resumes when given the same segments.
Fragments missing from this disk are rebuilt from other holders (client/maintenance/repair). graceful.py chooses the shares.
Source: docs/spec/repair.md, "Graceful exit".
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.segments import open_segment
from dds.client.maintenance.repair.new_share import NewShare
from dds.client.maintenance.repair.places import Place, assigned
from dds.client.maintenance.repair.rebuilder import AtHand
from dds.client.maintenance.repair.segment import repair_segment
from dds.ledger.awaited import awaited
from dds.ledger.records import CHAIN, SEGMENTS, Holding, Segment
from dds.ledger.rules.rebalancing import BALANCED
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError, LedgerRefused
from dds.primitives.ids import NodeID, SegmentID, id_text, short_id
from dds.primitives.keys import SigningKey
from dds.protocol.repair.assigned import Assigned
from dds.runtime.tasks import gather_all
from dds.storage.fragments.fragment_store import FragmentStore
from dds.wire.api import SEGMENT_REPLY_BYTES_MAX, SegmentReply
from dds.wire.ledger import AddReceipts, HandOver, Rebalance

SHARES_AT_ONCE: Final = 4  # each holds one fragment of up to a few MiB in memory
ASK_TIMEOUT_S: Final = 5.0
GONE: Final = frozenset({"not-held", "no-such-segment", "segment-ended"})  # refusals meaning that nothing is left to hand over
AWAITED: Final = "successor-awaited"
NO_NODES: Final = "not-enough-nodes"
TOO_FEW: Final = "too few other nodes can accept them now"
PROBLEMS: Final = {NO_NODES: TOO_FEW, BALANCED: BALANCED}


@dataclass(frozen=True, slots=True)
class HandoverResult:
    """The outcome for one segment: the new holder in `to`, or a `problem`. Neither is set if the node held no share."""

    segment_id: SegmentID
    to: NodeID | None = None
    size: int = 0
    problem: str = ""


@dataclass(frozen=True, slots=True)
class _Share:
    segment_id: SegmentID
    index: int
    size: int
    is_awaited: bool  # a successor was already selected


@dataclass(frozen=True, slots=True)
class ShareHandover:
    key: SigningKey
    number: int  # on the ledger
    store: FragmentStore
    ledger: LedgerClient
    network: Network
    at_hand: AtHand
    is_rebalancing: bool = False  # only to emptier nodes; the problem is BALANCED if there are none

    async def hand_over(self, segments: Sequence[SegmentID]) -> list[HandoverResult]:
        """Hand over as many of the shares as other nodes can take now.

        Raises:
            DDSError: the ledger is unreachable.
        """
        chain, *entries = await self.ledger.find_many([(CHAIN, b""), *((SEGMENTS, each) for each in segments)])
        found = zip(segments, entries, strict=True)
        shares = [share for segment, entry in found if (share := self._own(segment, entry, chain.epoch)) is not None]
        refused = await self._draw([share for share in shares if not share.is_awaited])
        room = asyncio.Semaphore(SHARES_AT_ONCE)

        async def bring(share: _Share) -> HandoverResult | tuple[_Share, NewShare]:
            async with room:
                try:
                    return await self._transfer(share)
                except DDSError as error:
                    return HandoverResult(share.segment_id, problem=error.message)

        brought = await gather_all([bring(share) for share in shares if share.segment_id not in refused])
        done = [each for each in brought if isinstance(each, HandoverResult)]
        return [*refused.values(), *done, *await self._tell([each for each in brought if isinstance(each, tuple)])]

    def _own(self, segment_id: SegmentID, entry: Segment | None, epoch: int) -> _Share | None:
        for index, each in enumerate(() if entry is None or not entry.sponsors else entry.assignments):
            if each.node == self.number and each.state == Holding.ACTIVE:
                assert entry is not None
                taker = awaited(entry).get(index)
                return _Share(segment_id, index, each.bytes, taker is not None and epoch < taker.expires_epoch)
        return None

    async def _draw(self, shares: Sequence[_Share]) -> Mapping[SegmentID, HandoverResult]:
        """Have the ledger select successors. Returns the segments that got none."""
        bodies: list[HandOver | Rebalance] = [
            Rebalance(each.segment_id, each.index) if self.is_rebalancing else HandOver(each.segment_id, [each.index])
            for each in shares
        ]
        outcomes = await self.ledger.submit_many(self.key, bodies) if bodies else []
        refused = {}
        for share, outcome in zip(shares, outcomes, strict=True):
            if isinstance(outcome, LedgerRefused) and outcome.refusal != AWAITED:
                problem = "" if outcome.refusal in GONE else PROBLEMS.get(outcome.refusal, outcome.message)
                refused[share.segment_id] = HandoverResult(share.segment_id, problem=problem)
        return refused

    async def _transfer(self, share: _Share) -> HandoverResult | tuple[_Share, NewShare]:
        """Send the successor its share and collect its receipt.

        Raises:
            DDSError: the ledger is unreachable, or fragments missing from this disk cannot be rebuilt.
        """
        known = await assigned(self.ledger, share.segment_id)
        taker = known.pending.get(share.index)
        if taker is None:
            return HandoverResult(share.segment_id, problem="its successor was penalized or missed the deadline")
        new = await self._new_share(share, known, taker)
        if new is None or not await copy_share(new, self.at_hand):
            return await self._rebuild(share)
        _, ticket = await self.ledger.proven([(SEGMENTS, share.segment_id)])
        if not new.problem and await new.commit(None, ticket):
            return share, new
        return HandoverResult(share.segment_id, problem=f"node {short_id(taker)} did not accept it: {new.problem}")

    async def _new_share(self, share: _Share, known: Assigned, taker: NodeID) -> NewShare | None:
        """Returns None if this node has no part of the segment."""
        _, ticket = await self.ledger.proven([(SEGMENTS, share.segment_id)])
        for raw, _ in await asyncio.to_thread(self.store.segment, share.segment_id):
            opened = open_segment(raw, share.segment_id, self.network.name)
            if opened is not None and opened.record.root() == known.entry.segment_root:
                place = Place(share.index, taker, known.contract(share.index), ticket, is_pending=True)
                is_there = share.is_awaited and await self._has(taker, share)
                return NewShare(self.network, place, opened.record, raw, is_there=is_there)
        return None

    async def _has(self, taker: NodeID, share: _Share) -> bool:
        """Whether the successor received the whole share before an interruption."""
        path = f"/v1/segments/{id_text(share.segment_id)}"
        with suppress(DDSError):
            reply = await self.network.fetch(
                taker, path, SegmentReply, max_bytes=SEGMENT_REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S
            )
            return share.index in reply.indices
        return False

    async def _rebuild(self, share: _Share) -> HandoverResult:
        """Rebuild the share on the successor from the other holders' fragments."""
        made = await repair_segment(self.network, self.ledger, share.segment_id, at_hand=self.at_hand)
        to = made.made.get(share.index)
        problem = made.problem or "the fragments lost from this disk cannot be rebuilt now"
        return HandoverResult(share.segment_id, to, share.size, "" if to else problem)

    async def _tell(self, brought: Sequence[tuple[_Share, NewShare]]) -> list[HandoverResult]:
        """Submit the successors' receipts to the ledger."""
        bodies = [AddReceipts(share.segment_id, [new.receipt]) for share, new in brought]
        outcomes = await self.ledger.submit_many(self.key, bodies) if bodies else []
        return [
            HandoverResult(share.segment_id, problem=outcome.message)
            if isinstance(outcome, LedgerRefused)
            else HandoverResult(share.segment_id, new.place.node, share.size)
            for (share, new), outcome in zip(brought, outcomes, strict=True)
        ]


async def copy_share(new: NewShare, at_hand: AtHand) -> bool:
    """Send a new holder its missing fragments, or record its refusal. False if the local share is incomplete or damaged."""
    if not await new.begin():
        return True
    for stripe, row in new.record.fragments_of(new.place.index):
        if new.needs(stripe):
            data = await at_hand(row)
            if data is None:
                return False
            await new.add({stripe: data})
    return True
