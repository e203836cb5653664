"""The daily check: cancels the release of anything that a live manifest needs, and says what it has covered.

    walk, and note what is released -> wait -> walk again -> cancel what both walks have found

A removal reaches the ledger before the catalog, and a writer may move on during a walk. So an object must be live after its
release was seen. protocol/daily_check.py decides, and watch.py schedules. Source: docs/spec/daily-check.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from math import inf
from typing import Final

from dds.client.alerts.notices import leave_notice
from dds.client.discovery.upkeep import upkeep
from dds.client.maintenance.compaction._other_homes import for_each
from dds.client.objects._settling import settle_unshared
from dds.client.payment._executor import Executor
from dds.client.payment._holds import holding, releasing_segments
from dds.client.payment.books import read_books
from dds.client.session import ClientSession
from dds.client.undo.intent import was_on_purpose
from dds.client.undo.live import Live, LiveObjects
from dds.client.undo.served import SEGMENTS_AT_ONCE, ServedCopies
from dds.ledger.records import SponsorEntry
from dds.ledger.versions import Rules
from dds.ledger_client.spending import separately
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.primitives.text import and_more, counted
from dds.protocol.daily_check import cover_of, is_whole, live_copy, released_entries, released_in
from dds.protocol.terms import Wish
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.homes.catalog_mode import catalog_mode

CANCELLED: Final = "release-cancelled"  # codes of notices
NOT_CANCELLED: Final = "release-pending"
SETTLE_S: Final = 150.0  # for another home to upload its removal
READ_DAILY_MAX: Final = 2000  # a home with more objects reads each manifest again after 1/4 to 1/2 of the notice period
URGENT_MS: Final = 2 * DAY_MS  # before a notice ends: the data is then kept even if another home may have removed it
GAPS_NAMED_MAX: Final = 3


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
            parts.append(f"cancelled the release of {counted(self.cancelled, 'segment')}")
        if self.unknown:
            parts.append(f"{self.unknown:,} unknown ({'; '.join(self.gaps)})")
        elif not self.cancelled:
            parts.append("nothing that they need is released")
        return "; ".join(parts)


@upkeep
async def check_releases(client: ClientSession, *, settle_s: float = SETTLE_S, reading_s: float = inf) -> Coverage | None:
    """Returns None if the network has no notice periods. After `reading_s`, unread manifests are left to the next check.

    Raises:
        RemoteError, UnavailableError: the ledger is unreachable. ConfigError: the home is read-only.
    """
    network = client.network
    if (ledger := network.configured_ledger()) is None:
        return None
    books = await read_books(ledger, network.key.public, [], network.now_ms)
    if books.rules < Rules.V10:
        return None
    client.catalog.check_writable()
    with separately():
        return await _Check(client, books.notice_epochs * books.params.epoch_ms, reading_s).run(settle_s)


class _Check:
    def __init__(self, client: ClientSession, notice_ms: int, reading_s: float) -> None:
        self._client = client
        self._network = client.network
        self._records = client.catalog.checks
        self._remember_ms = notice_ms // 2
        self._deadline_s = asyncio.get_running_loop().time() + reading_s
        self._coverage = Coverage()
        self._suspects: dict[CID, set[SegmentID]] = {}  # with the released segments that each needs
        self._spare: dict[CID, set[SegmentID]] = {}  # rescued earlier, and not yet seen to be needed still

    async def run(self, settle_s: float) -> Coverage:
        coverage = self._coverage
        await asyncio.to_thread(self._records.forget_served, self._network.now_ms() - self._remember_ms)
        if await asyncio.to_thread(self._records.count_served) <= READ_DAILY_MAX:
            self._remember_ms = 0
        self._spare = await asyncio.to_thread(self._records.rescued)
        doubts = await self._client.refresh_catalog(to_list=True)
        live = LiveObjects(self._client)
        async with aclosing(live.pages()) as pages:
            async for page in pages:
                await self._examine(page)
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
        if has_spare:
            await self._settle()
        return coverage

    # -- the first walk -----------------------------------------------------------------------------------------------------

    async def _examine(self, page: Sequence[Live]) -> None:
        """Most objects need one manifest, or none. Only one that does not seem to be paid for has all its holders asked."""
        served = ServedCopies(self._network, self._client.ledger())
        remembered = await asyncio.to_thread(self._remembered, page)
        read: dict[CID, Collection[SegmentID]] = {}
        doubtful = [each for each in page if each.content in self._spare]

        async def read_first(live: Live) -> None:
            if asyncio.get_running_loop().time() > self._deadline_s:
                self._coverage.miss(f"{live.name}: there was no time left")
                return
            try:
                segments = await served.first(live)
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
        for live in (each for each in page if each.content in known):
            if all(served.covers[at].is_paid for at in known[live.content]):
                self._coverage.objects += 1
                self._coverage.remembered += live.content in remembered
            else:
                doubtful.append(live)
        await for_each(doubtful, judge)
        await asyncio.to_thread(self._records.note_served, read, self._network.now_ms())

    def _remembered(self, page: Sequence[Live]) -> dict[CID, Collection[SegmentID]]:
        now_ms = self._network.now_ms()
        found = self._records.served([each.content for each in page if each.content not in self._spare])

        def is_recent(live: Live) -> bool:
            age_ms = self._remember_ms * (256 + live.content[-1]) // 512  # spreads the reads over several days
            return max(live.put_ms, now_ms - age_ms) < found[live.content].read_ms <= now_ms

        return {each.content: found[each.content].segments for each in page if each.content in found and is_recent(each)}

    async def _judge(self, live: Live, served: ServedCopies) -> Collection[SegmentID]:
        """Note what the object needs of released and of rescued segments. Returns all that it needs."""
        try:
            needed, released = await self._needs(live, served)
        except DDSError as error:
            self._unread(live, error)
            return ()
        if released:
            self._suspects[live.content] = released
        self._spare.get(live.content, set()).difference_update(needed or ())
        if needed is not None:
            self._coverage.objects += 1
        elif live.may_be_gone or 0 < live.promised_ms <= self._network.now_ms():
            self._coverage.ended += 1
        else:
            self._coverage.unregistered += 1
            self._coverage.miss(f"{live.name}: the ledger no longer has all of it")
        return needed or ()

    async def _needs(self, live: Live, served: ServedCopies) -> tuple[Collection[SegmentID] | None, set[SegmentID]]:
        """Return the object's segments, or None if it is past saving; and the released ones. Raises DDSError."""
        copy = live_copy(await served.every(live), served.covers, live.promised_ms, has_other_payer=live.has_other_payer)
        released = released_in(copy, served.covers, has_other_payer=live.has_other_payer)
        is_contested = bool(released) or live.content in self._spare
        if is_contested and live.may_be_removed and await was_on_purpose(self._client, copy.stripes):
            return (), set()
        if not is_whole(copy, served.covers) and (live.may_be_gone or not is_contested):
            return None, set()
        return copy.stripes.keys(), released

    def _unread(self, live: Live, error: DDSError) -> None:
        if live.may_be_gone and isinstance(error, NotFoundError):
            self._coverage.ended += 1
            return
        self._spare.get(live.content, set()).clear()  # it may still need them
        self._coverage.miss(f"{live.name}: {error.message}")

    def _end_rescues(self) -> None:
        """Leave it to the ordinary release whether something else needs these segments."""
        for cid, segments in self._records.rescued().items():
            if spare := self._spare.get(cid):
                self._records.end_rescue([cid])
                self._records.rescue(cid, segments - spare)
                self._client.catalog.keeping.queue(spare)

    # -- cancelling ---------------------------------------------------------------------------------------------------------

    async def _walk_again(self) -> None:
        async with releasing_segments(self._client.catalog, shared=True):  # waits until a removal here is recorded
            pass
        is_current = not await self._client.refresh_catalog()
        live = LiveObjects(self._client)
        wronged: dict[Live, set[SegmentID]] = {}
        async with aclosing(live.pages()) as pages:
            async for page in pages:
                wronged |= await self._confirm([each for each in page if each.content in self._suspects])
        for gap in live.gaps:
            self._coverage.miss(gap)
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

    async def _confirm(self, suspects: Sequence[Live]) -> dict[Live, set[SegmentID]]:
        served = ServedCopies(self._network, self._client.ledger())
        wronged = {}

        async def confirm(live: Live) -> None:
            try:
                _, released = await self._needs(live, served)
            except DDSError as error:
                self._unread(live, error)
                return
            if both := released & self._suspects[live.content]:
                wronged[live] = both

        await for_each(suspects, confirm)
        return wronged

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
                self._coverage.miss(f"what was released may end before its promised date: {error.message}")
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
            found = f"{_named(kept)} was released although it is still needed; the daily check has cancelled that"
            todo = "nothing is lost. Unless a removal was interrupted, report this bug; see: dds catalog check"
            leave_notice(home, CANCELLED, found, todo, now_ms)
        for live, why in failed.items():
            self._coverage.miss(f"{live.name} stays released: {why}")
        if failed:
            found = f"{_named([*failed])} is released although it seems to be needed: {next(iter(failed.values()))}"
            leave_notice(home, NOT_CANCELLED, found, "try again before its notice ends: dds doctor", now_ms)

    async def _settle(self) -> None:
        client = self._client
        if catalog_mode(client.home).is_on:
            await client.catalog_sync.sync_unattended()
        else:
            await settle_unshared(client.network, client.catalog, client.ledger())


def _named(objects: Sequence[Live]) -> str:
    return "data of " + and_more(f"{objects[0].name} ({cid_text(objects[0].content)})", len(objects))
