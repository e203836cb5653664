"""A home's daemon repairs what the home has stored, after each health check (node/home/watching.py).

A check says how many fragments of each segment answer. Urgent segments are queued at once; those that are only due wait first
(`publisher_repairs` in protocol/repair/policy.py). The home records since when a segment lacks fragments, so a restart neither
waits again nor forgets it. Source: docs/spec/repair.md, "Automatic repair".
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping
from typing import Final

from dds.client.maintenance.repair.contents import Repair
from dds.client.maintenance.repair.results import RepairResult
from dds.client.objects.health import Seen
from dds.ledger_client.unattended import unattended
from dds.node.home.session import HomeSession
from dds.node.home.watching import WATCH
from dds.node.part import Part
from dds.node.repair.workers import drain
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.repair.policy import Urgency, ppm, publisher_repairs, urgency
from dds.protocol.repair.queue import Entry, RepairQueue
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.repair_state import Outcome, RepairRecorder

WORK_EVERY_S: Final = 60.0
FIRST_S: Final = 10.0
WORKERS: Final = 1  # a home shares its link and its memory with its user

_log: Final = logging.getLogger("dds.home")


class HomeRepair(Part):
    """Pass the result of each health check to `see`."""

    def __init__(self, session: HomeSession) -> None:
        self._session = session
        self.queue = RepairQueue()
        self.book = RepairRecorder(session.home.repairs_file)
        self._contents: dict[SegmentID, list[CID]] = {}  # the objects that need each queued segment
        self._silent: frozenset[NodeID] = frozenset()  # unreachable at the last check
        self._has_begun = False

    def jobs(self) -> Mapping[str, Worker]:
        return {"home-repair": Worker(lambda: self.work(wall_clock_ms()), Wait(WORK_EVERY_S), first=Wait(FIRST_S))}

    async def see(self, seen: Seen, now_ms: int) -> None:
        """Queue the segments that need repair."""
        if seen.live is None or seen.is_offline:
            return
        silent_ppm = self._newly_unreachable_ppm(seen)
        found: dict[SegmentID, tuple[Urgency, int]] = {}
        needed_by: dict[SegmentID, list[CID]] = {}
        for cid, needs in seen.terms.needs.items():
            if seen.terms.terms[cid].has_ended(now_ms):
                continue
            for segment, need in needs.items():
                live = min(need.n, seen.live.get(segment, 0))
                found[segment] = urgency(need.k, need.n - need.k, live), live - need.k
                needed_by.setdefault(segment, []).append(cid)
        lacking = [segment for segment, (how, _) in found.items() if how >= Urgency.DUE]
        catalog = await self._session.catalog()
        since = await asyncio.to_thread(catalog.care.note_lacking, lacking, now_ms)
        epoch_ms = None if seen.terms.books is None else seen.terms.books.params.epoch_ms
        for segment, (how, to_spare) in found.items():
            lacking_ms = now_ms - since.get(segment, now_ms)
            is_now = how == Urgency.HOPELESS or publisher_repairs(how, lacking_ms, epoch_ms, silent_ppm)
            self.queue.see(segment, how if is_now else Urgency.WAITING, (to_spare, to_spare), now_ms)
        self._contents = {segment: needed_by[segment] for segment in self.queue.entries if segment in needed_by}
        counted = Counter(how.text for how, _ in found.values())
        self.book.count({each.text: counted[each.text] for each in Urgency})
        await self._save(now_ms)

    def _newly_unreachable_ppm(self, seen: Seen) -> int:
        """Return the fraction of reachable holders lost since the last check. At first, all unreachable ones count."""
        silent = frozenset(node for node, answered in seen.answers.items() if not answered)
        before, self._silent = self._silent, silent
        return ppm(len(silent - before), len(seen.answers.keys() - before))

    async def work(self, now_ms: int) -> None:
        """Repair the queued segments, one at a time."""
        catalog = await self._session.catalog()
        if not self._has_begun:
            self._has_begun = True
            if await asyncio.to_thread(catalog.care.has_lacking):  # an earlier run left repairs undone
                await asyncio.to_thread(catalog.care.set_due, WATCH, 0)
        made: list[int] = []

        async def repair(entry: Entry) -> None:
            made.append(await self._work_on(entry.segment_id, now_ms))

        await drain(self.queue, repair, WORKERS, lambda: now_ms)
        if any(made):
            await asyncio.to_thread(catalog.care.set_due, WATCH, 0)  # check their health again

    async def _work_on(self, segment: SegmentID, now_ms: int) -> int:
        """Returns the number of fragments rebuilt."""
        result, problem = None, "interrupted"
        try:
            with unattended(self._session.home.catalog_file, "repairing"):
                result = await self._repair(segment)
            problem = next((row.problem for row in result.contents if row.problem is not None), "")
        except DDSError as error:
            problem = error.message
        finally:
            if problem:
                self.queue.failed(segment, problem, now_ms)
            else:
                self.queue.done(segment)
        if problem:
            event(_log, logging.INFO, "not repaired", segment=id_text(segment), why=problem)
        self._note(segment, result, problem, now_ms)
        await self._save(now_ms)
        return 0 if result is None else result.made

    async def _save(self, now_ms: int) -> None:
        self.book.note(self.queue, now_ms)
        await asyncio.to_thread(self.book.write)

    def _note(self, segment: SegmentID, result: RepairResult | None, problem: str, now_ms: int) -> None:
        """For `dds repair status`."""
        moved = (0, 0, 0, 0)
        if result is not None:
            moved = result.made, result.read_bytes, result.written_bytes, round(result.seconds * 1000)
        if problem or moved[0]:
            self.book.add(Outcome(segment, now_ms, *moved, problem))

    async def _repair(self, segment: SegmentID) -> RepairResult:
        catalog, network = await self._session.catalog(), await self._session.network()
        repair = Repair(network, catalog, self._session.ledger(network), only=(segment,))
        result = await repair.run(self._contents.get(segment, []))
        if result.made:
            event(_log, logging.INFO, "repaired", segment=id_text(segment), fragments=result.made, sent=result.written_bytes)
        return result
