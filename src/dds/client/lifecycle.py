"""Renews, recovers, removes and compacts a home's content. session.py documents the behaviour."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.maintenance.compaction.compaction import AFTER_REMOVAL_BYTES_MAX, DAEMON_BYTES_MAX, Compaction
from dds.client.objects.adoption import Adoption, find_adopted
from dds.client.objects.dependencies import Dependencies
from dds.client.objects.erased_segments import note_taking_back
from dds.client.objects.home_terms import all_contents, count_sharing, load_terms
from dds.client.objects.planner import Which, every
from dds.client.objects.recovery import Recovering, RecoveryResult, find_unpaid, pin_listed
from dds.client.objects.removal import Removal, RemovalPlan
from dds.client.objects.renewal import Renewal, RenewalOffer, RenewalResult
from dds.client.objects.segment_lock import using_segments
from dds.client.objects.settling import relying
from dds.client.objects.sponsoring import stop_removed
from dds.client.objects.term import explain_expiry, explain_unpaid
from dds.client.results import Progress
from dds.client.write.local_puts import give_up, held_here, hint_of, reference_of_held, removal_of_held
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.spending import quoted
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, NotEnoughFragments, NotFoundError
from dds.primitives.ids import SegmentID
from dds.protocol.compaction import CompactionResult
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.homes.addresses import no_ledger
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home
from dds.storage.node_state.origin_jobs import HeldPut
from dds.wire.log import POST_BYTES_MAX

NEIGHBOURS_MAX: Final = 16  # objects for each removed one

told = logging.getLogger(TOLD)


class Lifecycle:
    def __init__(self, network: Network, catalog: Catalog, home: Home, ledger: LedgerClient | None) -> None:
        self.network, self._catalog, self._home, self._ledger = network, catalog, home, ledger

    async def renew(
        self,
        contents: Sequence[CID],
        term: str,
        confirm: Callable[[RenewalOffer], bool],
        *,
        adopt: bool,
        listed: Collection[CID] = (),
        since_ms: Mapping[CID, int] | None = None,
        own: Collection[CID] = (),
    ) -> RenewalResult:
        """`own`: the user's objects when the renewal began. One that another home has removed since must not be adopted."""
        async with using_segments(self._catalog), relying(self.network, self._catalog, self._ledger):
            await asyncio.to_thread(self._refuse_removed, [cid for cid in contents if cid in own and cid not in listed])
            with quoted(confirm) as limiting:
                renewal, adoption = await self._renewal(contents, term, adopt=adopt, listed=listed, since_ms=since_ms)
                renewal.confirm = limiting
                result = await renewal.run()
                if adoption is not None:
                    await adoption.end(result)
                return result

    async def quote_renewal(
        self, contents: Sequence[CID], term: str, *, adopt: bool, listed: Collection[CID], since_ms: Mapping[CID, int] | None
    ) -> RenewalOffer | None:
        """See `Renewal.quote`."""
        renewal, _ = await self._renewal(contents, term, adopt=adopt, listed=listed, since_ms=since_ms)
        return await renewal.quote()

    async def _renewal(
        self, contents: Sequence[CID], term: str, *, adopt: bool, listed: Collection[CID], since_ms: Mapping[CID, int] | None
    ) -> tuple[Renewal, Adoption | None]:
        unknown = [cid for cid in dict.fromkeys(contents) if adopt and self._catalog.content(cid) is None]
        waiting = {each.content for each in await asyncio.to_thread(held_here, self._home, unknown)}
        foreign = [cid for cid in unknown if cid not in waiting]
        own = [cid for cid in contents if cid not in foreign]
        foreign = [cid for cid in foreign if cid not in listed]
        notes, ledger = await asyncio.to_thread(self._own, own), self._ledger
        if ledger is None:
            raise no_ledger()
        needed = (await asyncio.to_thread(Dependencies.read, self._catalog)).dependents(notes)
        implied = [note for note in needed if note not in notes]
        found = await load_terms(self.network, self._catalog, ledger, [*notes, *implied], wanted=own)
        try:
            beside = replace(found, notes=notes)
            others = await find_adopted(self.network, self._catalog, ledger, foreign, beside) if adopt else []
        except NotFoundError as error:
            error.hint = await asyncio.to_thread(self._undo_hint, foreign) or error.hint
            raise
        one = Renewal(ledger, self.network.key, self._catalog, found, term, since_ms=since_ms or {})
        one.dependents, one.implied = {note.cid: each for note, each in needed.items()}, {note.cid for note in implied}
        one.sharing = await asyncio.to_thread(count_sharing, self._catalog, found.needs)
        if not others:
            return one, None
        adoption = Adoption(self.network, self._catalog, ledger, others)
        one.found = await adoption.beside(found)

        async def begin() -> None:
            await adoption.begin()
            await note_taking_back(self.network, self._catalog, ledger, one.found.books)

        one.contracts = adoption.contracts
        one.begin = begin
        return one, adoption

    async def recover(self, contents: Sequence[CID], term: str, confirm: Callable[[RenewalOffer], bool]) -> RecoveryResult:
        if self._ledger is None:
            raise no_ledger()
        notes = scope = await asyncio.to_thread(all_contents, self._catalog)
        if named := set(contents):
            named |= {note.cid for note in await asyncio.to_thread(Dependencies.needed_by, self._catalog, contents)}
            scope = [note for note in notes if note.cid in named]
        found = await load_terms(self.network, self._catalog, self._ledger, scope)
        unpaid = await find_unpaid(self._ledger, self._catalog, found)
        contents = [*(cid for cid, each in found.terms.items() if each.is_unregistered), *unpaid, *contents]
        known, wanted = {note.cid: note for note in notes}, dict.fromkeys(contents)
        own, foreign = [known[cid] for cid in wanted if cid in known], [cid for cid in wanted if cid not in known]
        with quoted(confirm) as limiting:
            result = await Recovering(self.network, self._catalog, self._ledger, term, limiting, unpaid).run(own, foreign)
        await pin_listed(self.network, self._catalog, self._ledger, found)
        return result

    async def remove(
        self,
        contents: Sequence[CID],
        confirm: Callable[[RemovalPlan], bool],
        progress: Callable[[Progress], None],
        releasing: Callable[[], AbstractAsyncContextManager[None]],
        which: Which = every,
        confirm_repack: Callable[[CompactionResult], bool] | None = lambda plan: True,
        *,
        is_undoable: bool = False,
    ) -> RemovalPlan:
        """`releasing` wraps the part that needs the network. Without `confirm_repack`, no repack is considered."""
        queued = await asyncio.to_thread(held_here, self._home, contents)
        held = [each for each in queued if which(each.content, reference_of_held(each))]
        going = {each.content for each in held}
        if other := next((each for each in queued if each.content in going and each not in held), None):
            # The daemon cancels all puts of an object together.
            problem = f"the same content is waiting for its upload as {other.name}; nothing was removed"
            raise InputError(problem, hint="upload it first with 'dds daemon send', or remove all its names by its ContentID")
        stored = set(await self._stored(contents))
        only_here = [each for each in held if each.content not in stored]
        here = removal_of_held(only_here)
        if only_here:
            if not confirm(here):
                raise InputError("nothing was removed", hint="pass --yes to confirm")
            await give_up(self._home, self.network, only_here)
            sent = await self._stored([note.cid for note in here.contents])  # uploaded before the cancellation
            gone = {note.cid for note in here.contents}.difference(sent)
            contents = [each for each in contents if each not in gone]
            if not contents:
                return here
        async with releasing():
            put_again = [each for each in held if each not in only_here]
            plan = await self._remove_stored(
                contents, confirm, progress, put_again, which, confirm_repack, is_undoable=is_undoable
            )
        return replace(plan, contents=[*(note for note in here.contents if note.cid not in contents), *plan.contents])

    async def _remove_stored(
        self,
        contents: Sequence[CID],
        confirm: Callable[[RemovalPlan], bool],
        progress: Callable[[Progress], None],
        put_again: Sequence[HeldPut],
        which: Which = every,
        confirm_repack: Callable[[CompactionResult], bool] | None = lambda plan: True,
        *,
        is_undoable: bool = False,
    ) -> RemovalPlan:
        chosen, ledger = await asyncio.to_thread(self._own, contents), self._ledger
        async with using_segments(self._catalog):
            found = await load_terms(self.network, self._catalog, ledger, chosen, wanted=contents)
            removal = Removal(ledger, self.network.key, self._catalog, found, chosen, confirm, which, self.network)
            removal.is_shared = catalog_mode(self._home).is_on
            removal.is_undoable = is_undoable
            plan = await removal.run(self.network.now_ms())
        await give_up(self._home, self.network, put_again)
        if ledger is not None:
            own = [note.cid for note in chosen if not note.role.is_exclusive]
            gone = await asyncio.to_thread(lambda: [cid for cid in own if not self._catalog.references(cid)])
            for line in await stop_removed(ledger, self.network.key, gone):
                told.warning("%s", line)
        near = {segment for note in chosen for segment in found.needs.get(note.cid, ())}
        may_repack = plan.shared and self._home.client_config().auto_compact
        if may_repack and confirm_repack is not None and await asyncio.to_thread(self._is_quick, chosen, near):
            versions = await asyncio.to_thread(self._catalog.histories.notes, contents)
            is_retention = any(note.is_forgotten for notes in versions.values() for note in notes)  # nobody waits for it
            bytes_max = DAEMON_BYTES_MAX if is_retention else AFTER_REMOVAL_BYTES_MAX
            plan = replace(plan, compaction=await self._compact_near(near, bytes_max, progress, confirm_repack))
        return plan

    def _is_quick(self, removed: Sequence[ContentNote], near: Collection[SegmentID]) -> bool:
        """A few small objects free too little to be worth examining the many that share their segments."""
        if sum(note.size_bytes for note in removed) > POST_BYTES_MAX:
            return True
        return sum(map(len, self._catalog.terms.users(near, NEIGHBOURS_MAX + 1)[0].values())) <= NEIGHBOURS_MAX * len(removed)

    async def _compact_near(
        self,
        near: set[SegmentID],
        bytes_max: int,
        progress: Callable[[Progress], None],
        confirm: Callable[[CompactionResult], bool],
    ) -> CompactionResult:
        """Compact after a removal, which has succeeded whatever happens here."""
        compaction = self._compaction(progress)
        compaction.bytes_max = bytes_max
        try:
            with unattended(self._catalog.path, "repacking") as spending, quoted(confirm, may_pay_for_reads=True) as limiting:
                compaction.pay = await spending.optional()
                return await compaction.run(near, limiting)
        except DDSError as error:
            return CompactionResult(problems=[error.message])

    async def compact(
        self,
        confirm: Callable[[CompactionResult], bool],
        progress: Callable[[Progress], None],
        *,
        dry_run: bool,
        only_home: bool,
        purge: bool = False,
    ) -> CompactionResult:
        compaction = self._compaction(progress)
        compaction.only_home, compaction.purge = only_home, purge
        compaction.due = await asyncio.to_thread(self._catalog.removed.due, self.network.now_ms())
        with quoted(confirm, may_pay_for_reads=True) as limiting:
            return await compaction.plan() if dry_run else await compaction.run(confirm=limiting)

    def _compaction(self, progress: Callable[[Progress], None]) -> Compaction:
        if self._ledger is None:
            raise no_ledger()
        return Compaction(self.network, self._catalog, self._ledger, self._home.spool_dir, progress=progress)

    async def _stored(self, contents: Sequence[CID]) -> list[CID]:
        """Return the objects that the catalog lists as being on the network."""
        return await asyncio.to_thread(lambda: [each for each in contents if self._catalog.content(each) is not None])

    async def explain_absence(self, content: CID, error: NotFoundError | NotEnoughFragments) -> None:
        """Add to `error` that the content was not sent yet or was removed, or that its term has ended."""

        if hint := await asyncio.to_thread(lambda: hint_of(self._home, content) or self._undo_hint([content])):
            error.hint = hint
            return
        end = await asyncio.to_thread(self._catalog.terms.end, content)
        explain_expiry(error, end, self.network.now_ms())
        ledger = self._ledger
        if end is None and ledger is not None:
            await explain_unpaid(error, self.network, ledger, content)

    def _refuse_removed(self, contents: Sequence[CID]) -> None:
        for content in contents:
            if hint := self._undo_hint([content]):
                raise InputError(f"{cid_text(content)} was removed in another home; nothing was renewed", hint=hint)

    def _undo_hint(self, contents: Sequence[CID]) -> str:
        for content in contents:
            if (tombstones := self._catalog.deleted.of(content)) and not self._catalog.references(content):
                erased = " --erased" * any(each.is_erased for each in tombstones)
                return f"you have removed it; while nodes have it, undo that with: dds restore {cid_text(content)}{erased}"
        return ""

    def _own(self, contents: Sequence[CID]) -> list[ContentNote]:

        found = {content: self._catalog.content(content) for content in contents}
        for content, note in found.items():
            if note is None:
                hint = hint_of(self._home, content) or "list this home's content with: dds list"
                raise InputError(f"{cid_text(content)} was not put from this home, or was removed", hint=hint)
        return [note for note in found.values() if note is not None]
