"""Upgrades content that was put with no class named once the network has grown, one segment at a time.

upgrade_plan.py decides what moves, move.py re-encodes it, and it keeps its end and its funding. The next run finishes an
interrupted one. Segments that are still narrow afterwards get a consent, so that their holders can widen them (widening.py).
Source: docs/manual/network.md, "Growth".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from dds.client.discovery.network import Network
from dds.client.discovery.pinging import Pings
from dds.client.discovery.segments import open_segment
from dds.client.maintenance.tiering.handover import complete_handover
from dds.client.maintenance.tiering.move import Move, Target
from dds.client.maintenance.tiering.upgrade_plan import (
    NODES_ENOUGH,
    Step,
    UpgradePlan,
    narrow_segments,
    obstacle,
    plan_upgrades,
    without_consent,
)
from dds.client.objects.home_terms import HomeTerms, all_contents, load_terms, needs_of_home
from dds.client.payment.books import read_books
from dds.client.payment.offers import accept
from dds.client.payment.put_payment import PutPayment
from dds.client.replicated.heads.anchors import is_anchor
from dds.client.results import Progress
from dds.client.write.widening import allow_widening
from dds.erasure.geometry import ARCHIVES, SIZED_CLASSES, SMALL_CLASS, SMALL_GEOMETRIES, WIDE_LADDER, WIDE_SHORT
from dds.ledger.records import RENEWAL_BUDGETS, SEGMENTS, Segment, contract_id
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import read_offered
from dds.ledger_client.spending import spending_limit
from dds.ledger_client.unattended import unattended
from dds.placement.policy import FALLBACK_CLASS
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.protocol.references import LOG_ENDING
from dds.protocol.replacement import weakest_tier
from dds.protocol.space import Widening
from dds.protocol.tiering import Tier
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.upgrade_journal import Handover, UpgradeJournal
from dds.storage.homes.home import Home


@dataclass(frozen=True, slots=True)
class UpgradeResult:
    upgraded: list[CID] = field(default_factory=list)
    failed: dict[CID, DDSError] = field(default_factory=dict)
    waiting: dict[ContentNote, str] = field(default_factory=dict)
    allowed: int = 0  # segments that their holders may widen from now on


async def upgrade_notes(ledger: LedgerClient | None, found: HomeTerms) -> list[str]:
    """Return the listing's notes about content of the classes small and wide."""
    sized = replace(found, notes=[note for note in found.notes if note.class_name in SIZED_CLASSES])
    if ledger is not None and found.books is not None and sized.notes:
        with suppress(DDSError):
            return (await _plan(ledger, sized)).notes(found.count)
    return []


async def _plan(ledger: LedgerClient, found: HomeTerms) -> UpgradePlan:
    if not narrow_segments(found):
        return plan_upgrades(found, 0)
    disks = (await read_offered(ledger, enough=NODES_ENOUGH)).disks
    widening = Widening(disks)
    if (default := widening.layout(0, 0)) is not None:
        ledger.numbers.load_bytes = default.held_bytes  # for the consents
    return plan_upgrades(found, len(disks), widening=widening)


def upgradable_contents(catalog: Catalog) -> list[ContentNote]:
    """Return the objects that were put with no class named and are narrower than the widest default. In class standard, these
    are the ones whose geometry is recorded.
    """
    notes = [note for note in all_contents(catalog) if note.class_name in (*SIZED_CLASSES, FALLBACK_CLASS)]
    geometries = {note: (tier.k, tier.m) for note in notes for tier in [catalog.tier(note.cid)]}
    return [note for note in notes if geometries[note] not in ((None, None), WIDE_SHORT, WIDE_LADDER[-1])]


def _smallest_logs(catalog: Catalog) -> list[ContentNote]:
    notes = [note for note in catalog.named(f"*{LOG_ENDING}") if note.class_name == SMALL_CLASS and is_anchor(note)]
    return [note for note in notes if catalog.tier(note.cid).m == SMALL_GEOMETRIES[0].m]


