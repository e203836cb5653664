"""Restores removed objects and earlier versions of sites, for the command line, Python and the page alike.

It lists them, pays for their segments again, confirms their manifests and then moves the sites' heads. Nothing is uploaded
or removed. The tombstones go last, so an interrupted restore can be repeated. Source: docs/spec/undo.md, "Restoring".
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace

from msgspec import structs

from dds.client.buckets.restoring import BucketRestore, planning
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.discovery.upkeep import upkeep
from dds.client.erasing import purge_due
from dds.client.links import parse_link
from dds.client.maintenance.compaction.compaction import UNLIMITED_BYTES
from dds.client.maintenance.compaction.other_homes import for_each
from dds.client.name_uses import RESTORE
from dds.client.objects.erased_segments import find_erased
from dds.client.objects.recovery import Recovering, RecoveryResult, scratch_catalog
from dds.client.objects.renewal import RenewalOffer
from dds.client.objects.segment_lock import using_segments
from dds.client.objects.settling import relying
from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.client.session import ClientSession
from dds.client.sites.site_head import SiteHead, change_site, find_site
from dds.client.typed_names import stored_name
from dds.client.undo.choosing import Choice, SiteChange
from dds.client.undo.histories import EarlierVersion, earlier_versions, outlived
from dds.client.undo.manifests import publish_again
from dds.client.undo.removed import RemovedRow, find_removed
from dds.ledger_client.spending import quoted
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.primitives.money import short_tokens
from dds.primitives.text import counted
from dds.primitives.time_span import Span
from dds.protocol.buckets.restoring import Selection
from dds.protocol.histories import Version
from dds.protocol.keeping import running
from dds.protocol.references import Role, version_of
from dds.protocol.restoring import as_erased, restored_entry
from dds.protocol.terms import LedgerSnapshot
from dds.protocol.uploads import STORE_NAME
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import unpack_needs
from dds.wire.catalog import Entry, Tombstone
from dds.wire.site_history import History


@dataclass(frozen=True, slots=True)
class Restore:
    """What a restore will do, or has done."""

    objects: list[RemovedRow]
    sites: list[SiteChange]
    total: int  # base units: the quote, and afterwards the cost
    ends_ms: dict[CID, int]  # until when each is then prepaid
    notes: list[str]
    problems: list[str]  # what cannot come back, or has not
    buckets: BucketRestore = field(default_factory=BucketRestore)
    earlier: list[EarlierVersion] = field(default_factory=list)  # of the names that have changed since, and stay so

    @property
    def has_changes(self) -> bool:
        return bool(self.objects or self.sites or self.buckets.buckets)

    def with_buckets(self, buckets: BucketRestore) -> Restore:
        problems = [*self.problems, *buckets.problems]
        notes = [*self.notes, *buckets.notes]
        return replace(self, buckets=buckets, total=self.total + buckets.cost, notes=notes, problems=problems)


def _without_key(text: str) -> str:
    """A private link stands for its ContentID, as in the removal. Its key must not appear in a message."""
    with suppress(InputError):
        if (link := parse_link(text)).key:
            return "/".join(filter(None, (cid_text(link.cid), link.path)))
    return text


@upkeep
async def restore(
    client: ClientSession,
    names: Sequence[str] = (),
    *,
    at_ms: int | Span | None = None,
    erased: bool = False,
    term: str = "",
    dry_run: bool = False,
    confirm: Callable[[Restore], bool] = lambda plan: True,
) -> Restore:
    """Undo the last removal of each name, ContentID or pattern. With `at_ms`, undo all their removals since, or the whole
    home's, and publish the sites' versions of that time. Each object gets its former date back, or else `term`.
    The whole home includes the identity's buckets. Of a `Span`, removals count from its start, and versions until its end.
    A file or folder keeps its newest version: `Restore.earlier` names the one of that time.

    Raises:
        InputError: a name is unknown or erased, the account has too little, or the plan was declined. Nothing has changed.
        NotFoundError: it is too late for a name. RemoteError, UnavailableError: repeat it.
    """
    if not names and at_ms is None:
        raise InputError("give a name or a time to restore", hint="see what can come back: dds list --removed")
    if not all(isinstance(each, str) for each in names):
        raise InputError("each name must be a string", hint="pass several as separate arguments")
    client.catalog.check_writable()
    first_ms, last_ms = (at_ms.first_ms, at_ms.last_ms) if isinstance(at_ms, Span) else (at_ms, at_ms)
    choice = Choice(client, await find_removed(client, with_unfinished=True), first_ms, erased, last_ms=last_ms)
    await choice.make([await asyncio.to_thread(stored_name, client.catalog, _without_key(each), RESTORE) for each in names])
    work = _Restoring(client, choice, term, is_whole_home=not names)
    async with AsyncExitStack() as stack:
        buckets = None
        if not names:
            with _reporting(choice.problems):
                planned = await stack.enter_async_context(planning(client, Selection().during(at_ms)))
                planned.require_no_server()
                buckets = planned
        plan = done = await work.plan()
        whole = plan if buckets is None else plan.with_buckets(buckets.planned)
        if dry_run or not whole.has_changes:
            return whole
        with quoted(confirm) as limiting:
            if not limiting(whole):
                raise InputError("nothing was restored", hint="pass --yes to confirm")
            if plan.has_changes:
                done = await work.run(lambda offer: offer.total <= plan.total or limiting(replace(plan, total=offer.total)))
        if buckets is not None:
            with _reporting(done.problems):
                done = done.with_buckets(await buckets.run())
    return replace(done, notes=[*done.notes, *await work.purge_erased()])


@contextmanager
def _reporting(problems: list[str]) -> Iterator[None]:
    """Buckets that cannot be restored do not hold up the rest of the home."""
    try:
        yield
    except DDSError as error:
        problems.append(f"the buckets: {error.message}" + (f"; {error.hint}" if error.hint else ""))


@dataclass(slots=True)
class _Restoring:
    client: ClientSession
    choice: Choice
    term: str
    is_whole_home: bool
    _tombstones: dict[CID, list[Tombstone]] = field(default_factory=dict)
    _ends_ms: dict[CID, int] = field(default_factory=dict)  # of all that is to come back
    _problems: list[str] = field(default_factory=list)
    _has_erased_neighbours: bool = False
    _maybe_erased: set[CID] = field(default_factory=set)  # only a restore point has them, and it may predate an erasure
    _outlived: list[Version] = field(default_factory=list)

    async def plan(self) -> Restore:
        self._outlived = await asyncio.to_thread(outlived, self.client.catalog, self.choice.tombstones)
        for each in self.choice.tombstones:
            self._tombstones.setdefault(CID(each.content), []).append(each)
        self._ends_ms = {cid: max(each.entry.promised_ms for each in some) for cid, some in self._tombstones.items()}
        for site in self.choice.sites.values():
            self._ends_ms[site.content] = max(site.until_ms, self._ends_ms.get(site.content, 0))
        if not self._ends_ms or self.client.network.configured_ledger() is None:
            return await self._outcome(0)
        offer = await self._quote()
        if offer is None:
            return await self._outcome(0)
        quoted_ms = {row.content: row.after_ms or 0 for row in offer.contents}
        for content in sorted(self._ends_ms.keys() - quoted_ms.keys()):
            self._fail(content, "too few of its holders answer, or they have deleted it")
        self._ends_ms = quoted_ms
        return await self._outcome(offer.total, offer.shortens_others)

    async def _quote(self) -> RenewalOffer | None:
        client = self.client
        async with scratch_catalog(client.home.spool_dir) as scratch:
            await asyncio.to_thread(lambda: SyncState(scratch.database).relist(self._entries()))
            paying = Recovering(client.network, scratch, client.ledger(), self.term, unpaid={**self._ends_ms})
            plan = await paying.plan(*await self._own_and_foreign(scratch))
        for content, error in plan.problems.items():
            self._fail(content, error.message)
        return plan.offer

    async def run(self, confirm: Callable[[RenewalOffer], bool]) -> Restore:
        client = self.client
        catalog = client.catalog
        network = client.network
        ledger = network.configured_ledger()
        paid = RecoveryResult([], 0, 0, 0)
        async with using_segments(catalog), relying(network, catalog, ledger) as hold:
            entries = await asyncio.to_thread(self._entries)
            segments = {at for entry in entries.values() for at in unpack_needs(entry.needs or b"")}
            await hold.add(segments)
            books = None if ledger is None else await read_books(ledger, network.key.public, sorted(segments), network.now_ms)
            erased = {} if ledger is None else await find_erased(ledger, network.key.public, books)
            # Listed before it is paid, so that the home never pays for what it has no record of.
            await asyncio.to_thread(catalog.database.batch, "recording a restore", lambda: self._relist(books, erased))
            client.batching.changed()
            if ledger is not None and books is not None:
                await Executor(ledger, network.key).pin(hold, segments)  # another home may be about to release them
                paid = await self._pay(catalog, confirm)
        await for_each([*self._ends_ms], self._confirm_manifest)
        for site in self.choice.sites.values():
            if site.content in self._ends_ms:
                await self._publish(site)
        # One that records rollbacks is part of its site's history, and is hidden while its version is listed.
        await asyncio.to_thread(
            catalog.deleted.drop, [each for each in self._left() if each.is_erased or not each.published_ms]
        )
        client.batching.changed()
        return await self._outcome(paid.rent + paid.fee + paid.reserve, *paid.notes)

    async def purge_erased(self) -> list[str]:
        """An erased object's bytes must not stay because something in the same segment came back. Returns notes."""
        if not self._has_erased_neighbours:
            return []
        with unattended(self.client.catalog.path, "purging removed data"):
            purged = await purge_due(self.client, bytes_max=UNLIMITED_BYTES, only_erased=True)
        notes = [f"a segment still holds erased data: {each}; run: dds compact --purge" for each in purged.problems]
        if purged.total:
            notes.append(f"repacking it without the erased data cost another {short_tokens(purged.total, up=True)}")
        return notes

    def _entries(self) -> dict[CID, Entry]:
        """Omits a version that only a build key lists."""
        entries = SyncState(self.client.catalog.database).entries(self._ends_ms)
        kept = {each.note.key for each in self._outlived}  # or the next backup would remove them again
        for content in self._ends_ms.keys() & self._tombstones.keys():
            entry = restored_entry(entries.get(content), self._tombstones[content])
            other_names_ms = entry.promised_ms if content in entries else 0
            notes = tuple(structs.replace(each, is_retained=False) if each.key in kept else each for each in entry.versions)
            entries[content] = structs.replace(entry, promised_ms=max(other_names_ms, self._ends_ms[content]), versions=notes)
        return entries

    def _relist(self, books: LedgerSnapshot | None, erased: dict[SegmentID, int]) -> None:
        catalog = self.client.catalog
        SyncState(catalog.database).relist(self._entries())
        # What only a restore point had needs a tombstone too, or a repetition would take it for restored.
        recorded = {each.key for content in self._ends_ms for each in catalog.deleted.of(content)}
        catalog.deleted.add(unrecorded := [each for each in self._left() if each.key not in recorded])
        self._maybe_erased = {
            CID(each.content) for each in unrecorded if erased.keys() & unpack_needs(each.entry.needs or b"").keys()
        }
        catalog.removed.cancel(self._ends_ms)
        if books is None:
            return
        catalog.compaction.prune(books.segments)
        released = {at for at in books.segments if not running(books, at)}
        # Uploads leave no tombstones, so only the ledger's marks tell where one was erased.
        tainted = set(erased if catalog.referred(Role.STORE_LOG, STORE_NAME) else ())
        for each in catalog.deleted.since():
            shared = released.intersection([*unpack_needs(each.entry.needs or b""), *each.erased_from])
            if each.is_erased and shared and not catalog.references(CID(each.content)):
                catalog.removed.add(CID(each.content), shared, self.client.network.now_ms(), is_erased=True)
                tainted |= shared
        ends = {at: erased[at] for at in tainted & erased.keys()}
        catalog.removed.note_interrupted(ends, self.client.network.now_ms())
        self._has_erased_neighbours = bool(tainted)

    async def _own_and_foreign(self, catalog: Catalog) -> tuple[list[ContentNote], list[CID]]:
        own = await asyncio.to_thread(catalog.contents_of, self._ends_ms)
        return own, sorted(self._ends_ms.keys() - {note.cid for note in own})

    async def _pay(self, catalog: Catalog, confirm: Callable[[RenewalOffer], bool]) -> RecoveryResult:
        """Without a term, because the quote has fixed the dates."""
        paying = Recovering(self.client.network, catalog, self.client.ledger(), "", confirm, {**self._ends_ms})
        result = await paying.run(*await self._own_and_foreign(catalog))
        for row in result.contents:
            if row.problem is not None:
                self._fail(row.content, row.problem)
        self._ends_ms |= result.ends_ms
        return result

    async def _confirm_manifest(self, content: CID) -> None:
        network = self.client.network
        catalog = self.client.catalog
        tombstones = self._tombstones.get(content, ())
        try:
            if (note := await asyncio.to_thread(catalog.content, content)) is None:
                await self.client.ls(content)
            elif any(each.is_erased for each in tombstones):
                await publish_again(network, catalog, note)
            elif note.role.is_exclusive:
                return
            elif content in self._maybe_erased and not self.choice.with_erased:
                await self._require_unerased(note)
            elif tombstones or not await self._is_served(note):
                # Also if a holder still serves it: that one may only have missed the withdrawal so far.
                await publish_again(network, catalog, note)
                await self._find_manifest(note)
        except DDSError as error:
            self._fail(content, f"it is listed and paid again, but not readable yet: {error.message}")

    async def _find_manifest(self, note: ContentNote) -> None:
        with closing(Resolver(self.client.network)) as resolver:
            await own_manifest(self.client.network, resolver, note)

    async def _is_served(self, note: ContentNote) -> bool:
        try:
            await self._find_manifest(note)
        except NotFoundError:
            return False
        return True

    async def _require_unerased(self, note: ContentNote) -> None:
        if not await self._is_served(note):
            erased = [as_erased(each, ()) for each in self._tombstones[note.cid]]
            await asyncio.to_thread(self.client.catalog.deleted.add, erased)  # or a repetition would bring it back
            raise NotFoundError(
                "it may have been erased; to bring it back all the same, pass --erased (in Python: erased=True)"
            )

    async def _publish(self, site: SiteChange) -> None:
        """Unlike a rollback, this releases no version that the history then drops: it may be newer than the restored one."""
        client = self.client

        async def change(head: SiteHead) -> History:
            return head.history.with_version(site.content, site.size_bytes, client.network.now_ms(), site.number)

        adopted = cid_text(site.content)
        await asyncio.to_thread(client.catalog.add_reference, site.content, version_of(site.site), instead_of=adopted)
        try:
            await change_site(client, site.site, await find_site(client, site.site), change)
        except DDSError as error:
            self._fail(site.content, error.message)

    def _fail(self, content: CID, why: str) -> None:
        self._ends_ms.pop(content, None)
        names = ", ".join(each.entry.name for each in self._tombstones.get(content, ()))
        self._problems.append(f"{names or cid_text(content)}: {why}")

    def _left(self) -> list[Tombstone]:
        return [each for each in self.choice.tombstones if each.content in self._ends_ms]

    async def _outcome(self, total: int, *notes: str) -> Restore:
        choice = self.choice
        earlier: list[EarlierVersion] = []
        unchanged: list[str] = []
        if choice.at is not None and (choice.asked or self.is_whole_home):
            catalog = self.client.catalog
            earlier, unchanged = await asyncio.to_thread(earlier_versions, catalog, choice.asked, self._left(), choice.at)
        kept = [
            f"retention will not remove {counted(count, 'restored version')} of {name} again; "
            "each stays until its term ends, or until you remove it with 'dds rm NAME --at TIME'"
            for name, count in Counter(each.note.name for each in self._outlived if each.content in self._ends_ms).items()
        ]
        # A name is found or refused, but only the complete records show all that a home had.
        doubts, gaps = ([], choice.removed.notes) if self.is_whole_home else (choice.removed.notes, [])
        return Restore(
            choice.removed.rows(self._left()),
            [each for each in choice.sites.values() if each.content in self._ends_ms],
            total,
            {content: end_ms for content, end_ms in self._ends_ms.items() if end_ms},
            [*dict.fromkeys(filter(None, [*doubts, *choice.notes, *unchanged, *kept, *notes]))],
            [*dict.fromkeys([*gaps, *choice.problems, *self._problems])],
            earlier=earlier,
        )
