"""Compacts a home: repacks live data, switches objects to their new manifests, and releases unused segments.

    store and check the new segment -> record the new manifests; objects need old and new -> publish them
                                    -> objects need only the new -> release the old

Every intermediate state is readable and paid for, and the next run resumes from it. Source: docs/spec/compaction.md.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from dds.client.discovery.annotations import indexed_keys
from dds.client.discovery.network import Network
from dds.client.maintenance.compaction.other_homes import (
    for_each,
    later_manifests,
    learn_manifest,
    learn_segment,
    segments_of,
)
from dds.client.maintenance.compaction.repack import Repacked, Repacking, changed
from dds.client.maintenance.compaction.usage import (
    UNFINISHED,
    Job,
    Survey,
    may_hold_dead,
    needed_ends,
    plan_jobs,
    survey,
    unmeasured,
)
from dds.client.objects.home_terms import MANIFESTS_PATIENCE_S, HomeTerms, all_contents, contents_near, load_terms
from dds.client.objects.planner import Planner, holders_of, layouts_unknown, unread_names
from dds.client.objects.removal import unused_rent
from dds.client.objects.segment_lock import changing_segments, only_compaction
from dds.client.objects.settling import shares_catalog
from dds.client.payment.books import find_all, read_books
from dds.client.payment.headroom import Purpose, storing_for
from dds.client.payment.holds import holding
from dds.client.payment.offers import Confirm, accept
from dds.client.results import Progress
from dds.client.transfer.manifest import require_enough, spread_manifest
from dds.ledger.records import ACCOUNTS, CONTRACTS, SEGMENTS, Course
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.unattended import Unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.text import counted
from dds.primitives.units import GIB, MIB
from dds.protocol.compaction import CompactionResult
from dds.protocol.erasure import BATCH_MS, PURGE_WITHIN_MS
from dds.protocol.keeping import running
from dds.protocol.keeping_plan import Stays
from dds.protocol.replacement import may_replace, obstacle, paying
from dds.protocol.terms import LedgerSnapshot
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.term_records import DAY_MS, Need
from dds.storage.disk.database import damaged_copies
from dds.storage.fragments.manifest_order import parse_stored
from dds.wire.manifest import INLINE_BODY_BYTES_MAX, Manifest

AFTER_REMOVAL_BYTES_MAX: Final = 64 * MIB  # copied while the user waits for a removal
NEAR_OBJECTS_MAX: Final = 4000  # examined after a removal; the daemon examines all
DAEMON_BYTES_MAX: Final = GIB  # copied per round: within the nodes' default free allowance
UNLIMITED_BYTES: Final = 1 << 62
LOCK_WAIT_S: Final = 30.0  # for puts that started during the copy
UNREGISTERED_KEPT_MS: Final = DAY_MS  # kept in the journal, since a registration sent before a crash may still reach the ledger


@dataclass(slots=True)
class Compaction:
    """One compaction. Call `run` once."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    spool_dir: Path
    bytes_max: int = UNLIMITED_BYTES  # the most live data to copy
    only_home: bool = False  # the owner states that no other home stores with this key
    pay: Confirm = accept  # confirms the quote for each new segment
    progress: Callable[[Progress], None] = lambda progress: None
    inline_body_bytes_max: int = INLINE_BODY_BYTES_MAX
    purge: bool = False  # repack every segment with dead blocks, even if that saves nothing
    due: Collection[SegmentID] = ()  # the same for these segments, from `catalog.removed`
    _problems: list[str] = field(default_factory=list)
    _examined: set[SegmentID] = field(default_factory=set)  # of those that are due
    _to_purge: dict[SegmentID, str] = field(default_factory=dict)  # with the reason to give if one is left

    async def plan(self) -> CompactionResult:
        """Return what `run` would do, without changing anything on the network. Raises as `run`."""
        found, jobs = await self._jobs(None)
        if jobs:
            await self._require_only_home(found)
        return self._result(jobs)

    async def doubtful(self, segments: Collection[SegmentID]) -> set[SegmentID]:
        """Those that a purge in the next days may have to leave alone. Unlike `plan`, it reads no manifest."""
        catalog, account, late_ms = self.catalog, self.network.key.public, self.network.now_ms() + PURGE_WITHIN_MS
        books = await read_books(self.ledger, account, sorted(segments), self.network.now_ms)
        is_shared, funds = await asyncio.to_thread(shares_catalog, catalog), await self.ledger.find(ACCOUNTS, account)
        spendable = min(0 if funds is None else funds.balance, await Unattended(catalog.path, "purging removed data").left())
        if spendable <= unused_rent(books, segments) or await asyncio.to_thread(lambda: bool(damaged_copies(catalog.path))):
            return set(segments)
        if not is_shared and await self._count_unknown(books) > 0:
            return set(segments)

        def is_hindered(at: SegmentID) -> bool:
            ends = catalog.terms.ends(catalog.terms.users([at])[0][at]).values()
            return bool(obstacle(books, books.segments[at], books.contracts)) or (
                any(each.contract in books.endowments for each in paying(books.segments[at]))
                or any(each.ends_ms < late_ms for each in ends)
            )

        hindered = await asyncio.to_thread(lambda: set(filter(is_hindered, segments)))
        return hindered | await replace(self._planner(), is_shared=is_shared).relied_on_elsewhere(books, segments)

    async def run(
        self, near: Collection[SegmentID] | None = None, confirm: Callable[[CompactionResult], bool] = lambda plan: True
    ) -> CompactionResult:
        """Compact. `near` limits it to objects that need one of these segments. Failed repacks are reported in the result.

        Raises:
            InputError: the plan was declined. UnavailableError: the home is busy, or another home may rely on its segments.
            RemoteError: the ledger is unreachable.
        """
        began_ms = self.network.now_ms()
        result = await self._run(near, confirm)
        if self.due and not result.problems:
            left = await asyncio.to_thread(self.catalog.terms.needed, self._to_purge)
            blocked = [each for each in left if self._to_purge[each] != UNFINISHED or not result.segments_before]
            await asyncio.to_thread(self.catalog.removed.settle, self._examined - left, blocked, began_ms, began_ms + BATCH_MS)
        return result

    @storing_for(Purpose.REPACK)
    async def _run(self, near: Collection[SegmentID] | None, confirm: Callable[[CompactionResult], bool]) -> CompactionResult:
        async with only_compaction(self.catalog):
            with surviving_outages():
                await self._publish_pending()
                found, jobs = await self._jobs(near)
                if not jobs and not await asyncio.to_thread(self.catalog.compaction.retiring):
                    return self._result([])
                async with changing_segments(self.catalog, LOCK_WAIT_S if self.due else 0):
                    await self._require_only_home(found)
                if jobs and not confirm(_totals(jobs)):
                    raise InputError("nothing was compacted", hint="confirm with --yes")
                async with holding(self.catalog):
                    done = [job for job in jobs if await self._try(job, found)]
                return self._result(done, await self._release())

    def _result(self, jobs: Sequence[Job], released: int = 0) -> CompactionResult:
        done = {each.segment_id for job in jobs for each in job.repack.sources}
        left = Counter(why for segment, why in self._to_purge.items() if segment not in done)
        notes = [f"{counted(count, 'segment')} may still hold removed data: {why}" for why, count in left.items()]
        problems = list(dict.fromkeys(self._problems))
        return replace(_totals(jobs), released=released, problems=problems, unpurged=left.total(), notes=notes)

    # -- planning ---------------------------------------------------------------------------------------------------------

    async def _read_terms(self, near: Collection[SegmentID] | None) -> HomeTerms:
        """Of all objects, or of those that may need these segments."""
        catalog = self.catalog
        notes = await asyncio.to_thread(lambda: all_contents(catalog) if near is None else contents_near(catalog, near))
        return await load_terms(self.network, catalog, self.ledger, notes)

    def _around(self, near: Collection[SegmentID]) -> set[SegmentID]:
        """Return all segments of the objects that need these. Those with the fewest objects come first, up to a limit."""
        objects = set[CID]()
        for users in sorted(self.catalog.terms.users(sorted(near))[0].values(), key=len):
            if len(objects) < NEAR_OBJECTS_MAX:
                objects.update(users)
        return {segment for needs in self.catalog.terms.needs(sorted(objects)).values() for segment in needs}

    async def _jobs(self, near: Collection[SegmentID] | None) -> tuple[HomeTerms, list[Job]]:
        only = None if near is None else await asyncio.to_thread(self._around, near)
        found = await self._read_terms(only)
        seen = await survey(self.network, self.catalog, found, MANIFESTS_PATIENCE_S, only)
        if await self._learn(found, seen, None if near is None else MANIFESTS_PATIENCE_S):
            seen = await survey(self.network, self.catalog, found, MANIFESTS_PATIENCE_S, only)
        if found.books is not None:
            seen.ends = await asyncio.to_thread(needed_ends, self.catalog, found.books, found.needs)
        if (self.purge or self.due) and found.books is not None:
            self._examined = set(self.due) - (await asyncio.to_thread(self.catalog.terms.needed, self.due) - seen.users.keys())
            self._to_purge = {at: why for at, why in may_hold_dead(found.books, seen).items() if self.purge or at in self.due}
            for cid in await asyncio.to_thread(self.catalog.compaction.switching):
                self._leave(found.needs.get(cid, ()), UNFINISHED)
        jobs = await asyncio.to_thread(plan_jobs, found, seen, self.bytes_max, self._to_purge)
        checked: set[SegmentID] = set()
        while unchecked := {each.segment_id for job in jobs for each in job.repack.sources} - checked:
            assert found.books is not None
            checked |= unchecked
            if claimed := await self._claimed(found.books, unchecked):
                self._leave(claimed, "another home of this key may rely on the data")
                seen.live = {each: live for each, live in seen.live.items() if each not in claimed}
                jobs = await asyncio.to_thread(plan_jobs, found, seen, self.bytes_max, self._to_purge)
        if jobs and (unread := unread_names(found, self.network.now_ms())):  # fail before anything is paid
            raise layouts_unknown(unread, "nothing was repacked")
        return found, jobs

    async def _learn(self, found: HomeTerms, seen: Survey, timeout_s: float | None) -> bool:
        """Fetch the manifests and encodings that the survey lacked, and return whether it lacked any."""
        network, catalog, books = self.network, self.catalog, found.books
        if books is None or catalog.refusal:
            return False
        entries = {each: entry for each in unmeasured(books, seen) if (entry := books.segments[each])}
        if not (
            self.only_home or await asyncio.to_thread(shares_catalog, catalog)
        ):  # blocks that seem dead may be another home's
            entries = {each: entry for each, entry in entries.items() if each in seen.live}
        known = {*seen.manifest_bytes, *await asyncio.to_thread(catalog.compaction.switching)}
        notes = {note.cid: note for each in entries for note in seen.users[each] if note.cid not in known}
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await for_each(entries.items(), lambda each: learn_segment(network, catalog, self.ledger, *each))
                await for_each(notes.values(), lambda note: learn_manifest(network, catalog, note, found.needs[note.cid]))
        return bool(entries)

    def _leave(self, segments: Iterable[SegmentID], why: str) -> None:
        self._to_purge |= dict.fromkeys(self._to_purge.keys() & set(segments), why)

    async def _claimed(self, books: LedgerSnapshot, segments: Collection[SegmentID]) -> set[SegmentID]:
        """Return the segments that another home of this identity relies on, or whose holders do not answer."""
        found = await (planner := self._planner()).relied_on_elsewhere(books, segments)
        self._note_silent(planner)
        return found

    def _note_silent(self, planner: Planner) -> None:
        if planner.silent:
            self._problems.append(
                f"too few holders of {counted(len(planner.silent), 'segment')} say whether another home needs it"
            )

    def _planner(self) -> Planner:
        return Planner(self.ledger, self.network.key, self.catalog, self.network, only_home=self.only_home)

    async def _require_only_home(self, found: HomeTerms) -> None:
        """Homes with one key pay from the same contracts, so the ledger cannot tell which of them needs a segment.

        Raises:
            UnavailableError: a contract pays for segments unknown to this home, or the catalog may have lost content.
        """
        if kept := await asyncio.to_thread(damaged_copies, self.catalog.path):
            raise UnavailableError(
                "the catalog was rebuilt after damage: compaction could remove content that it no longer lists",
                hint=f"add the missing content again (see dds doctor), then move {kept[-1].name} out of the home",
            )
        if self.only_home or found.books is None:
            return
        if (unknown := await self._count_unknown(found.books)) > 0:
            raise UnavailableError(
                f"this key pays for {counted(unknown, 'segment')} that this home does not know: another home may need what "
                "compaction would remove",
                hint="run 'dds catalog sync' in the other homes. If no other home stores with this key: "
                "dds compact --only-home",
            )

    async def _count_unknown(self, books: LedgerSnapshot) -> int:
        """Count the key's sponsorships of segments that this home has never used. A released segment is not looked up again
        before its last epoch ends, so the cost does not grow with the number of versions. What any home has released is not
        counted, or a repack would wait for its notice.
        """
        journal = self.catalog.compaction
        used, forgotten, leaving = await asyncio.to_thread(
            lambda: (self.catalog.segment_ids() | set(journal.retiring()), journal.forgotten(), journal.leaving(books.epoch))
        )
        uncancelled = {each for each, contract in books.contracts.items() if contract.cancelled_epoch < 0}
        ours = {(segment, contract) for segment, contract in leaving if contract in uncancelled and segment not in used}
        asked = list((used | forgotten) - {segment for segment, _ in ours})
        contracts = await find_all(self.ledger, CONTRACTS, list(books.contracts))  # read first, so a later end hides nothing
        entries = dict(zip(asked, await find_all(self.ledger, SEGMENTS, asked), strict=True))
        paid = [
            (segment, each)
            for segment, entry in entries.items()
            if entry
            for each in entry.sponsors
            if each.contract in books.contracts
        ]
        if not self.catalog.refusal:
            released = [(segment, each.contract, each.end_epoch) for segment, each in paid if each.course == Course.LEAVING]
            await asyncio.to_thread(journal.note_leaving, released, books.epoch)
            await asyncio.to_thread(journal.prune, [segment for segment, entry in entries.items() if entry is None])
        sponsored: int = sum(each.staying_segments for each in contracts if each is not None)
        return sponsored - sum(not each.has_notice for _, each in paid)

    # -- switching --------------------------------------------------------------------------------------------------------

    async def _try(self, job: Job, found: HomeTerms) -> bool:
        assert found.books is not None
        parts = self.network, self.catalog, self.ledger, self.spool_dir, job, found.books.contracts[job.contract]
        try:
            holders = await holders_of(self.network, self.ledger, found.books, [each.segment_id for each in job.repack.sources])
            indexed = await indexed_keys(self.network, holders)
            dates = await self._dates_to_replace(job.contents)
            repacked = await Repacking(*parts, self.pay, self.progress, self.inline_body_bytes_max, indexed, dates).run()
            async with changing_segments(self.catalog, LOCK_WAIT_S):
                await self._require_unchanged(job, repacked)
                await self._require_only_home(found)  # of two homes that repack at once, one sees the other's new segment
                change = repacked.switches, repacked.target, repacked.blocks, self.network.now_ms()
                await asyncio.to_thread(self.catalog.compaction.begin, *change)
        except DDSError as error:
            self._problems.append(error.message)
            return False
        return await self._publish_pending()

    async def _dates_to_replace(self, notes: Sequence[ContentNote]) -> dict[CID, int]:
        """Return the dates of manifests that are later than the catalog's, but name the same segments or released ones.

        Raises:
            UnavailableError: another home has stored one of the objects elsewhere.
        """
        network, dates = self.network, dict[CID, int]()

        async def check(note: ContentNote) -> None:
            if (known := parse_stored(await asyncio.to_thread(self.catalog.care.manifest, note.cid))) is None:
                raise changed()
            for later in await later_manifests(network, known, note.holders):
                others = list(await segments_of(network, later) - await segments_of(network, known))
                if others and not self.only_home and all(map(paying, await find_all(self.ledger, SEGMENTS, others))):
                    raise _overtaken(note)
                dates[note.cid] = max(later.created_ms, dates.get(note.cid, 0))

        await for_each(notes, check)
        return dates

    async def _require_unchanged(self, job: Job, repacked: Repacked) -> None:
        """Check that no object changed during the copy, and that the new segments are as safe, and paid long enough."""
        sources = [each.segment_id for each in job.repack.sources]
        before = {each.content: each.before for each in repacked.switches}
        segments = [*sources, *repacked.stored, *(at for each in before.values() for at in each)]
        books = await read_books(self.ledger, self.network.key.public, segments, self.network.now_ms)
        end = max((await asyncio.to_thread(needed_ends, self.catalog, books, before)).values())
        is_kept = all(
            paying(books.segments[old]) and may_replace(books, new, old, end) for old in sources for new in repacked.stored
        )

        def is_same() -> bool:
            needs = self.catalog.terms.needs([each.content for each in repacked.switches])
            pending = set(self.catalog.compaction.switching())
            return all(
                each.content not in pending
                and needs.get(each.content) == each.before
                and self.catalog.care.manifest(each.content) == repacked.replaced[each.content]
                for each in repacked.switches
            )

        if not is_kept or not await asyncio.to_thread(is_same):
            raise changed()

    async def _publish_pending(self) -> bool:
        """Publish the pending manifests and return whether all succeeded. Until then an object also needs its old segments."""
        pending = await asyncio.to_thread(self.catalog.compaction.switching_to)
        if not pending:
            return True
        needs, retiring = await asyncio.to_thread(
            lambda: (self.catalog.terms.needs(pending), self.catalog.compaction.retiring())
        )
        segments = [segment for cid in pending for segment in needs.get(cid, ())]
        books = await read_books(self.ledger, self.network.key.public, segments, self.network.now_ms)
        holders, published = await holders_of(self.network, self.ledger, books, segments), []

        def former_needs(cid: CID) -> dict[SegmentID, Need]:
            """Without the segments of the last repack, whose own end must not count as the object's."""
            manifest = parse_stored(self.catalog.care.manifest(cid))
            meta = {row.segment_id for row in (manifest.meta.segments if manifest else ())}
            target = max((pending[cid] - meta) & retiring.keys(), key=retiring.__getitem__, default=None)
            return {at: need for at, need in needs[cid].items() if at != target and at not in meta}

        ends = await asyncio.to_thread(lambda: needed_ends(self.catalog, books, {cid: former_needs(cid) for cid in needs}))

        async def publish(cid: CID) -> None:
            changing = needs.get(cid, {}).keys() & retiring.keys()
            old, new = changing - pending[cid], max(changing & pending[cid], key=retiring.__getitem__, default=None)
            if old and new and not any(may_replace(books, new, weakest, ends[cid]) for weakest in old):
                self._problems.append(
                    f"{cid_text(cid)} was renewed, endowed or moved during its repack, so both copies stay: renew it, or "
                    "put it again"
                )
                return
            try:
                await self._publish(cid, needs.get(cid, {}), holders, retiring)
                published.append(cid)
            except UnavailableError as error:
                self._problems.append(error.message)

        await for_each(pending, publish)
        await asyncio.to_thread(self.catalog.compaction.finish, published)
        return len(published) == len(pending)

    async def _publish(
        self,
        cid: CID,
        needs: Mapping[SegmentID, Need],
        holders: Mapping[SegmentID, Sequence[NodeID]],
        retiring: Collection[SegmentID],
    ) -> None:
        """Send the new manifest to its holders, and to nodes that may have the old one, which it replaces.

        Raises:
            NotEnoughNodes: fewer nodes keep it than a put requires. UnavailableError: one has a later manifest.
        """
        note, raw = await asyncio.to_thread(lambda: (self.catalog.content(cid), self.catalog.care.manifest(cid)))
        manifest = parse_stored(raw)
        if note is None or raw is None or manifest is None:  # removed since
            return
        rows = {row.segment_id: row for row in (*manifest.body.segments, *manifest.meta.segments)}
        places = [*_anchors(manifest), *(each for each in needs if each in retiring)]
        current = {each: holders.get(each) or (rows[each].holders if each in rows else ()) for each in places}
        nodes = list(dict.fromkeys([*(node for each in places for node in current[each]), *note.holders]))
        took = await spread_manifest(self.network, raw, nodes)
        refusing = [node for node in nodes if node not in took]
        if not self.only_home and await later_manifests(self.network, manifest, refusing):
            raise _overtaken(note)
        lasting = {node for each in places if each in rows for node in current[each]}
        keepers = [node for node in took if node in lasting]
        m = min((need.n - need.k for need in needs.values()), default=len(lasting) - 1)
        require_enough(keepers, m, f"the new manifest of {note.name}")
        await asyncio.to_thread(self.catalog.note_keepers, cid, keepers)
        await self.network.announce(cid, keepers)

    # -- releasing --------------------------------------------------------------------------------------------------------

    async def _release(self) -> int:
        """End the rent of the journal's segments that no object needs, and return their number."""
        journal, now_ms = self.catalog.compaction, self.network.now_ms()
        async with changing_segments(self.catalog, LOCK_WAIT_S):
            retiring = await asyncio.to_thread(journal.retiring)
            planned = await (planner := self._planner()).for_segments(retiring)
            self._note_silent(planner)
            books = planned.books
            needed = planned.records.needed
            claimed = planned.plan.kept(Stays.ELSEWHERE)  # a claim may be new
            unused = retiring.keys() - needed - claimed
            await asyncio.to_thread(self.catalog.keeping.vacate, unused)  # also a new segment that no object has moved to
            if shares_catalog(self.catalog) and not self.only_home:  # its entries on the network still need them
                ended = {each for each in planned.ending if running(books, each)}
            else:
                ended = await planner.release(unused)

            def note() -> None:
                late = {at for at in unused if not books.segments.get(at) and now_ms - retiring[at] < UNREGISTERED_KEPT_MS}
                journal.settle(retiring.keys() - late - claimed - (needed if journal.switching() else set()))

            await asyncio.to_thread(note)
        return len(ended)


def _overtaken(note: ContentNote) -> UnavailableError:
    return UnavailableError(f"another home of this key has stored {note.name} again: run 'dds catalog sync' there first")


def _anchors(manifest: Manifest) -> list[SegmentID]:
    """Return the segments whose holders keep a manifest (docs/spec/manifest.md, "Reconciling")."""
    body = manifest.meta if manifest.sections else manifest.body
    return [body.segments[at].segment_id for at in (body.runs[-1].segment, 0, -1)]


def _totals(jobs: Sequence[Job]) -> CompactionResult:
    repacks = [job.repack for job in jobs]
    return CompactionResult(
        contents=list(dict.fromkeys(note.cid for job in jobs for note in job.contents)),
        segments_before=sum(len(each.sources) for each in repacks),
        segments_after=len(repacks),
        copied_bytes=sum(each.live_bytes for each in repacks),
        fragment_bytes_before=sum(source.paid_bytes for each in repacks for source in each.sources),
        fragment_bytes_after=sum(each.fragment_bytes for each in repacks),
        cost=sum(each.cost for each in repacks),
        saving=sum(each.saving for each in repacks),
        cost_max=sum(job.cost_max for job in jobs),
    )