@dataclass(frozen=True, slots=True)
class Upgrader:
    network: Network
    catalog: Catalog
    home: Home
    ledger: LedgerClient
    progress: Callable[[Progress], None] = lambda progress: None

    async def run(self, approve: Callable[[UpgradePlan], list[Step]]) -> UpgradeResult:
        """Carry out the steps that `approve` returns. A failed step leaves its segment unchanged, and the others continue.

        Raises:
            UnavailableError: another process is upgrading. RemoteError: the ledger is unreachable.
        """
        self.catalog.check_writable()
        journal = UpgradeJournal(self.home.root)
        with journal.locked():
            await self._finish(journal)
            found = await self._read_terms()
            plan = await _plan(self.ledger, found)
            steps, failed = approve(plan) if plan.steps else [], dict[CID, DDSError]()
            for step in steps:
                with spending_limit(step.total) as limit:
                    limit.may_pay_for_reads = True
                    try:
                        await self._move(step, journal)
                    except DDSError as error:
                        if step.is_refit or not await self._was_widened(step):
                            failed.update({note.cid: error for note in step.contents})
                    finally:  # after Ctrl-C too
                        await self._finish(journal, step.target)
        done = dict.fromkeys(note.cid for step in steps for note in step.contents if note.cid not in failed)
        allowed = await self._allow_widening(await self._read_terms() if steps else found, failed)
        return UpgradeResult(list(done), failed, plan.waiting, allowed)

    async def refit_logs(self) -> None:
        """Take only the steps that fit this home's logs to the number of nodes, unasked. Raises as `run`, or a step's error."""
        network, notes = self.network, await asyncio.to_thread(_smallest_logs, self.catalog)
        plan = await _plan(self.ledger, await load_terms(network, self.catalog, self.ledger, notes)) if notes else UpgradePlan()
        due = {step.segment: step.target.geometry.n for step in plan.steps if step.is_refit and step.is_within_limit}
        if not due or await Pings().count_among(network, network.storing_nodes(), max(due.values())) < max(due.values()):
            return  # the ledger learns of an outage only after hours
        with unattended(self.catalog.path, "fitting the logs to the network"):
            result = await self.run(lambda plan: [step for step in plan.steps if step.is_refit and step.segment in due])
        for error in result.failed.values():
            raise error

    async def _was_widened(self, step: Step) -> bool:
        """Whether it is a room that has the target's parity by now. Its holders widen it without being asked."""
        with suppress(DDSError):
            entry = await self.ledger.find(SEGMENTS, step.segment)
            if entry is not None and entry.room and entry.loss_tolerance >= step.target.geometry.m:
                target = contract_id(self.network.key.public, step.target.contract_name)
                return all(each.contract != target for each in entry.sponsors)  # otherwise this step moved it, and then failed
        return False

    async def _read_terms(self) -> HomeTerms:
        notes = await asyncio.to_thread(upgradable_contents, self.catalog)
        return await load_terms(self.network, self.catalog, self.ledger, notes)

    async def _allow_widening(self, found: HomeTerms, failed: dict[CID, DDSError]) -> int:
        """Consent to widening segments that predate the renewal budget or have just moved. Returns their number."""
        from dds.client.maintenance.repair.segment import open_stored

        narrow, allowed = without_consent(found), 0
        budget = await self.ledger.find(RENEWAL_BUDGETS, self.network.key.public) if narrow else None
        for each in narrow if budget is not None and budget.limit else ():
            try:
                stored = await open_stored(self.network, self.ledger, each.segment)
                await allow_widening(self.network, self.ledger, each.entry.sponsors[0].contract, stored)
            except DDSError as error:
                failed.update({note.cid: error for note in each.contents})
            else:
                allowed += 1
        return allowed

    async def _move(self, step: Step, journal: UpgradeJournal) -> None:
        key, name = self.network.key, step.target.contract_name
        books = await read_books(self.ledger, key.public, [step.segment], self.network.now_ms)
        entry, note = books.segments[step.segment], await asyncio.to_thread(self.catalog.content, step.contents[0].cid)
        if entry is None or note is None or obstacle(books, entry):
            raise UnavailableError("its terms changed during the upgrade", hint="run it again")
        (sponsor,) = entry.sponsors
        source = books.contracts[sponsor.contract]
        payment = PutPayment(self.ledger, key, name, step.target.geometry, "", None, accept)
        # It keeps its contract and its end, so the journal only names the segment.
        handover = Handover(step.segment, sponsor.contract, b"", 0, 0, 0, 0, 0, renews=source.renews)
        payment.term = str(max(1, sponsor.end_epoch - books.epoch - 1))
        payment.contract = sponsor.contract
        payment.keeps_end = True
        await asyncio.to_thread(journal.write, handover)
        spool = self.home.spool_dir
        await Move(
            self.network, self.catalog, spool, note, step.target, payment, progress=self.progress, only=step.segment
        ).run()
        if entry.tiering is not None and entry.tiering.after_epochs:  # the move has ended its consent to archiving
            from dds.client.maintenance.tiering.consent import AutoTiering

            archive = ARCHIVES.get(self.home.client_config().archive)
            await AutoTiering(self.network, self.catalog, self.ledger, archive, 0).allow_again(
                step.segment, entry.tiering.after_epochs
            )

    async def _finish(self, journal: UpgradeJournal, target: Target | None = None) -> None:
        handover = await asyncio.to_thread(journal.read)
        if handover is not None:
            if not handover.target or await complete_handover(self.ledger, self.network.key, handover):
                await self._note_classes(SegmentID(handover.segment), target)
            await asyncio.to_thread(journal.clear)

    async def _note_classes(self, moved: SegmentID, target: Target | None) -> None:
        """Content is listed in the class of its weakest segment."""
        notes = await asyncio.to_thread(upgradable_contents, self.catalog)
        needs = await needs_of_home(self.network, self.catalog, notes)
        users = [note for note in notes if moved in needs.get(note.cid, ())]
        books = await read_books(self.ledger, self.network.key.public, [each for note in users for each in needs[note.cid]])
        await asyncio.to_thread(self._forget_stale, moved, books.segments.get(moved))
        aimed_at = [] if target is None else [Tier(target.class_name, *target.geometry)]
        for note in users:
            stripes = [entry.stripes[0] for segment in needs[note.cid] if (entry := books.segments[segment])]
            if not stripes or (tier := weakest_tier(stripes, aimed_at)) is None:
                continue
            await asyncio.to_thread(self.catalog.note_move, note.cid, tier, self.network.now_ms(), note.holders)

    def _forget_stale(self, segment: SegmentID, entry: Segment | None) -> None:
        """After a crash the catalog may still have the old encoding."""
        cached = self.catalog.segment(segment)
        known = None if cached is None else open_segment(cached.encoding_raw, segment, self.network.name)
        if entry is not None and known is not None and sha256(known.record.encode()) != entry.encoding_hash:
            self.catalog.forget_segment(segment)
