"""A paid node repairs its segments while the ledger is dead or reaches no verdicts.

Once an epoch it pings the other holders, and rebuilds what protocol/repair/outage.py finds due on other members.
Source: docs/spec/repair.md, "Without the ledger".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from heapq import nsmallest
from itertools import islice
from typing import Final, NamedTuple

from dds.client.discovery.holders import ASKED_AT_ONCE, find_addresses
from dds.client.discovery.network import Network
from dds.client.discovery.pinging import is_reachable
from dds.client.maintenance.repair.segment import Unassigned, repair_segment
from dds.ledger.params import Params
from dds.ledger.records import NODES, NUMBERS, PARAMS, SEGMENTS, NodeStatus, number_key
from dds.ledger_client.node_entries import node_entries
from dds.node.keep.garbage_collector import SEGMENTS_PER_STEP
from dds.node.part import Part
from dds.node.repair.last_state import Outage, OutageWatcher, Replayed
from dds.node.repair.manifests import hand_on
from dds.node.repair.provisional import ProvisionalShares
from dds.node.repair.service import NodeRepair
from dds.placement.turns import whose_turn
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.neighbours import Row, row_of
from dds.protocol.repair.outage import due_indices
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.repair_state import Outcome
from dds.storage.node_state.unassigned import UnassignedLog
from dds.wire.segment import EncodingRecord

ROUND_S_MIN: Final = 60.0
SEGMENTS_MAX: Final = 65_536  # in one round; the most endangered

_log: Final = logging.getLogger("dds.repair")


class Round(NamedTuple):
    outage: Outage
    network: Network
    params: Params
    epoch: int
    live: Mapping[int, NodeID]  # the holders of this node's segments that answer, by number
    silent: Mapping[int, int]  # the others, with the epochs since they last did


class OutageRepair(Part):
    def __init__(self, repair: NodeRepair, notes: UnassignedLog, changed: Callable[[EncodingRecord], None]) -> None:
        self._repair, self._own = repair, NodeID(repair.node.key.public)
        self.watcher = OutageWatcher(repair.ledger, repair.node.repairs_file.parent)
        self.shares = ProvisionalShares(repair, self.watcher, notes, changed)
        self._silent_since: dict[NodeID, int] = {}  # epochs
        self._indexed: object = None  # the state that the index of holders was filled from
        self._done: dict[SegmentID, int] = {}  # the occasion on which each was last found healthy
        what = "Bytes of shares that were rebuilt here during an outage of the ledger, and are not registered yet."
        repair.node.metrics.gauge("dds_provisional_bytes", what, lambda: self.shares.used_bytes)

    async def start(self) -> None:
        await self.shares.count()

    async def stop(self) -> None:
        await self.watcher.close()

    def jobs(self) -> Mapping[str, Worker]:
        return {"repair-outage": Worker(self._step, Wait(ROUND_S_MIN), tolerate=logging.INFO)}

    def health(self) -> Mapping[str, object]:
        return {"provisional_bytes": self.shares.used_bytes} if self.shares.used_bytes else {}

    async def _step(self) -> Wait:
        await self.watcher.check()
        if (outage := self.watcher.outage) is None:
            self._silent_since, self._indexed, self._done = {}, None, {}
            await self.shares.settle()
        else:
            await self._index(outage)
            await self._repair_due(await self._survey(outage))
        epoch_ms = self.watcher.epoch_ms or 1
        return Wait(max(ROUND_S_MIN, (epoch_ms - (wall_clock_ms() + int.from_bytes(self._own[:4], "big")) % epoch_ms) / 1000))

    async def _index(self, outage: Outage) -> None:
        """The index of holders lacks what was stored since the node's last pass over the ledger."""
        holders, store, after = self._repair.holders, self._repair.node.store, b""
        while isinstance(outage.state, Replayed) and self._indexed is not outage.state:
            held, trashed = await asyncio.to_thread(store.shares_after, after, SEGMENTS_PER_STEP)
            if not (held or trashed):
                break
            segments, before, after = (
                sorted({each.segment for each in held}),
                after,
                max(each.segment for each in (*held, *trashed)),
            )
            entries = await outage.state.find_many([(SEGMENTS, each) for each in segments])
            holders.on_entries(before, after, dict(zip(segments, entries, strict=True)))
        self._indexed = outage.state
        await holders.flush()

    async def _survey(self, outage: Outage) -> Round:
        """Ping the other holders. When one falls silent, the rest get the manifests, which only some of them keep."""
        (params,), network, neighbours = (
            await outage.state.find_many([(PARAMS, b"")]),
            await self._repair.network(),
            self._repair.neighbours,
        )
        entries = await node_entries(outage.state, sorted(await asyncio.to_thread(neighbours.nodes)))
        nodes = {number: NodeID(node.node_id) for number, (node, _) in entries.items() if node is not None}
        epoch, turn = params.epoch_of(wall_clock_ms()), asyncio.Semaphore(ASKED_AT_ONCE)

        async def answers(node: NodeID) -> bool:
            async with turn:
                await find_addresses(network, [node])
                return await is_reachable(network, node)

        others = [number for number, node in nodes.items() if node != self._own]
        replies = await gather_all([answers(nodes[number]) for number in others])
        absent = [number for number, has_answered in zip(others, replies, strict=True) if not has_answered]
        new = [number for number in absent if nodes[number] not in self._silent_since]
        self._silent_since = {nodes[number]: self._silent_since.get(nodes[number], epoch) for number in absent}
        silent = {number: epoch - self._silent_since[nodes[number]] for number in absent}
        live = {number: node for number, node in nodes.items() if number not in silent}
        rows, failed = neighbours.lacking(new) if new else iter(()), set(self._silent_since) | {self._own}
        while page := await asyncio.to_thread(lambda: list(islice(rows, SEGMENTS_PER_STEP))):
            holders = {row.segment_id: [live[each] for each in row.holders if each in live] for row in page}
            await hand_on(network, self._repair.node.store, holders, failed)
        return Round(outage, network, params, epoch, live, silent)

    def _occasion(self, row: Row, now: Round) -> int | None:
        """None unless the segment is due and this node has the turn. Provisional holders have it once no other is left."""
        turn_epochs, holders = now.params.repair_turn_epochs, [now.live[each] for each in row.holders if each in now.live]
        if not (due := due_indices(row, now.silent, now.params)):
            return None
        is_own = whose_turn(row.segment_id, 0, holders or [self._own], now.epoch, turn_epochs) == self._own
        return hash((due, now.epoch // turn_epochs)) if is_own else None

    async def _repair_due(self, now: Round) -> None:
        def select() -> list[Row]:
            rows = self._repair.neighbours.lacking(now.silent)
            due = (row for row in rows if self._occasion(row, now) not in (None, self._done.get(row.segment_id)))
            return nsmallest(SEGMENTS_MAX, due, key=lambda row: sum(each in now.live for each in row.holders) - row.k)

        async def work(rows: Iterator[Row], unfit: frozenset[NodeID]) -> None:
            for row in rows:
                try:
                    await self._rebuild(row.segment_id, now, unfit)
                except DDSError as error:
                    event(_log, logging.INFO, "not repaired", segment=id_text(row.segment_id), why=error.message)
                if now.params.epoch_of(wall_clock_ms()) > now.epoch + now.params.repair_turn_epochs:
                    return  # others have the turn now, and the ledger may be back

        if len(self._done) > SEGMENTS_MAX:
            self._done = {}
        if due := await asyncio.to_thread(select):
            waiting, unfit = iter(due), await self._unfit(now)
            await gather_all([work(waiting, unfit) for _ in range(self._repair.node.config.repair_workers)])
            await asyncio.to_thread(self._repair.book.write)

    async def _unfit(self, now: Round) -> frozenset[NodeID]:
        """The known nodes that are silent, no members, or leaving."""
        known, find = now.network.storing_nodes(), now.outage.state.find_many
        numbers = filter(None, await find([(NUMBERS, each) for each in known]))
        nodes = filter(None, await find([(NODES, number_key(each.number)) for each in numbers]))
        fit = {each.node_id for each in nodes if each.status == NodeStatus.ACTIVE and each.term_epochs_max}
        return frozenset(known).difference(fit).union(self._silent_since)

    async def _rebuild(self, segment_id: SegmentID, now: Round, unfit: frozenset[NodeID]) -> None:
        state, client, began_ms = now.outage.state, self._repair.client, wall_clock_ms()
        entry, own = await state.find_many([(SEGMENTS, segment_id), (NUMBERS, self._own)])
        if own is None or (row := row_of(segment_id, entry)) is None or (occasion := self._occasion(row, now)) is None:
            return

        async def ticket() -> bytes:
            return (await state.proven([(SEGMENTS, segment_id), (NUMBERS, self._own), (NODES, number_key(own.number))]))[1]

        named = [now.live[each] for each in row.holders if each in now.live]
        terms = Unassigned(entry, due_indices(row, now.silent, now.params), unfit, ticket)
        found = await repair_segment(
            now.network, None, segment_id, named, at_hand=client.at_hand, stripes=client.stripes, unassigned=terms
        )
        if not found.problem:
            self._done[segment_id] = occasion
        if found.made:
            await hand_on(now.network, self._repair.node.store, {segment_id: list(found.made.values())})
            moved, now_ms = (len(found.made), found.read_bytes, found.written_bytes), wall_clock_ms()
            self._repair.book.add(Outcome(segment_id, now_ms, *moved, now_ms - began_ms, found.problem))
            event(_log, logging.INFO, "repaired without the ledger", segment=id_text(segment_id), fragments=len(found.made))
