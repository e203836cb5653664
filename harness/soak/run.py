"""Runs a soak on a devnet: the planned faults, a concurrent workload, health checks every few seconds, and a final audit.

    first            a small network gets a bucket, a site and posts; it grows, and they are upgraded while writes go on
    while it lasts   faults begin and end at their times; one that would cost a segment more than it may lose is skipped
    after a quarter  two nodes die for good
    half-way         one node is told to leave
    then             every other fault is undone, and the network has HEALTHY_WITHIN_S to repair all that is due by itself
    at the end       every holder is asked, and a new client reads every object

plan.py chooses the faults, work.py and mutable.py the workload, and health.py times the repairs.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import isinf
from random import Random
from typing import Final

from dds.client.session import ClientSession, open_client
from dds.devnet.cable import Cable, cables
from dds.devnet.devnet import STOPPED, Devnet
from dds.devnet.faults import Flip, Kind, begin, end, flip_bit
from dds.devnet.shape import Member
from dds.ledger.records import SEGMENTS, Assignment, Holding
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID, id_text
from dds.protocol.repair.policy import Policy
from dds.runtime.processes import last_line
from dds.runtime.tasks import cancel_all, finished, gather_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import load_node_config
from dds.storage.node_state.exit_state import ExitFiles
from dds.storage.node_state.repair_state import load_repair_notes
from harness.soak.growth import grow
from harness.soak.health import Health, SegmentHolders
from harness.soak.mutable import Mutable
from harness.soak.plan import Fault, ever_cut, leaver
from harness.soak.record import Record
from harness.soak.work import Work

LOOK_EVERY_S: Final = 2.0
ASK_EVERY_S: Final = 5.0  # at the end, between queries of every holder of every segment
HEALTHY_WITHIN_S: Final = 300.0  # after the last fault: a node selected while it was down is awaited for two minutes

Tell = Callable[[str], None]


@dataclass(slots=True)
class Soak:
    """Call `run` once. `tell` receives the progress."""

    devnet: Devnet
    work: Work
    mutable: Mutable
    record: Record
    capacity_bytes: int
    tell: Tell
    _health: Health = field(init=False)
    _at_fault: dict[str, float] = field(default_factory=dict)  # since when, seconds since 1970
    _doing: dict[str, Kind] = field(default_factory=dict)
    _flips: list[Flip] = field(default_factory=list)
    _cables: Mapping[str, Cable] = field(default_factory=dict)
    _one: asyncio.Lock = field(default_factory=asyncio.Lock)  # the devnet starts nodes for one caller at a time
    _ended: set[str] = field(default_factory=set)  # nodes that exited unexpectedly
    _phase: str = ""

    def __post_init__(self) -> None:
        config = load_node_config(self.devnet.node_home(self.devnet.members()[0].name).config_file)
        self._health = Health(self.record, Policy(config.repair_after_losses, config.repair_brake_periods))

    async def run(self, faults: Sequence[Fault], seconds: float, joining: Sequence[Member]) -> None:
        """
        Raises:
            DDSError: the ledger does not answer, or the home cannot join the network.
        """
        config = self.devnet.home.client_config()
        async with open_ledger(config.ledger_access, network=config.network) as ledger:
            writing = asyncio.create_task(self.mutable.run())
            try:
                await grow(self.devnet, ledger, joining, self.mutable, self.tell)
                await self._strain(ledger, faults, seconds, writing)
            finally:
                await cancel_all([writing])

    async def _strain(self, ledger: LedgerClient, faults: Sequence[Fault], seconds: float, writing: Awaitable[None]) -> None:
        async with cables(self.devnet, ever_cut(faults)) as laid:
            self._cables = laid
            looking = asyncio.create_task(self._monitor(ledger, time.monotonic()))
            try:
                await self._live(faults, seconds)
                await writing
                await self._recover()
            finally:
                await cancel_all([looking])

    async def _live(self, faults: Sequence[Fault], seconds: float) -> None:
        began = time.monotonic()
        happening = [self._happen(fault, began, number) for number, fault in enumerate(faults)]
        await gather_all([self.work.run(), self._end_work(seconds), self._leave(seconds / 2), *happening])

    async def _end_work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self.work.over.set()

    async def _leave(self, after_s: float) -> None:
        await asyncio.sleep(after_s)
        name = leaver(self.record.seed, self.devnet.members())
        self.record.leaving[name] = self._health.shares_of(name)
        await asyncio.to_thread(ExitFiles(self.devnet.node_home(name).root).wish)

    # -- faults -----------------------------------------------------------------------------------------------------------

    async def _happen(self, fault: Fault, began: float, number: int) -> None:
        await asyncio.sleep(max(0.0, began + fault.at_s - time.monotonic()))
        name = fault.node
        if name in self._at_fault or not self._health.may_lose(name, self._at_fault):
            self.record.left_out += 1
            return
        if fault.kind == Kind.FLIP:
            chance = Random(f"{self.record.seed}/{number}")  # noqa: S311 - replayable
            flip = await asyncio.to_thread(flip_bit, self.devnet, name, chance)
            if flip is not None:
                self.record.faults[fault.kind] += 1
                self._flips.append(flip)
                self._at_fault[name] = time.time()
            return
        self.record.faults[fault.kind] += 1
        self._at_fault[name], self._doing[name] = time.time(), fault.kind
        if isinf(fault.lasts_s):
            await self._begin(fault)
            return
        try:
            await self._last(fault)
        except DDSError as error:
            self.record.problems.append(f"{name} did not come back after '{fault.kind}': {error.message}")
            return
        del self._at_fault[name], self._doing[name]

    async def _begin(self, fault: Fault) -> None:
        async with self._one:
            await finished(asyncio.to_thread(begin, self.devnet, fault.kind, fault.node))

    async def _last(self, fault: Fault) -> None:
        """Inject a fault, and undo it when it ends."""
        if fault.kind == Kind.CUT:
            with self._cables[fault.node].cut():
                await asyncio.sleep(fault.lasts_s)
            return
        await self._begin(fault)
        await asyncio.sleep(fault.lasts_s)
        async with self._one:
            await finished(asyncio.to_thread(end, self.devnet, fault.kind, fault.node, self.capacity_bytes))

    # -- health checks ----------------------------------------------------------------------------------------------------

    async def _monitor(self, ledger: LedgerClient, began: float) -> None:
        while True:
            await self._check_health(ledger)
            seconds = int(time.monotonic() - began)
            record, out = self.record, ", ".join(f"{name} {kind}" for name, kind in sorted(self._doing.items()))
            flips = f", bits flipped on {', '.join(flip.node for flip in self._flips)}" if self._flips else ""
            self.tell(
                f"{seconds // 60:02}:{seconds % 60:02}  {len(self.work.stored)} contents, {len(record.reads)} reads, "
                f"{record.repairs} repairs, {len(record.problems)} problems; {self._phase or out or 'all nodes run'}{flips}"
            )
            await asyncio.sleep(LOOK_EVERY_S)

    async def _check_health(self, ledger: LedgerClient) -> None:
        for name, problem in (await asyncio.to_thread(self._read_nodes)).items():
            self.record.problems.append(f"{name} exited unexpectedly: {problem}")
        open_flips = [flip for flip in self._flips if self._is_repairable(flip)]
        for flip in self._flips:
            if flip not in open_flips and flip.node not in self._doing:
                self._at_fault.pop(flip.node, None)
        self._flips = open_flips
        self._health.see(await self._holders(ledger), self._at_fault, time.time())

    def _is_repairable(self, flip: Flip) -> bool:
        """Nodes keep removed data for another hour, but do not repair it."""
        segments = flip.segments()
        return flip.is_open and not (segments and segments.isdisjoint(self._health.segments))

    def _read_nodes(self) -> Mapping[str, str]:
        """Collect the nodes' repair records. Returns the last output of each node that exited unexpectedly, by name."""
        ended = {}
        for row in self.devnet.status():
            home = self.devnet.node_home(row.name)
            notes = load_repair_notes(home.root / "repairs")
            for outcome in () if notes is None else reversed(notes.outcomes):
                self._health.heard(row.name, outcome)
            if row.state == STOPPED and row.name not in self._doing and row.name not in self._ended:
                self._ended.add(row.name)
                ended[row.name] = last_line(home.root / "console.log") or "no output"
        return ended

    async def _holders(self, ledger: LedgerClient) -> dict[bytes, SegmentHolders]:
        members = self.devnet.members()  # registered in this order
        segments = await asyncio.to_thread(self._needed_segments)
        found = await ledger.find_many([(SEGMENTS, segment) for segment in segments]) if segments else []

        def name(held: Assignment) -> str | None:
            return members[held.node].name if held.state == Holding.ACTIVE else None

        return {
            segment: SegmentHolders(entry.stripes[0].k, tuple(map(name, entry.assignments)))
            for segment, entry in zip(segments, found, strict=True)
            if entry is not None
        }

    def _needed_segments(self) -> list[SegmentID]:
        """List the segments of all that the home pays for: objects, packs, site versions, logs and heads."""
        with Catalog(self.devnet.home.catalog_file) as catalog:
            return list({segment for needs in catalog.terms.needs().values() for segment in needs})

    # -- the end ----------------------------------------------------------------------------------------------------------

    async def _recover(self) -> None:
        """Wait until everything is healthy, then read all of it."""
        began, self._phase = time.monotonic(), "no more faults"
        async with open_client(self.work.reader) as client:
            while (left := await self._unhealthy(client)) and time.monotonic() - began < HEALTHY_WITHIN_S:
                self._phase = f"no more faults: {left[0]}" + (f", and {len(left) - 1} more" if len(left) > 1 else "")
                await asyncio.sleep(ASK_EVERY_S)
        if left:
            self.record.problems += [f"after {HEALTHY_WITHIN_S:.0f} s without faults: {each}" for each in left]
        else:
            self.record.healthy_after = time.monotonic() - began
        self._phase = "reading everything back"
        async with open_client(self.work.reader) as client:
            for stored in list(self.work.stored.values()):
                await self.work.read(client, stored)
        await self.mutable.read_back()

    async def _unhealthy(self, client: ClientSession) -> list[str]:
        """Describe what is unhealthy. Holders are queried only once the ledger has enough of them, because repeated queries
        would keep a small machine from repairing.
        """
        found = [f"a flipped bit on {flip.node} was not repaired" for flip in self._flips if self._is_repairable(flip)]
        found += [f"segment {id_text(SegmentID(each))} has {why}" for each, why in self._health.lacking().items()]
        found += self._health.not_handed_over()
        if found:
            return found
        try:
            rows = await client.explain_repair(list(self.work.stored))
        except DDSError as error:
            return [error.message]
        return [
            f"segment {id_text(row.segment)} has {row.live} of {row.fragments} fragments: {row.why}"
            for row in rows
            if row.live is None
            or row.needed is None
            or row.fragments is None
            or self._health.needs_repair(row.needed, row.fragments, row.live)
        ]
