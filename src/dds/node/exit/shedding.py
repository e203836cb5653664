"""A paid node hands over some of its shares: to fit a lowered capacity, or a few a day to much emptier nodes.

Like a graceful exit, both keep no state of their own, so a restart resumes them. Source: docs/manual/node.md, "Disks".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from dds.ledger.records import PARAMS, SEGMENTS, Assignment, Holding, Node, NodeStatus, Segment
from dds.ledger.requirements import capacity_least
from dds.ledger.rules.rebalancing import BALANCED, REST_EPOCHS, is_at_rest
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock
from dds.node.exit.graceful import SEGMENTS_AT_ONCE
from dds.node.exit.handover import TOO_FEW, HandoverResult, ShareHandover
from dds.node.keep.garbage_collector import LAST_ID
from dds.node.part import Part
from dds.node.repair.inventory import own_entry
from dds.node.repair.manifests import hand_on
from dds.node.repair.service import NodeRepair
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import SegmentID
from dds.protocol.repair.policy import MASS_PPM
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.homes.home import NodeHome, load_node_config
from dds.wire.ledger import SetAsk

OVERHEAD_PART: Final = 50  # of the capacity stays free for checksums, the journal and the index
RETRY_S_MIN: Final = 15.0  # doubled each time
RETRY_S_MAX: Final = 1800.0
DAY_EPOCHS: Final = 24
DAILY_PART: Final = 50  # of its bytes that a node gives away in a day, or one share
FAILURES_MAX: Final = 16  # in a row, which end a day's rebalancing
IDLE_MAX: Final = 1024  # segments in a row that are not at rest, likewise
BEGIN_PART: Final = 0.6  # of the epoch: its audits are answered by then

_log: Final = logging.getLogger("dds.leave")


class Shedding(Part):
    def __init__(self, files: NodeHome, repair: NodeRepair, may_rebalance: Callable[[], bool]) -> None:
        self._files, self._repair, self._may_rebalance = files, repair, may_rebalance
        self._key, self._ledger, self._store = repair.node.key, repair.ledger, repair.node.store
        self._left_bytes, self._waiting, self._retry_s = 0, "", RETRY_S_MIN

    def health(self) -> Mapping[str, object]:
        return {"shrinking": {"left_bytes": self._left_bytes, "waiting": self._waiting}} if self._left_bytes > 0 else {}

    def jobs(self) -> Mapping[str, Worker]:
        wished, clock = Wait(until=self._files.shrinking_file.exists), EpochClock(self._ledger)
        return {
            "shrink": Worker(self._shrink, wished, tolerate=logging.WARNING, retry=Wait(RETRY_S_MIN)),
            "rebalance": EpochWorker(clock, self.rebalance, at=BEGIN_PART, following=lambda epoch: epoch + DAY_EPOCHS),
        }

    async def _shrink(self) -> Wait | None:
        wish, (node, capacity_bytes) = self._wish(), await self._excess()
        batch, waiting = dict[SegmentID, int](), set[str]()

        async def send() -> None:
            waiting.update(each.problem for each in await self._hand_over(node, list(batch)) if each.problem)
            batch.clear()
            await self._excess()

        async for segment_id, _, own in self._shares(node, b""):
            if self._left_bytes <= 0 or not self._repair.may_work():
                break
            batch[segment_id] = own.bytes
            if len(batch) >= SEGMENTS_AT_ONCE or sum(batch.values()) >= self._left_bytes:
                await send()
        if batch:
            await send()
        node, capacity_bytes = await self._excess()
        offer = max(capacity_bytes, node.promised_bytes)
        if self._wish() and node.status == NodeStatus.ACTIVE and offer < node.capacity_bytes:
            await self._ledger.submit(self._key, SetAsk(node.number, node.ask_price, offer, node.term_epochs_max))
        if self._left_bytes > 0:
            self._waiting = TOO_FEW if TOO_FEW in waiting else "their successors do not answer" if waiting else ""
            self._retry_s = min(2 * self._retry_s, RETRY_S_MAX)
            return Wait(self._retry_s, until=lambda: self._wish() != wish)
        if self._wish() == wish:
            self._files.shrinking_file.unlink(missing_ok=True)
        self._waiting, self._retry_s = "", RETRY_S_MIN
        return None

    def _wish(self) -> bytes:
        """The requested capacity in digits; empty once it is reached or withdrawn."""
        with suppress(FileNotFoundError):
            return self._files.shrinking_file.read_bytes()
        return b""

    async def _excess(self) -> tuple[Node, int]:
        """Update the bytes that are left to hand over. Returns the node's entry, and the capacity that it is to offer."""
        node, config = await own_entry(self._ledger, self._key.public), load_node_config(self._files.config_file)
        (params,) = await self._ledger.find_many([(PARAMS, b"")])
        capacity_bytes = max(config.capacity_bytes, capacity_least(params, node.roles))
        self._left_bytes = node.promised_bytes - capacity_bytes + capacity_bytes // OVERHEAD_PART if self._wish() else 0
        return node, capacity_bytes

    async def rebalance(self, epoch: int) -> None:
        """One day's part. Raises DDSError if the ledger is unreachable."""
        if epoch < REST_EPOCHS or not self._may_rebalance() or self._repair.absences.silent_ppm >= MASS_PPM:
            return
        node, failures, idle = await own_entry(self._ledger, self._key.public), 0, 0
        left, start = (
            node.promised_bytes // DAILY_PART,
            tagged_hash(b"dds/rebalance/v1", node.node_id, b"%d" % (epoch // DAY_EPOCHS)),
        )
        async for segment_id, entry, own in self._shares(node, start):
            idle += 1
            is_begun = any(entry.assignments[each.index] == own and not each.is_forced for each in entry.successors)
            if is_begun or is_at_rest(entry, epoch):
                for each in await self._hand_over(node, [segment_id], is_rebalancing=True):
                    if each.problem == BALANCED:
                        return
                    left, failures, idle = (left - each.size, 0, 0) if each.to else (left, failures + 1, 0)
            if left < 0 or failures >= FAILURES_MAX or idle >= IDLE_MAX or not self._may_rebalance():
                return

    async def _shares(self, node: Node, start: bytes) -> AsyncIterator[tuple[SegmentID, Segment, Assignment]]:
        """The node's paid shares, once around from `start`."""
        for after, last in ((start, LAST_ID), (b"", start)):
            while page := await asyncio.to_thread(self._store.segments_within, after, last, SEGMENTS_AT_ONCE):
                after = page[-1]
                for segment_id, entry in zip(
                    page, await self._ledger.find_many([(SEGMENTS, each) for each in page]), strict=True
                ):
                    for each in entry.assignments if entry is not None and entry.sponsors else ():
                        if each.node == node.number and each.state == Holding.ACTIVE:
                            yield segment_id, entry, each

    async def _hand_over(
        self, node: Node, segments: Sequence[SegmentID], *, is_rebalancing: bool = False
    ) -> list[HandoverResult]:
        network, at_hand = await self._repair.network(), self._repair.client.at_hand
        handing = ShareHandover(self._key, node.number, self._store, self._ledger, network, at_hand, is_rebalancing)
        outcomes = await handing.hand_over(segments)
        if newcomers := {each.segment_id: [each.to] for each in outcomes if each.to is not None}:
            await hand_on(network, self._store, newcomers)
            event(_log, logging.INFO, "rebalanced" if is_rebalancing else "handed over", shares=len(newcomers))
        return outcomes
