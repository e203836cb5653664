"""The client: what programs and the command line use to put and get content.

async with open_client(Home.open()) as client:
    result = await client.put(Path("site"), PutOptions())
    await client.get(result.content, Path("copy"))

reader.py reads and writer.py stores; this module lists, maintains and removes the home's content.
Each operation imports its own modules, because loading all of them takes longer than reading a post.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds.client.discovery.upkeep import upkeep
from dds.client.payment.headroom import Purpose, storing_for
from dds.client.payment.offers import Confirm, accept
from dds.client.payment.read_quoter import ReadConsent
from dds.client.reader import silent
from dds.client.resources import open_purse as open_purse
from dds.client.resources import open_session
from dds.client.results import ContentStat as ContentStat
from dds.client.results import Entry as Entry
from dds.client.results import GetResult as GetResult
from dds.client.results import HomeStat, Progress, PutOptions
from dds.client.results import PutResult as PutResult
from dds.client.results import on_network as on_network
from dds.client.writer import ContentWriter
from dds.erasure.geometry import ARCHIVES
from dds.ledger_client.spending import quoted
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, PrivateError
from dds.primitives.ids import NodeID, SegmentID, parse_id
from dds.primitives.text import counted
from dds.protocol.references import POSTS_NAME
from dds.runtime.tasks import within
from dds.storage.client_state.selection import EVERYTHING, Selection, select
from dds.storage.homes.addresses import no_ledger
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

if TYPE_CHECKING:
    from dds.client.maintenance.audit.content import AuditResult
    from dds.client.maintenance.repair.results import ExplainedSegment, RepairResult
    from dds.client.maintenance.tiering.move import MovePlan, MoveResult
    from dds.client.maintenance.tiering.status import TierStatus
    from dds.client.objects.health import Seen
    from dds.client.objects.listing import ContentRow, HomeList
    from dds.client.objects.planner import Which
    from dds.client.objects.recovery import RecoveryResult
    from dds.client.objects.removal import RemovalPlan
    from dds.client.objects.renewal import RenewalOffer
    from dds.client.payment.renewal_budget import Funded
    from dds.protocol.compaction import CompactionResult

LAST_SYNC_S_MAX: Final = 30.0  # how long a session that has failed waits for its catalog to be sent


class ClientSession(ContentWriter):
    """One session: connections, known nodes and the home's catalog are shared by all operations."""

    @upkeep
    async def home_stat(self, progress: Callable[[Progress], None] = silent) -> HomeStat:
        """Return totals over everything put from this home. A shared block counts once."""
        from dds.client.objects.home_stat import measure_home

        found, logged = await measure_home(self.network, self._catalog, progress), len(await self._log.logged())
        left_out = [f"not counted: {counted(logged, 'small object')} in the log; 'dds compact' packs them"] if logged else []
        return replace(found, contents=found.contents + logged, findings=[*found.findings, *left_out])

    @upkeep
    async def tier_status(self) -> list[TierStatus]:
        """Return each object's class, its read count and its recommended class."""
        from dds.client.maintenance.tiering.status import TierReporter

        config = self._home.client_config()
        reporter = TierReporter(self.network, self._catalog, config.archive_after_days, ARCHIVES.get(config.archive))
        return [row async for row in reporter.all()]

    @upkeep
    async def move(
        self,
        content: CID,
        class_name: str,
        *,
        k: int | None = None,
        m: int | None = None,
        term: str = "",
        price_max: int | None = None,
        allow_degraded: bool = False,
        confirm: Confirm = accept,
        on_plan: Callable[[MovePlan], None] = lambda plan: None,
        progress: Callable[[Progress], None] = silent,
    ) -> MoveResult:
        """Move one of this home's objects to another class. It keeps its ContentID and stays readable. Without a `term`, it
        stays paid for at least as long as it was.

        Raises:
            InputError: it is not this home's, others also pay for it, or the quote was declined.
            UnavailableError: nodes or the ledger failed. The content is intact, and running it again resumes.
        """
        from dds.client.maintenance.tiering.dependencies import DependencyRenewal
        from dds.client.maintenance.tiering.move import Move, Target
        from dds.client.objects.home_terms import load_terms
        from dds.client.payment.put_payment import PutPayment
        from dds.client.payment.registry import NodeCounts
        from dds.client.payment.space import SpaceCheck
        from dds.client.write.archive_choice import choice_for_move
        from dds.client.write.consent import informed

        self.network.require_ledger()
        self._catalog.check_writable()
        await self.network.keep_current()
        await self.refresh_catalog(to_list=True)
        await self.pack([content])
        note = self._catalog.content(content)
        if note is None:
            raise InputError(
                f"{cid_text(content)} was not put from this home",
                hint="only its publisher can move it; list this home's content with: dds tier status",
            )
        config, key = self._home.client_config(), self.network.key
        options = PutOptions(class_name=class_name, k=k, m=m, allow_degraded=allow_degraded)
        choice = await choice_for_move(options, self.network, config, note.size_bytes)
        target, address, options = Target(class_name, choice.geometry), config.ledger, choice.options
        with quoted(choice.warning(informed(confirm, options, is_put=False)), may_pay_for_reads=True) as limiting:
            payment = needed = None
            if address:
                name, ledger = target.contract_name, self.network.ledger(address)
                needed = await DependencyRenewal.load(self.network, self._catalog, ledger, content)
                asking = needed.including(limiting)
                payment = PutPayment(ledger, key, name, target.geometry, term, price_max, asking, self._shared, self._standing)

            def planned(plan: MovePlan) -> None:
                if (
                    payment is not None and plan.after_bytes > plan.before.stored_bytes
                ):  # the others must work on a full network
                    payment.space = SpaceCheck(self.network, payment.ledger, NodeCounts(self.network.now_ms), options)
                on_plan(plan)

            moved = await Move(
                self.network, self._catalog, self._home.spool_dir, note, target, payment, planned, progress
            ).run()
            if needed is not None and term:  # it may be shorter than the promise; also if an interrupted run has moved it all
                found = await load_terms(self.network, self._catalog, needed.ledger, [note])
                if until_ms := found.terms[content].ends_ms or (moved.payment and moved.payment.until_ms):
                    await asyncio.to_thread(self._catalog.wanted.promise, {content: until_ms})
                    await asyncio.to_thread(self._catalog.wanted.shorten, content, until_ms)
            if needed is not None and moved.payment is not None:
                moved.notes.extend(await needed.extend(moved.payment.until_ms))
        return self._changed(moved)

    async def stat(
        self, content: CID, *, as_listed: bool = False, address: str = "", measure: bool = False, key: bytes = b""
    ) -> ContentStat:
        """With `as_listed`, this home's objects get the dates that `contents` shows, and the nines cover all that they need.
        Holders then have their names. `address`: the name that led to the content. Private content gets the kind and size
        of its plaintext if it is this home's or `key` opens it, and otherwise the kind "private".
        """
        from dds.client.read.locations import with_names

        found = await self._log.with_term(await super().stat(content, measure=measure))
        if not as_listed:
            return found
        if private := await asyncio.to_thread(self._catalog.care.private, content):
            found = replace(found, kind=private.kind, content_bytes=private.size_bytes)
        elif found.kind == "directory" and found.losses_survived >= 0:
            try:
                if (inside := await self.open(content, "", key)).cid != content:
                    found = replace(found, kind=inside.kind, content_bytes=inside.size)
            except DDSError as error:  # the segments show any damage
                found = replace(found, kind="private") if isinstance(error, PrivateError) else found
        return await with_names(await self.with_listed_dates(await self.with_links(found, address)), self.network)

    async def with_links(self, stat: ContentStat, address: str = "") -> ContentStat:
        """Count what leads to the object too: the heads of its address and, for this home's, its dependencies."""
        from dds.client.objects.dependencies import Dependencies
        from dds.client.read.locations import safety_of

        names = dict.fromkeys(await self.heads.names.anchors(address), "the head of its address") if address else {}
        names |= {
            each.cid: "the catalog" if each.holds_catalog else each.name
            for each in await asyncio.to_thread(Dependencies.needed_by, self._catalog, [stat.content])
        }
        links, findings = list[ContentStat](), list[str]()
        for content, name in names.items() if stat.nines else ():
            try:
                links.append(await super().stat(content))
            except DDSError as error:
                findings.append(f"the nines leave out {name}, which cannot be examined: {error.message}")
        weakest = min([stat, *links], key=lambda each: each.nines or 0)
        whole = await self._with_risks(stat, links) if links else stat
        log = await self._anchor_stat(stat.content)  # a post's copies include those that former holders are about to delete
        safety = safety_of(stat, self.network)
        for link in filter(None, (*links, log)):
            safety = safety.through(safety_of(link, self.network, is_link=True), names.get(link.content, POSTS_NAME))
        losses = safety.losses_survived
        return replace(
            stat,
            links_losses_survived=losses,
            nines=whole.nines,
            unrepairable_segments=whole.unrepairable_segments,
            room_warning=whole.room_warning,
            weakest_link=safety.limit.text if safety.limit else names.get(weakest.content),
            findings=[*stat.findings, *findings],
        )

    async def _anchor_stat(self, post: CID) -> ContentStat | None:
        if await self._log.logged([post]):
            with suppress(DDSError):
                return await super().stat(await self.posts.anchor())
        return None

    async def with_listed_dates(self, stat: ContentStat) -> ContentStat:
        """Add the dates from the listing. Only the owner knows an object's dependencies, and what else its funds pay for."""
        from dds.client.objects.listing import scope
        from dds.client.objects.term import NO_LEDGER, with_dates_of
        from dds.client.stores.posts.listing import noted_list

        is_own = await asyncio.to_thread(lambda: self._catalog.content(stat.content) or self._catalog.posts.get(stat.content))
        if not is_own or stat.term in ("ended", "unregistered"):
            return stat
        if not any(each.startswith(NO_LEDGER) for each in stat.findings):
            return with_dates_of(stat, (await self.dates([stat.content])).get(stat.content))
        own = await asyncio.to_thread(scope, self._catalog, [stat.content])
        noted = await asyncio.to_thread(noted_list, self._catalog, self.network.now_ms(), is_paid=True, of=own)
        return with_dates_of(stat, next((row for row in noted.contents if row.content == stat.content), None))

    async def dates(self, only: Sequence[CID] | None = None, *, summed: bool = False) -> dict[CID, ContentRow]:
        """The rows of `contents` without health and sizes, for their dates; empty on a network without a ledger."""
        from dds.client.stores.posts.listing import with_posts

        if self._paying_ledger() is None:
            return {}
        await self.refresh_catalog()
        found = await self.rows_of(await self.look(health=False, only=only, summed=summed))
        found = await asyncio.to_thread(with_posts, found, self._catalog, self.network.now_ms())
        return {row.content: row for row in found.contents}

    async def audit(
        self,
        content: CID,
        *,
        read: bool = False,
        progress: Callable[[Progress], None] = silent,
        consent: ReadConsent | None = None,
    ) -> AuditResult:
        await self._pack_own(content)
        return await super().audit(content, read=read, progress=progress, consent=consent)

    async def repair(
        self, contents: Sequence[CID], progress: Callable[[Progress], None] = silent, *, consent: ReadConsent | None = None
    ) -> RepairResult:
        """Rebuild lost fragments on other nodes, uploading only those. Anyone may repair any content.

        Raises:
            RemoteError: the ledger is unreachable. An object's own problems are reported in its row.
        """
        from dds.client.maintenance.repair.contents import Repair

        self.network.require_ledger()
        contents = await self._log.with_anchor(contents)
        quoter = self.read_quoter(contents, consent, all_shares=True)
        async with quoter.paying():
            result = await Repair(self.network, self._catalog, self._paying_ledger(), progress).run(contents)
        result = await self._log.repair(result)
        if any(row.state not in ("whole", "repaired") for row in result.contents):
            await quoter.require_paid()
        return result

    @upkeep
    async def explain_repair(self, contents: Sequence[CID], segments: Sequence[SegmentID] = ()) -> list[ExplainedSegment]:
        """Report on the objects' segments and on `segments`: the fragments left, why repair is waiting, and the repairer.

        Raises:
            DDSError: an object's segments cannot be determined. A segment's own problems are reported in its row.
        """
        from dds.client.maintenance.repair.contents import Repair
        from dds.ledger_client.names import remember_names

        contents = await self._log.with_anchor(contents)
        if (ledger := self._paying_ledger()) is not None:
            await remember_names(ledger)  # the reasons name the failing holders
        found = await Repair(self.network, self._catalog, ledger).explain(contents, segments)
        names = await self.network.names(each.repairer for each in found if each.repairer)
        return [replace(each, repairer_name=names.get(each.repairer or b"")) for each in found]

    # -- terms ------------------------------------------------------------------------------------------------------------

    @upkeep
    async def contents(self, selection: Selection = EVERYTHING, *, health: bool = True, summed: bool = False) -> HomeList:
        """List everything put from this home, with its term, its cost and, with `health`, its reachable fragments. Uses the
        last recorded terms if the ledger is unreachable. Without a selection, `summed` gives one row for the posts of a pack.
        """
        from dds.client.maintenance.compaction.usage import with_sizes
        from dds.client.objects.history_rows import with_histories
        from dds.client.objects.listing import narrowed
        from dds.client.stores.posts.listing import with_posts

        notes = await self.refresh_catalog(to_list=True)
        only = await asyncio.to_thread(select, self._catalog, selection)
        seen = await self.look(health=health, only=only, summed=summed)
        found = await self.rows_of(seen)  # the catalog's own objects count for the dates, but not for the sizes
        seen.terms.notes = [note for note in seen.terms.notes if not note.holds_catalog]
        if only is None and not seen.terms.alike:  # it reads the manifest of every object
            found = await with_sizes(self.network, self._catalog, seen.terms, found)
        found = narrowed(await asyncio.to_thread(with_posts, found, self._catalog, self.network.now_ms()), only, selection)
        found = await asyncio.to_thread(with_histories, found, self._catalog)
        return replace(found, notes=[*notes, *await self.listing_notes(seen), *found.notes])

    async def listing_notes(self, seen: Seen) -> list[str]:
        from dds.client.read.locations import concentration_notes
        from dds.client.revoked import revocation_note

        if seen.terms.books is not None and (note := await revocation_note(self._home, self._paying_ledger())):
            return [note]
        notes = []
        if catalog_mode(self._home).is_on and (pending := await self.catalog_sync.pending()):
            notes.append(f"the catalog on the network lacks {counted(pending, 'change')} of this home; run: dds catalog sync")
        if seen.live is not None and seen.terms.books is not None and (ledger := self._paying_ledger()) is not None:
            notes += await concentration_notes(ledger, seen.terms.books.segments.values())
        return notes

    async def look(self, *, health: bool = True, only: Sequence[CID] | None = None, summed: bool = False) -> Seen:
        """Check the terms and health of this home's content, by segment. `contents` turns the result into rows."""
        from dds.client.objects.health import look
        from dds.client.objects.home_terms import LIST_PATIENCE_S

        await self.network.keep_current()
        node = self._home.node.read_state()
        own = None if node is None else NodeID(parse_id(node.id))
        now_ms, ledger = self.network.now_ms(), self._paying_ledger()
        return await look(
            self.network, self._catalog, ledger, now_ms, LIST_PATIENCE_S, health=health, own=own, only=only, summed=summed
        )

    async def rows_of(self, seen: Seen) -> HomeList:
        from dds.client.maintenance.tiering.upgrade import upgrade_notes
        from dds.client.objects.listing import list_rows

        live, is_paid = None if seen.is_offline else seen.live, self._paying_ledger() is not None
        rows = await asyncio.to_thread(list_rows, seen.terms, live, self.network.now_ms(), is_paid=is_paid, safety=seen.safety)
        return replace(rows, notes=[*seen.notes, *rows.notes, *await upgrade_notes(self._paying_ledger(), seen.terms)])

    @upkeep
    async def recover(
        self, contents: Sequence[CID] = (), term: str = "", *, confirm: Callable[[RenewalOffer], bool] = lambda offer: True
    ) -> RecoveryResult:
        """Re-register what a restored or replaced ledger has lost: these objects, of any publisher, or all of this home's.

        Raises:
            InputError, RemoteError: as `renew`. UnavailableError: the ledger's nodes have reported no rollback.
        """
        self._catalog.check_writable()
        notes = await self.refresh_catalog()  # this home may have been restored too, or another may have stored what is lost
        result = await self._own_terms().recover(await self._log.with_anchor(contents), term, confirm)
        result = replace(result, notes=[*notes, *result.notes]) if result.contents else result
        return self._changed(result, is_on_ledger=not any(row.adopted for row in result.contents))

    @upkeep
    @storing_for(Purpose.UPKEEP)
    async def remove(
        self,
        contents: Sequence[CID],
        *,
        confirm: Callable[[RemovalPlan], bool] = lambda plan: True,
        progress: Callable[[Progress], None] = silent,
        which: Which = lambda content, reference: True,
        confirm_repack: Callable[[CompactionResult], bool] = lambda plan: True,
        is_undoable: bool = False,
        must_be_undoable: bool = False,
        compacts: bool = True,
    ) -> RemovalPlan:
        """Stop paying for objects and remove them from this home. Data that its other objects need stays paid, and is compacted
        if that saves money; a failed compaction is only reported in the result. `which` selects the references to remove;
        an object with others stays. `is_undoable`: leave tombstones. `must_be_undoable`: fail rather than remove a post for
        good. What a user asks for goes through `removing.remove`.

        Raises:
            InputError: an object is not this home's, or the plan was declined.
            UnavailableError: the shared data cannot be determined now. RemoteError: the ledger is unreachable.
        """
        self._catalog.check_writable()
        self.network.require_ledger()

        async def remove_stored(stored: Sequence[CID], confirm: Callable[[RemovalPlan], bool]) -> RemovalPlan:
            releasing, repack = self.catalog_sync.releasing, confirm_repack if compacts else None
            return await self._own_terms().remove(stored, confirm, progress, releasing, which, repack, is_undoable=is_undoable)

        if await self._log.involves(contents):
            return await self.posts.remove(
                contents, confirm, remove_stored, which, is_undoable=is_undoable, must_be_undoable=must_be_undoable
            )
        return await remove_stored(contents, confirm)

    async def abandon(self, path: str | Path) -> int:
        """Give up the unfinished put of a path, and return the number of segments that only it needed.

        Raises:
            InputError: it has none, or it is running. UnavailableError, RemoteError: the shared catalog or the ledger cannot
            be read, and nothing has changed.
        """
        from dds.client.write.unfinished import abandon_put

        async with self.catalog_sync.releasing():  # this home may be an old copy, and the put finished since
            return await abandon_put(self.network, self._catalog, path)

    @upkeep
    async def compact(
        self,
        *,
        dry_run: bool = False,
        only_home: bool = False,
        purge: bool = False,
        confirm: Callable[[CompactionResult], bool] = lambda plan: True,
        progress: Callable[[Progress], None] = silent,
    ) -> CompactionResult:
        """Repack small and partly unused segments where that saves more than it costs. ContentIDs do not change. `only_home`:
        the caller knows that no other home stores with this key. `purge`: also repack every segment with removed data.

        Raises:
            InputError: the plan was declined, or the home names no ledger. RemoteError: the ledger is unreachable.
            UnavailableError: the home is busy, or another home may rely on its segments.
        """
        self._catalog.check_writable()
        await self.network.keep_current()
        if dry_run:
            await self.refresh_catalog()

        def top_up(amount: int, _term_ms: int) -> bool:
            """The price has risen since the posts were quoted."""
            from dds.protocol.compaction import CompactionResult

            return confirm(CompactionResult(packed=len(self._catalog.posts.unpacked()), cost=amount, cost_max=amount))

        paid = list[int]()
        packed = len(await self._log.logged()) if dry_run else await self._log.pack_to_compact(top_up, paid.append)
        async with nullcontext() if dry_run else self.catalog_sync.releasing():
            result = await self._own_terms().compact(confirm, progress, dry_run=dry_run, only_home=only_home, purge=purge)
        return replace(result, packed=packed, packing_cost=sum(paid))

    async def fund_renewals(self, limit: int) -> Funded:
        """Set the renewal budget to `limit` base units in any 30 days, unless the identity has ever set one.

        Raises:
            InputError: the home names no ledger. RemoteError: the ledger does not answer.
        """
        from dds.client.payment.renewal_budget import fund_renewals

        self._catalog.check_writable()
        if (ledger := self._paying_ledger()) is None:
            raise no_ledger()
        return await fund_renewals(ledger, self.network.key, self._catalog, limit)

    async def explain_empty_account(self, error: DDSError) -> None:
        """Correct the error's hint if this home's key no longer works."""
        from dds.client.revoked import explain_empty_account

        await explain_empty_account(self._home, self.network.configured_ledger(), error)


@asynccontextmanager
async def open_client(
    home: Home, *, region: str | None = None, grant: bytes = b"", via_daemon: bool = False
) -> AsyncIterator[ClientSession]:
    """Open a session for this home. `region` overrides its configured region. `grant`: a signed grant whose sponsor pays for
    reads. `via_daemon`: for a short session, borrow the connections of the home's daemon if it is running.

    Raises:
        ConfigError: the home is not set up, or the grant is for another key. UnavailableError: no bootstrap node answers.
        LimitError: this process's limit on open files is too low.
        InputError: the region is invalid. FormatError, IntegrityError: the grant is invalid or for another network.
    """
    async with open_session(home, region, grant, via_daemon=via_daemon) as (network, catalog):
        client = ClientSession(network, catalog, home)
        try:
            if home.client_config().cache == "all":
                client.use_disk_cache()
            yield client
        except DDSError as error:  # what it has stored before must still reach the other homes, as when a gateway is replaced
            if isinstance(error, InsufficientBalance):
                await client.explain_empty_account(error)
            with suppress(TimeoutError):
                await within(client.batching.finish(), LAST_SYNC_S_MAX)
            raise
        else:
            await client.batching.finish()
        finally:
            await client.close()
