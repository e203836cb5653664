"""The daily check: cancels the release of anything that a live object needs, and says what it has covered.

    walk, and note what is released or incomplete -> wait -> walk again -> cancel what both have found -> correct its cause

A removal reaches the ledger before the catalog, and a writer may move on during a walk. So an object must be live after its
release was seen. protocol/daily_check.py decides, and watch.py schedules. Source: docs/spec/daily-check.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from dds.client.alerts.notices import leave_notice
from dds.client.discovery.upkeep import upkeep
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.objects.home_terms import load_terms
from dds.client.objects.settling import doubt_unkept, settle_unshared
from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.client.payment.holds import holding, releasing_segments
from dds.client.read.dag_check import blocks_of
from dds.client.session import ClientSession
from dds.client.undo.correcting import Corrections, Rebuilt
from dds.client.undo.intent import was_on_purpose
from dds.client.undo.live import Live, LiveObjects
from dds.client.undo.served import SEGMENTS_AT_ONCE, ServedCopies
from dds.ledger.records import SponsorEntry
from dds.ledger_client.spending import separately
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, NotFoundError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.text import and_more, counted
from dds.protocol.daily_check import Copy, cover_of, ends_early, is_whole, live_copy, released_entries, released_in
from dds.protocol.terms import Wish
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.homes.catalog_mode import catalog_mode

CANCELLED: Final = "release-cancelled"  # codes of notices
NOT_CANCELLED: Final = "release-pending"
SHORT: Final = "term-short"
INCOMPLETE: Final = "manifest-incomplete"
SETTLE_S: Final = 150.0  # for another home to upload its removal
READ_DAILY_MAX: Final = 2000  # a home with more objects reads each manifest again after 1/4 to 1/2 of the notice period
URGENT_MS: Final = 2 * DAY_MS  # before a notice ends: the data is then kept even if another home may have removed it
GAPS_NAMED_MAX: Final = 3
TRY_AGAIN: Final = "try again before its notice ends: dds doctor"


@dataclass(slots=True)
class Coverage:
    objects: int = 0  # compared with the ledger; packs, heads and logs count too
    remembered: int = 0  # those of them whose manifest was read on an earlier day
    sites: int = 0
    stores: int = 0
    ended: int = 0  # objects that are no longer paid for
    cancelled: int = 0  # segments whose release was cancelled
    unknown: int = 0  # objects, heads and indexes that could not be checked or kept
    unregistered: int = 0  # those of them that the ledger has lost before their dates
    gaps: list[str] = field(default_factory=list)  # the first unknown ones, each with its reason
    postponed: int = 0  # unknown ones for which there was no time
    incomplete: int = 0  # objects whose manifest lacked blocks
    short: int = 0  # objects that are paid for less time than was promised

    def miss(self, why: str) -> None:
        self.unknown += 1
        self.gaps = [*self.gaps, why][:GAPS_NAMED_MAX]

    def text(self) -> str:
        parts = [
            f"compared {counted(self.objects, 'object')}, {counted(self.sites, 'site')} and {counted(self.stores, 'store')} "
            "with the ledger"
        ]
        if self.remembered:
            parts.append(f"{counted(self.remembered, 'manifest')} came from earlier checks")
        if self.ended:
            parts.append(f"no longer paid for: {counted(self.ended, 'object')}")
        if self.cancelled:
            parts.append(f"cancelled the removal of {counted(self.cancelled, 'segment')}")
        if self.incomplete:
            parts.append(f"found {counted(self.incomplete, 'incomplete manifest')}")
        if self.short:
            parts.append(f"paid for less time than was promised: {counted(self.short, 'object')}")
        if self.unknown:
            parts.append(f"{self.unknown:,} unknown ({'; '.join(self.gaps)})")
        elif not (self.cancelled or self.incomplete):
            parts.append("nothing that they need is being removed")
        return "; ".join(parts)


@upkeep
async def check_releases(
    client: ClientSession, *, settle_s: float = SETTLE_S, reading_s: float = inf, walk_s_max: float = inf
) -> Coverage | None:
    """Returns None if the network has no notice periods. After `reading_s`, unread manifests are left to the next check.
    `walk_s_max` also ends what has begun, unless there is something to rescue. Such a check rereads no recent manifest.

    Raises:
        RemoteError, UnavailableError: the ledger is unreachable. ConfigError: the home is read-only.
    """
    network = client.network
    if (ledger := network.configured_ledger()) is None:
        return None
    books = await read_books(ledger, network.key.public, [], network.now_ms)
    client.catalog.check_writable()
    with separately():
        await _run_plan(client, reading_s)  # first, so that the check sees what it has released
        return await _Check(client, books.notice_epochs * books.params.epoch_ms, reading_s, walk_s_max).run(settle_s)


async def _run_plan(client: ClientSession, reading_s: float) -> None:
    with suppress(DDSError, TimeoutError):  # the check relies on none of it, and reports what stays short
        async with asyncio.timeout(None if reading_s == inf else reading_s):
            await doubt_unkept(client.network, client.catalog, client.ledger())
    if await asyncio.to_thread(client.catalog.keeping.has_work, client.network.now_ms()):
        await _settle(client)


async def _settle(client: ClientSession) -> None:
    if catalog_mode(client.home).is_on:
        await client.catalog_sync.sync_unattended()
    else:
        await settle_unshared(client.network, client.catalog, client.ledger())


class _Wrong(NamedTuple):
    copy: Copy  # the one that must stay
    released: set[SegmentID]
    rebuilt: Rebuilt | None = None  # its manifest, if nodes serve an incomplete one


class _Check:
    def __init__(self, client: ClientSession, notice_ms: int, reading_s: float, walk_s_max: float) -> None:
        self._client = client
        self._network = client.network
        self._records = client.catalog.checks
        self._remember_ms = notice_ms // 2
        now_s = asyncio.get_running_loop().time()
        self._deadline_s = now_s + reading_s
        self._walk_ends_s = None if walk_s_max == inf else now_s + walk_s_max
        self._reads_end_s = None if walk_s_max == inf else now_s + walk_s_max / 2  # the rest is for the ledger
        self._corrections = Corrections(client)
        self._is_corrected = False
        self._coverage = Coverage()
        self._suspects: dict[CID, set[SegmentID]] = {}  # with the released segments that each needs
        self._short: list[Live] = []
        self._incomplete: set[CID] = set()  # suspects whose manifest lacks blocks
        self._spare: dict[CID, set[SegmentID]] = {}  # rescued earlier, and not yet seen to be needed still

    async def run(self, settle_s: float) -> Coverage:
        coverage = self._coverage
        await asyncio.to_thread(self._records.forget_served, self._network.now_ms() - self._remember_ms)
        await asyncio.to_thread(self._records.forget_complete)
        if self._walk_ends_s is None and await asyncio.to_thread(self._records.count_served) <= READ_DAILY_MAX:
            self._remember_ms = 0
        self._spare = await asyncio.to_thread(self._records.rescued)
        live = LiveObjects(self._client)
        try:
            async with asyncio.timeout_at(self._walk_ends_s), aclosing(live.pages()) as pages:
                doubts = await self._client.refresh_catalog(to_list=True)
                async for page in pages:
                    await self._examine(page)
        except TimeoutError:
            coverage.postponed += 1
            doubts = ["there was no time left for the rest"]
        coverage.sites = live.sites
        coverage.stores = live.stores
        coverage.ended += live.ended
        for gap in [*doubts, *live.gaps]:
            coverage.miss(gap)
        has_spare = any(self._spare.values()) and not (doubts or live.gaps)
        if has_spare:
            await asyncio.to_thread(self._client.catalog.database.batch, "recording the daily check", self._end_rescues)
        if self._suspects:
            await asyncio.sleep(settle_s)
            await self._walk_again()
        if has_spare or self._is_corrected:
            await _settle(self._client)
        await self._tell_short()
        return coverage

    # -- the first walk -----------------------------------------------------------------------------------------------------

    async def _examine(self, page: Sequence[Live]) -> None:
        """Most objects need one manifest, or none. Only one that does not seem to be paid for has all its holders asked."""
        served = self._served()
        remembered = await asyncio.to_thread(self._remembered, page)
        read: dict[CID, Collection[SegmentID]] = {}
        doubtful = [each for each in page if each.content in self._spare]

        async def read_first(live: Live) -> None:
            if asyncio.get_running_loop().time() > self._deadline_s:
                self._postpone(live)
                return
            try:
                async with asyncio.timeout_at(self._reads_end_s):
                    segments = await served.first(live)
            except TimeoutError:
                self._postpone(live)
                return
            except DDSError as error:
                self._unread(live, error)
                return
            if segments is None:
                doubtful.append(live)
            else:
                read[live.content] = segments

        async def judge(live: Live) -> None:
            read[live.content] = await self._judge(live, served)

        await for_each(
            [each for each in page if each.content not in remembered and each.content not in self._spare], read_first
        )
        known = {**remembered, **read}
        await served.read_covers(at for each in known.values() for at in each)
        recorded = await asyncio.to_thread(self._client.catalog.terms.needs, known)
        for live in (each for each in page if each.content in known):
            is_paid = all(served.covers[at].is_paid for at in known[live.content])
            if is_paid and not _lacks_segments(recorded.get(live.content), known[live.content]):
                self._coverage.objects += 1
                self._coverage.remembered += live.content in remembered
                needs = recorded.get(live.content, {})
                stripes = {at: needs[at].stripes for at in known[live.content] if at in needs}
                is_promised = live.put_ms and live.promised_ms > self._network.now_ms()  # a listed object's own date
                if is_promised and ends_early(stripes, served.covers, live.promised_ms):
                    self._short.append(live)
            else:
                doubtful.append(live)
        await for_each(doubtful, judge)
        await asyncio.to_thread(self._records.note_served, read, self._network.now_ms())
        await asyncio.to_thread(self._records.note_complete, served.dags.complete)

    def _served(self) -> ServedCopies:
        return ServedCopies(self._network, self._client.ledger(), self._client.catalog)

    def _postpone(self, live: Live) -> None:
        self._coverage.postponed += 1
        self._coverage.miss(f"{live.name}: there was no time left")

    def _remembered(self, page: Sequence[Live]) -> dict[CID, Collection[SegmentID]]:
        now_ms = self._network.now_ms()
        found = self._records.served([each.content for each in page if each.content not in self._spare])

        def is_recent(live: Live) -> bool:
            age_ms = self._remember_ms * (256 + live.content[-1]) // 512  # spreads the reads over several days
            return max(live.put_ms, now_ms - age_ms) < found[live.content].read_ms <= now_ms

        return {each.content: found[each.content].segments for each in page if each.content in found and is_recent(each)}

    async def _judge(self, live: Live, served: ServedCopies) -> Collection[SegmentID]:
        """Note what the object needs of released and of rescued segments. Returns all that it needs, if that is known."""
        try:
            copy, released = await self._needs(live, served)
            if copy is not None and await self._lacks_blocks(copy, served):
                self._incomplete.add(live.content)
                self._suspects[live.content] = released
                self._spare.get(live.content, set()).clear()  # they may have the missing blocks
                return ()
            if copy is not None and not released:
                recorded = await asyncio.to_thread(self._client.catalog.terms.needs, [live.content])
                if _lacks_segments(recorded.get(live.content), copy.stripes):
                    await self._correct(live, copy)
        except DDSError as error:
            self._unread(live, error)
            return ()
        if released:
            self._suspects[live.content] = released
        if copy is not None:
            self._spare.get(live.content, set()).difference_update(copy.stripes)
            self._coverage.objects += 1
        elif live.may_be_gone or 0 < live.promised_ms <= self._network.now_ms():
            self._coverage.ended += 1
        else:
            self._coverage.unregistered += 1
            self._coverage.miss(f"{live.name}: the ledger no longer has all of it")
        return () if copy is None else copy.stripes.keys()

    async def _needs(self, live: Live, served: ServedCopies) -> tuple[Copy | None, set[SegmentID]]:
        """Return the copy that must stay, or None if it is past saving; and its released segments. Raises DDSError."""
        copy = live_copy(await served.every(live), served.covers, live.promised_ms, has_other_payer=live.has_other_payer)
        released = released_in(copy, served.covers, has_other_payer=live.has_other_payer)
        is_contested = bool(released) or live.content in self._spare
        if is_contested and live.may_be_removed and await was_on_purpose(self._client, copy.stripes):
            return Copy({}, is_own=False), set()
        if not is_whole(copy, served.covers) and (live.may_be_gone or not is_contested):
            return None, set()
        return copy, released

    async def _lacks_blocks(self, copy: Copy, served: ServedCopies) -> bool:
        """Only this key's manifest can be corrected, and anybody can publish another that is incomplete."""
        if copy.manifest is None or not copy.is_own or not is_whole(copy, served.covers):
            return False
        with blocks_of(self._network, copy.manifest) as blocks:
            return await served.lacks_blocks(blocks)

    async def _correct(self, live: Live, copy: Copy, rebuilt: Rebuilt | None = None) -> None:
        if copy.manifest is not None and copy.is_own:
            if rebuilt is not None:
                await self._corrections.publish(live, rebuilt)
            await self._corrections.record(live, copy.manifest)
            self._is_corrected = True

    def _unread(self, live: Live, error: DDSError) -> None:
        if isinstance(error, NotFoundError) and (live.may_be_gone or self._was_removed(live)):
            self._coverage.ended += 1
            return
        self._spare.get(live.content, set()).clear()  # it may still need them
        self._coverage.miss(f"{live.name}: {error.message}")

    def _was_removed(self, live: Live) -> bool:
        """A site's head still leads to a version that a user has taken offline."""
        catalog = self._client.catalog
        return live.may_be_removed and bool(catalog.deleted.of(live.content)) and not catalog.references(live.content)

    def _end_rescues(self) -> None:
        """Leave it to the ordinary release whether something else needs these segments."""
        for cid, segments in self._records.rescued().items():
            if spare := self._spare.get(cid):
                self._records.end_rescue([cid])
                self._records.rescue(cid, segments - spare)
                self._client.catalog.keeping.vacate(spare)

    # -- cancelling ---------------------------------------------------------------------------------------------------------

    async def _walk_again(self) -> None:
        async with releasing_segments(self._client.catalog, shared=True):  # waits until a removal here is recorded
            pass
        is_current = not await self._client.refresh_catalog()
        live = LiveObjects(self._client)
        found: dict[Live, _Wrong] = {}
        async with aclosing(live.pages()) as pages:
            async for page in pages:
                found |= await self._confirm([each for each in page if each.content in self._suspects])
        for gap in live.gaps:
            self._coverage.miss(gap)
        wronged = {live: each.released for live, each in found.items() if each.released}
        segments = sorted({at for each in wronged.values() for at in each})
        failures: dict[SegmentID, str] = {}
        for start in range(0, len(segments), SEGMENTS_AT_ONCE):
            some = segments[start : start + SEGMENTS_AT_ONCE]
            try:
                failures |= await self._cancel(some, wronged, is_current=is_current)
            except DDSError as error:
                failures |= dict.fromkeys(some, error.message)
        self._coverage.cancelled = len(segments) - len(failures)
        await asyncio.to_thread(self._tell, wronged, failures)

        async def correct(live: Live) -> None:
            """Not with a stale catalog: a later manifest would undo another home's erasure."""
            wrong = found[live]
            try:
                if wrong.released & failures.keys() or (wrong.rebuilt and not is_current):
                    raise UnavailableError("it is not certain yet that it stays")
                await self._correct(live, wrong.copy, wrong.rebuilt)
            except DDSError as error:
                if wrong.rebuilt is not None:
                    await self._tell_incomplete(live, f"could not be replaced: {error.message}", TRY_AGAIN)
                if not wrong.released & failures.keys():
                    self._coverage.miss(f"{live.name} is not corrected: {error.message}")
            else:
                if wrong.rebuilt is not None:
                    await self._tell_incomplete(live, "was replaced by the daily check", "nothing is lost; report this bug")

        await for_each(found, correct)

    async def _confirm(self, suspects: Sequence[Live]) -> dict[Live, _Wrong]:
        served = self._served()
        found = {}

        async def confirm(live: Live) -> None:
            try:
                copy, released = await self._needs(live, served)
                if copy is not None and live.content in self._incomplete and await self._lacks_blocks(copy, served):
                    found[live] = await self._complete(live, copy, served)
                elif copy is not None and (both := released & self._suspects[live.content]):
                    found[live] = _Wrong(copy, both)
            except DDSError as error:
                self._unread(live, error)

        await for_each(suspects, confirm)
        return found

    async def _complete(self, live: Live, copy: Copy, served: ServedCopies) -> _Wrong:
        """Find the blocks that its manifest lacks. Without them, what is left of it is kept all the same."""
        assert copy.manifest is not None
        self._coverage.incomplete += 1
        rebuilt = None
        try:
            rebuilt = await self._corrections.rebuild(copy.manifest)
        except NotFoundError as error:
            await self._tell_incomplete(live, error.message, "put it again with --dedup off, and report this bug")
        except DDSError as error:
            self._unread(live, error)
            await self._tell_incomplete(live, f"could not be replaced: {error.message}", TRY_AGAIN)
        else:
            with blocks_of(self._network, rebuilt.manifest) as blocks:
                copy = await served.copy(blocks)
        return _Wrong(copy, released_in(copy, served.covers, has_other_payer=live.has_other_payer), rebuilt)

    async def _tell_incomplete(self, live: Live, outcome: str, todo: str) -> None:
        content = cid_text(live.content)
        found = f"the manifest of {live.name} ({content}) lacked blocks, and {outcome}"
        await asyncio.to_thread(leave_notice, self._client.home, INCOMPLETE, found, todo, self._network.now_ms(), about=content)

    async def _cancel(
        self, segments: Sequence[SegmentID], wronged: Mapping[Live, set[SegmentID]], *, is_current: bool
    ) -> dict[SegmentID, str]:
        """Returns why some stay released. `is_current`: the catalog has the removals of all homes."""
        network = self._network
        catalog = self._client.catalog
        books = await read_books(self._client.ledger(), network.key.public, segments, network.now_ms)
        urgent_epoch = books.params.epoch_of(network.now_ms() + URGENT_MS)
        entries = [(at, each) for at in segments for each in released_entries(books, at)]
        waiting = {at for at, each in entries if not is_current and each.end_epoch > urgent_epoch}
        due = set(segments) - waiting

        def protect() -> None:
            for live, needed in wronged.items():
                if needed & due:
                    self._records.rescue(live.content, needed & due)

        # First, so that neither a kill nor the same bug leaves a paid segment without a record.
        await asyncio.to_thread(catalog.database.batch, "recording the daily check", protect)
        executor = Executor(self._client.ledger(), network.key)
        with unattended(catalog.path, "cancelling a release"):
            await executor.take_back(books, [(at, each) for at, each in entries if at in due])
            refused = {at: error.message for at, error in executor.problems.items()}
            try:
                await self._secure([(at, each) for at, each in entries if at in due and at not in refused], wronged)
            except DDSError as error:
                self._coverage.miss(f"what was removed may end before its promised date: {error.message}")
        return refused | dict.fromkeys(waiting, "the catalog cannot be read, and another home may have removed it")

    async def _secure(self, entries: Sequence[tuple[SegmentID, SponsorEntry]], wronged: Mapping[Live, set[SegmentID]]) -> None:
        """Pin what has come back, and extend it where the promise goes beyond what was prepaid. Raises DDSError."""
        network = self._network
        executor = Executor(self._client.ledger(), network.key)
        promised_ms = {at: 0 for at, _ in entries}
        for live, needed in wronged.items():
            for at in needed & promised_ms.keys():
                promised_ms[at] = max(promised_ms[at], live.promised_ms)
        if not catalog_mode(self._client.home).is_on:  # other homes have no other way to know that it is needed
            async with holding(self._client.catalog) as hold:
                await executor.pin(hold, promised_ms)
        books = await read_books(executor.ledger, network.key.public, promised_ms, network.now_ms)
        asked = {
            at: Wish(each.stripes, books.params.epoch_of(promised_ms[at]), each.contract)
            for at, each in entries
            if cover_of(books, at).until_ms < promised_ms[at]
        }
        await executor.pay(books, asked, executor.plan(books, asked))
        if executor.problems:
            raise next(iter(executor.problems.values()))

    def _tell(self, wronged: Mapping[Live, set[SegmentID]], failures: Mapping[SegmentID, str]) -> None:
        home = self._client.home
        now_ms = self._network.now_ms()
        failed = {live: failures[min(left)] for live, each in wronged.items() if (left := each & failures.keys())}
        if kept := [live for live in wronged if live not in failed]:
            found = f"{_named(kept)} was being removed although it is still needed; the daily check has cancelled that"
            todo = "nothing is lost. Unless a removal was interrupted, report this bug; see: dds catalog check"
            leave_notice(home, CANCELLED, found, todo, now_ms)
        for live, why in failed.items():
            self._coverage.miss(f"{live.name} is still being removed: {why}")
        if failed:
            found = f"{_named([*failed])} is being removed although it seems to be needed: {next(iter(failed.values()))}"
            leave_notice(home, NOT_CANCELLED, found, TRY_AGAIN, now_ms)

    async def _tell_short(self) -> None:
        """Report what the plan could not pay for. A recorded need may be of an earlier encoding, so look again."""
        client = self._client
        notes = await asyncio.to_thread(client.catalog.contents_of, [each.content for each in self._short])
        if not notes:
            return
        found = await load_terms(self._network, client.catalog, client.ledger(), notes)
        promised = await asyncio.to_thread(client.catalog.wanted.promised, found.needs)
        assert found.books is not None
        covers = {at: cover_of(found.books, at) for at in found.books.segments}
        stripes = {cid: {at: need.stripes for at, need in each.items()} for cid, each in found.needs.items()}
        if short := [
            each for each in self._short if ends_early(stripes.get(each.content, {}), covers, promised.get(each.content, 0))
        ]:
            self._coverage.short = len(short)
            text = f"{_named(short)} is paid for less time than was promised"
            todo = "to extend it, run: dds catalog check --repair"
            await asyncio.to_thread(leave_notice, client.home, SHORT, text, todo, self._network.now_ms())


def _lacks_segments(recorded: Collection[SegmentID] | None, named: Collection[SegmentID]) -> bool:
    """Whether the home's record is of the same copy as the manifest, and omits a part of it."""
    return recorded is not None and set(recorded) < set(named)


def _named(objects: Sequence[Live]) -> str:
    return "data of " + and_more(f"{objects[0].name} ({cid_text(objects[0].content)})", len(objects))
