"""A paid node repairs the segments that it holds when other holders are gone and it is its turn.

The ledger's entries of its segments feed an on-disk index of holders (holders.py). Each epoch it finds the absent nodes
(absence.py), and protocol/repair/checker.py fills the queue, which workers.py drains through client/maintenance/repair.

This module reads the ledger, keeps time and reports. After a restart the first check finds the same work again, and staged
fragments are reused. Two nodes that repair one segment use the same new holders.

Source: docs/spec/repair.md, "Automatic repair".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.pinging import is_reachable
from dds.client.maintenance.repair.segment import SegmentReport, repair_segment
from dds.ledger.records import SEGMENTS, Segment
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import PAGE_NODES_MAX, Offered, read_offered
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock
from dds.node.part import Part
from dds.node.repair.absence import AbsenceWatcher
from dds.node.repair.holders import HolderIndex
from dds.node.repair.manifests import hand_on
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.node.repair.workers import drain
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.money import MILLION
from dds.protocol.neighbours import row_of
from dds.protocol.repair.absence import Absences
from dds.protocol.repair.checker import NO_TAKER, Checker
from dds.protocol.repair.policy import Policy, Urgency
from dds.protocol.repair.queue import Entry
from dds.protocol.repair_room import awaits_node
from dds.protocol.speeds import slow_nodes
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.holder_files import DIRECTORY
from dds.storage.node_state.repair_state import Outcome, RepairRecorder

HEARD_PART: Final = 0.85  # of an epoch: the last witnesses have reported on the one before
HOURS_BUCKETS: Final = tuple(float(seconds) for seconds in (10, 30, 60, 300, 900, 3600, 14_400, 43_200, 86_400, 259_200))

_log: Final = logging.getLogger("dds.repair")


class NodeRepair(Part):
    """`on_entries` receives the ledger's entries of the segments that the node holds."""

    def __init__(self, node: RepairContext, ledger: LedgerClient, client: OwnClient | None = None) -> None:
        """The caller must stop a `client` that it passes in."""
        config = node.config
        self.node, self.ledger, self._clock = node, ledger, EpochClock(ledger)
        self.holders = HolderIndex(node.repairs_file.with_name(DIRECTORY))
        self.absences = Absences(Policy(config.repair_after_losses, config.repair_brake_periods))
        self.absence = AbsenceWatcher(ledger, self.absences)
        self.checker = Checker(NodeID(node.key.public), self.absences)
        self.neighbours, self.queue = self.holders.neighbours, self.checker.queue
        self.client, self._owns_client = client or OwnClient(node), client is None
        self.book = RepairRecorder(node.repairs_file)
        self.health_now: dict[str, int] = {}  # segments by their health
        self._supplied: dict[SegmentID, list[NodeID]] = {}  # new holders from our repairs that lack the manifests
        self._offered: dict[str, Offered] = {}  # by role, read at most once an epoch
        self._answers: dict[int, bool] = {}  # likewise, by the number of a holder that fails its audits
        self._alarmed: set[SegmentID] = set()  # unavailable segments that were logged
        self._more = asyncio.Event()  # set when the queue grows
        self._looked = asyncio.Event()  # set when this epoch's absent nodes are known
        self.may_work: Callable[[], bool] = lambda: True  # False at the traffic cap, which only urgent repairs exceed
        self._add_metrics()

    def _add_metrics(self) -> None:
        metrics = self.node.metrics
        metrics.gauges("dds_repair_segments", "Segments held by this node, by health.", "health", lambda: self.health_now)
        metrics.gauge("dds_repair_queue", "Segments queued for repair by this node.", lambda: len(self.queue.entries))
        brake = "Fraction of live nodes that recently became unreachable; at 0.1 or more, only urgent segments are repaired."
        metrics.gauge("dds_repair_silent_ratio", brake, lambda: self.absences.silent_ppm / MILLION)
        self._repairs = metrics.counter("dds_repairs_total", "Repairs of a segment by this node.", "outcome")
        self._bytes = metrics.counter("dds_repair_bytes_total", "Bytes read, written and rebuilt by repairs.", "what")
        self._detect = metrics.histogram(
            "dds_repair_detect_seconds",
            "Time from a holder's first missed epoch until this node queued the repair.",
            HOURS_BUCKETS,
        )
        self._took = metrics.histogram(
            "dds_repair_seconds", "Time from queueing a repair until the segment was healthy.", HOURS_BUCKETS
        )

    def health(self) -> Mapping[str, object]:
        """Empty if there is nothing to repair."""
        queued, hopeless = len(self.queue.entries), self.health_now.get(Urgency.HOPELESS.text, 0)
        return {"repairs": {"queued": queued, "hopeless": hopeless}} if queued or hopeless else {}

    def jobs(self) -> Mapping[str, Worker]:
        return {
            "repair-holders": self.holders.run,
            "repair-check": self.watch,
            "repair-work": self.work,
            "repair-manifests": self.hand_on_each_epoch,
        }

    async def stop(self) -> None:
        if self._owns_client:
            await self.client.stop()

    def on_entries(self, after: bytes, last: bytes, entries: Mapping[SegmentID, Segment | None]) -> None:
        """Receive the ledger's entries of the segments held here with after < id <= last."""
        self.holders.on_entries(after, last, entries)

    # -- checking ---------------------------------------------------------------------------------------------------------

    @cached_property
    def watch(self) -> Worker:
        return EpochWorker(self._clock, self._check_epoch)

    async def _check_epoch(self, epoch: int) -> None:
        await self.look(epoch, wall_clock_ms())
        self._looked.set()
        with self.watch.idle(self._clock.seconds_until(epoch, HEARD_PART)):
            await self._clock.until(epoch, HEARD_PART)
        await self.absence.hear(epoch)

    async def look(self, epoch: int, now_ms: int) -> None:
        """Queue the segments that this node should repair in this epoch, and remove the others.

        Raises:
            DDSError: the ledger is unreachable.
        """
        self._offered, self._answers = {}, {}
        await self.holders.flush()
        await self.absence.look(await asyncio.to_thread(self.neighbours.nodes))
        self.checker.slow = slow_nodes(self.client.speeds.speeds())
        found = await asyncio.to_thread(self.checker.select, self.neighbours.rows(), epoch)
        self.client.source_loads.restart(found.repairs)
        for task in self.checker.enqueue(found, now_ms):
            self._detect.observe(task.missed_epochs * self.absences.params.epoch_ms / 1000)
        self.health_now = {each.text: found.health[each] for each in Urgency}
        self.book.count(self.health_now)
        self._alarm()
        self._more.set()
        await self._save(now_ms)

    async def _save(self, now_ms: int) -> None:
        self.book.note(self.queue, now_ms)
        await asyncio.to_thread(self.book.write)

    def _alarm(self) -> None:
        """Log once for each segment that cannot be repaired until holders return."""
        hopeless = {entry.segment_id for entry in self.queue.hopeless()}
        if new := hopeless - self._alarmed:
            event(_log, logging.ERROR, "segments cannot be repaired now", count=len(new), first=id_text(min(new)))
        if back := self._alarmed - hopeless:
            event(_log, logging.INFO, "segments can be repaired again, or are whole", count=len(back))
        self._alarmed = hopeless

    async def hand_on_manifests(self) -> None:
        """Send manifests to new holders of our segments. An offline holder gets them on return, unless it was replaced."""
        newcomers, members, silent = self.holders.newcomers, self.absences.members, set[NodeID]()
        known = {each: set(numbers) for each, numbers in newcomers.items()}
        rows = await asyncio.to_thread(lambda: {each: self.neighbours.get(each) for each in known})
        still = {each: set() if row is None else known[each].intersection(row.holders) for each, row in rows.items()}
        live = members.keys() - self.absences.gone.keys()
        due = {each: there for each, numbers in still.items() if (there := numbers & live)}
        if due:
            nodes = {each: [members[number].node_id for number in numbers] for each, numbers in due.items()}
            await hand_on(await self.network(), self.node.store, nodes, silent)
        for each, numbers in known.items():
            served = {number for number in due.get(each, ()) if members[number].node_id not in silent}
            newcomers[each] -= served | (numbers - still[each])
            if not newcomers[each]:
                del newcomers[each]

    @cached_property
    def hand_on_each_epoch(self) -> Worker:
        """Separate from `watch`, so that a new holder that hangs cannot delay the check of an epoch."""
        return Worker(self.hand_on_manifests, Wait(event=self._looked), tolerate=logging.WARNING)

    async def hand_on_supplied(self) -> None:
        """Send manifests right after a repair, since until then a new holder cannot serve readers that lack the manifest."""
        if not self._supplied:
            return
        supplied, self._supplied = self._supplied, {}
        with suppress(DDSError):  # the other holders do it in the next epoch
            await hand_on(await self.network(), self.node.store, supplied)

    # -- repairing --------------------------------------------------------------------------------------------------------

    @cached_property
    def work(self) -> Worker:
        return Worker(self._drain_queue)

    async def _drain_queue(self) -> Wait:
        await drain(self.queue, self.repair, self.node.config.repair_workers, wall_clock_ms, self._more)
        await self.hand_on_supplied()
        next_ms = self.queue.next_ms()
        return Wait(None if next_ms is None else max(1.0, (next_ms - wall_clock_ms()) / 1000), self._more)

    async def repair(self, entry: Entry) -> SegmentReport | None:
        """Returns None if the segment is no longer due, or could not be inspected."""
        began_ms, found, problem = wall_clock_ms(), None, "interrupted"
        try:
            found = await self._repair_if_due(entry.segment_id)
            problem = "" if found is None else found.problem or ("" if found.is_whole else "some fragments are still missing")
        except DDSError as error:
            problem = error.message
        finally:
            now_ms = wall_clock_ms()
            self.checker.finish(entry.segment_id, problem, now_ms)
        moved = (0, 0, 0) if found is None else (len(found.made), found.read_bytes, found.written_bytes)
        if found is not None and found.made:
            self._supplied.setdefault(entry.segment_id, []).extend(found.made.values())
        if problem or moved[0]:  # otherwise another node repaired it first
            self.book.add(Outcome(entry.segment_id, now_ms, *moved, now_ms - began_ms, problem))
        self._tell(entry, found, problem, now_ms)
        await self._save(now_ms)
        return found

    async def _repair_if_due(self, segment_id: SegmentID) -> SegmentReport | None:
        """The index may be hours old, and one entry of the ledger costs less than asking all holders."""
        (entry,) = await self.ledger.find_many([(SEGMENTS, segment_id)])
        self.holders.heard_of(segment_id, entry)
        if entry is None or not self.checker.is_due(row_of(segment_id, entry)):
            return None
        if not self.may_work() and not self.checker.is_urgent(row_of(segment_id, entry)):
            raise UnavailableError("the monthly traffic cap is reached")
        if await self.is_futile(entry):
            raise UnavailableError(NO_TAKER)
        network = await self.network()
        held = await asyncio.to_thread(self.node.store.segment, segment_id)
        encoding, at_hand, stripes = held[0][0] if held else b"", self.client.at_hand, self.client.stripes
        return await repair_segment(network, self.ledger, segment_id, encoding=encoding, at_hand=at_hand, stripes=stripes)

    async def is_futile(self, entry: Segment) -> bool:
        """Whether no node could take a share. On a large network it is cheaper to try.

        A holder that fails its audits but answers may have its share, or get it back.
        """
        if self.ledger.numbers.count > PAGE_NODES_MAX:
            return False
        if (offered := self._offered.get(entry.role)) is None:
            offered = self._offered[entry.role] = await read_offered(self.ledger, entry.role, enough=PAGE_NODES_MAX)
        if not (offered.is_complete and awaits_node(entry, offered.disks)):
            return False
        network, answers = await self.network(), self._answers
        silent = {
            number: self.absences.members[number].node_id
            for number in {each.node for each in entry.assignments} & self.absences.silent.keys()
        }
        unasked = [number for number in silent if number not in answers]
        answers.update(zip(unasked, await gather_all([is_reachable(network, silent[each]) for each in unasked]), strict=True))
        return not any(answers[number] for number in silent)

    def _tell(self, entry: Entry, found: SegmentReport | None, problem: str, now_ms: int) -> None:
        segment = id_text(entry.segment_id)
        made = 0 if found is None else len(found.made)
        self._repairs.add(1, "failed" if problem else "repaired" if made else "was-whole")
        if found is not None:
            self._bytes.add(found.read_bytes, "read")
            self._bytes.add(found.written_bytes, "written")
            self._bytes.add(made * found.share_bytes, "made")
        if problem:
            event(_log, logging.INFO, "not repaired", segment=segment, fragments=made, why=problem)
        elif made:
            self._took.observe(max(0, now_ms - entry.since_ms) / 1000)
            event(_log, logging.INFO, "repaired", segment=segment, fragments=made)

    async def network(self) -> Network:
        return await self.client.network()
