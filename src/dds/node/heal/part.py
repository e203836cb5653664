"""A paid node repairs the segments that it holds, where others who held them are gone and it is its turn.

    an epoch begins -> who is gone (absence.py) -> which segments that harms (protocol/neighbours.py)
                    -> how much, and whose turn it is (protocol/lacking.py) -> ours into the queue
    the queue       -> one at a time: looked at anew, and made whole (client/mend)

Nothing has to be remembered: after a restart the ledger says the same, and what was begun is found where it was staged. Two
nodes that repair one segment use the same new holders. Decides when this node repairs. Source: docs/spec/healing.md, "By
themselves".
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from dds.client.find.network import Network
from dds.client.mend.segment_mend import Mended, mend
from dds.ledger.records import Segment
from dds.node.heal.absence import Absence
from dds.node.heal.manifests import hand_on
from dds.node.heal.own_client import HealParts, OwnClient
from dds.node.part import Job, Part
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.healing import Urgency, is_worth_it
from dds.protocol.lacking import Lack, is_eager, judge
from dds.protocol.neighbours import Neighbours, Row, row_of
from dds.protocol.repair_queue import Entry, RepairQueue
from dds.runtime.ledger_client import LedgerClient
from dds.runtime.ledger_watch import EpochClock
from dds.runtime.logs import event
from dds.storage.clock import wall_clock_ms
from dds.storage.repair_notes import Outcome, RepairBook

HEARD_PART: Final = 0.85  # of an epoch: the last witnesses have reported on the one before
HOURS_BUCKETS: Final = tuple(float(seconds) for seconds in (10, 30, 60, 300, 900, 3600, 14_400, 43_200, 86_400, 259_200))

_log: Final = logging.getLogger("dds.heal")
Occasion = tuple[Row, set[int], int]  # of a repair: the holders, who of them is gone, and the epoch in which the turn ends


class Healing(Part):
    """One node's. `heard` is to be told what the ledger says of the segments that it holds."""

    def __init__(self, node: HealParts, ledger: LedgerClient) -> None:
        self.node, self.ledger, self._clock = node, ledger, EpochClock(ledger)
        self.neighbours, self.queue = Neighbours(), RepairQueue()
        self.absence = Absence(ledger, self.neighbours)
        self.book = RepairBook(node.repairs_file)
        self.health_now: dict[str, int] = {}  # segments by how they are
        self._newcomers: dict[SegmentID, set[int]] = {}  # holders that have yet to get the manifests
        self._supplied: dict[SegmentID, list[NodeID]] = {}  # the same, of repairs by this node
        self._alarmed: set[SegmentID] = set()  # hopeless ones that were told of
        self._occasions: dict[SegmentID, Occasion] = {}  # of what is this node's turn
        self._found_whole: dict[SegmentID, Occasion] = {}  # though the ledger has some of their holders for gone
        self.client = OwnClient(node)
        self._more = asyncio.Event()  # something was put into the queue
        self._looked = asyncio.Event()  # it is known who is gone in this epoch
        self._add_metrics()

    def _add_metrics(self) -> None:
        metrics = self.node.metrics
        metrics.gauges("dds_repair_segments", "Segments held here, by how whole they are.", "health", lambda: self.health_now)
        metrics.gauge("dds_repair_queue", "Segments that this node is to repair now.", lambda: len(self.queue.entries))
        self._repairs = metrics.counter("dds_repairs_total", "Repairs of a segment by this node.", "outcome")
        self._bytes = metrics.counter("dds_repair_bytes_total", "Read, written, and made anew, in repairs.", "what")
        self._detect = metrics.histogram(
            "dds_repair_detect_seconds", "From a holder's first missed epoch to the queue of this node.", HOURS_BUCKETS
        )
        self._repair = metrics.histogram(
            "dds_repair_seconds", "From this node's queue until the segment was whole.", HOURS_BUCKETS
        )

    def health(self) -> Mapping[str, object]:
        """Nothing where there is nothing to do."""
        queued, hopeless = len(self.queue.entries), self.health_now.get(Urgency.HOPELESS.text, 0)
        return {"repairs": {"queued": queued, "hopeless": hopeless}} if queued or hopeless else {}

    def jobs(self) -> Mapping[str, Job]:
        return {"heal-look": self.watch, "heal-mend": self.work, "heal-manifests": self.hand_on_each_epoch}

    async def stop(self) -> None:
        await self.client.stop()

    def heard(self, after: bytes, last: bytes, entries: Mapping[SegmentID, Segment | None]) -> None:
        """What the ledger has of the segments held here, with after < id <= last."""
        rows = {segment_id: row_of(segment_id, entry) for segment_id, entry in entries.items()}
        came = self.neighbours.replace(after, last, {each: row for each, row in rows.items() if row is not None})
        for segment_id, numbers in came.items():
            self._newcomers.setdefault(segment_id, set()).update(numbers)

    # -- what is to be done -----------------------------------------------------------------------------------------------

    async def watch(self) -> None:
        """
        Raises:
            DDSError: the ledger cannot be asked at the start; to be run again.
        """
        epoch = await self._clock.start()
        while True:
            try:
                await self.look(epoch, wall_clock_ms())
                self._looked.set()
                await self._clock.until(epoch, HEARD_PART)
                await self.absence.hear(epoch)
            except DDSError as error:
                event(_log, logging.WARNING, "who is gone could not be looked up", epoch=epoch, error=error)
            epoch = await self._clock.after(epoch)

    async def look(self, epoch: int, now_ms: int) -> None:
        """Put into the queue what is this node's to repair in this epoch, and take out what is not.

        Raises:
            DDSError: the ledger cannot be asked.
        """
        gone = await self.absence.look()
        rows = await asyncio.to_thread(lambda: list(self.neighbours.lacking(gone)))
        members = await self.absence.members({number for row in rows for number in row.named})
        turn_epochs = self.absence.params.repair_turn_epochs
        lacks = await asyncio.to_thread(lambda: [judge(row, members, epoch, turn_epochs) for row in rows])
        self._count(lacks)
        own, is_open = NodeID(self.node.key.public), is_eager(self.absence.params)
        silent_ppm = 0 if is_open else self.absence.silent_ppm
        ours = {
            lack.segment_id: lack
            for lack in lacks
            if lack.urgency == Urgency.HOPELESS
            or (lack.repairer == own and is_worth_it(lack.urgency, silent_ppm, eager=is_open))
        }
        for segment_id in self._needless(rows, ours, gone):
            del ours[segment_id]
        for segment_id in set(self.queue.entries) - ours.keys():
            self.queue.see(segment_id, Urgency.WHOLE, (0, 0), now_ms)
        missed = {row.segment_id: max((self.absence.missed.get(n, 0) for n in row.holders), default=0) for row in rows}
        for segment_id, lack in ours.items():
            if segment_id not in self.queue.entries and lack.urgency != Urgency.HOPELESS:
                self._detect.observe(missed[segment_id] * self.absence.params.epoch_ms / 1000)
            self.queue.see(segment_id, max(lack.urgency, Urgency.DUE), lack.risk, now_ms)
        self._alarm()
        await asyncio.to_thread(self.book.save, self.queue, now_ms)
        self._more.set()

    def _needless(self, rows: Iterable[Row], ours: Mapping[SegmentID, Lack], gone: set[int]) -> list[SegmentID]:
        """Found whole in this turn, and nothing has changed since. Where holders miss audits because the ledger is overloaded,
        a look at each of their segments in each epoch would keep it so."""
        self._occasions = {
            row.segment_id: (row, gone.intersection(row.holders), ours[row.segment_id].until_epoch)
            for row in rows
            if row.segment_id in ours
        }
        self._found_whole = {each: was for each, was in self._found_whole.items() if self._occasions.get(each) == was}
        return list(self._found_whole)

    def _count(self, lacks: Iterable[Lack]) -> None:
        found = Counter(lack.urgency.text for lack in lacks)
        found[Urgency.WHOLE.text] += len(self.neighbours) - found.total()
        self.health_now = {each.text: found[each.text] for each in Urgency}
        self.book.count(self.health_now)

    def _alarm(self) -> None:
        """Once for each segment that cannot be repaired until holders return."""
        hopeless = {entry.segment_id for entry in self.queue.hopeless()}
        if new := hopeless - self._alarmed:
            event(_log, logging.ERROR, "segments cannot be repaired now", count=len(new), first=id_text(min(new)))
        if back := self._alarmed - hopeless:
            event(_log, logging.INFO, "segments can be repaired again, or are whole", count=len(back))
        self._alarmed = hopeless

    async def hand_on_manifests(self) -> None:
        """The manifests, to new holders of what this node holds too. Who is away gets them when it is back, unless it was
        replaced by then."""
        for segment_id, numbers in list(self._newcomers.items()):
            row = self.neighbours.get(segment_id)
            numbers.intersection_update(() if row is None else row.holders)
            if not numbers:
                del self._newcomers[segment_id]
        due = {each: there for each, numbers in self._newcomers.items() if (there := numbers - self.absence.missed.keys())}
        if not due:
            return
        members, silent = await self.absence.members({n for numbers in due.values() for n in numbers}), set[NodeID]()
        nodes = {each: [members[number].node_id for number in numbers] for each, numbers in due.items()}
        await hand_on(await self.network(), self.node.store, nodes, silent)
        for segment_id, numbers in due.items():
            self._newcomers[segment_id] -= {number for number in numbers if members[number].node_id not in silent}

    async def hand_on_each_epoch(self) -> None:
        """Beside `watch`, which must not miss its time in an epoch for a new holder that hangs."""
        while True:
            await self._looked.wait()
            self._looked.clear()
            try:
                await self.hand_on_manifests()
            except DDSError as error:
                event(_log, logging.WARNING, "manifests could not be handed on", error=error)

    async def hand_on_supplied(self) -> None:
        """At once after the repairs: until then a fragment's new holder does not help readers who come without the manifest."""
        if not self._supplied:
            return
        supplied, self._supplied = self._supplied, {}
        with suppress(DDSError):  # whoever holds the segment too does it in the next epoch
            await hand_on(await self.network(), self.node.store, supplied)

    # -- doing it ---------------------------------------------------------------------------------------------------------

    async def work(self) -> None:
        """Repair what is in the queue, one after the other, for ever."""
        while True:
            self._more.clear()
            entry = self.queue.take(wall_clock_ms())
            if entry is not None:
                await self.repair(entry)
                continue
            await self.hand_on_supplied()
            next_ms = self.queue.next_ms()
            wait_s = None if next_ms is None else max(1.0, (next_ms - wall_clock_ms()) / 1000)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._more.wait(), wait_s)

    async def repair(self, entry: Entry) -> Mended | None:
        """None: it could not even be looked at."""
        began_ms, found, problem = wall_clock_ms(), None, "broken off"
        occasion = self._occasions.get(entry.segment_id)
        try:
            found = await self._mend(entry.segment_id)
            problem = found.problem or ("" if found.is_whole else "some fragments are still missing")
        except DDSError as error:
            problem = error.message
        finally:
            now_ms = wall_clock_ms()
            if problem:
                self.queue.failed(entry.segment_id, problem, now_ms)
            else:
                self.queue.done(entry.segment_id)
        if occasion is not None and not problem:
            self._found_whole[entry.segment_id] = occasion
        moved = (0, 0, 0) if found is None else (len(found.made), found.read_bytes, found.written_bytes)
        if found is not None and found.made:
            self._supplied.setdefault(entry.segment_id, []).extend(found.made.values())
        if problem or moved[0]:  # else somebody else was sooner
            self.book.add(Outcome(entry.segment_id, now_ms, *moved, now_ms - began_ms, problem))
        self._tell(entry, found, problem, now_ms)
        await asyncio.to_thread(self.book.save, self.queue, now_ms)
        return found

    async def _mend(self, segment_id: SegmentID) -> Mended:
        network = await self.network()
        held = await asyncio.to_thread(self.node.store.segment, segment_id)
        encoding = held[0][0] if held else b""
        return await mend(network, self.ledger, segment_id, encoding=encoding, at_hand=self.client.at_hand)

    def _tell(self, entry: Entry, found: Mended | None, problem: str, now_ms: int) -> None:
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
            self._repair.observe(max(0, now_ms - entry.since_ms) / 1000)
            event(_log, logging.INFO, "repaired", segment=segment, fragments=made)

    async def network(self) -> Network:
        return await self.client.network()
