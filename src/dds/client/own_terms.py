"""Renewing, recovering and removing a home's content. The methods of the same names in client.py document the behaviour."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace

from dds.client.find.network import Network
from dds.client.pay.adopting import Adoption, find_adopted
from dds.client.pay.content_removal import Removal, RemovalPlan
from dds.client.pay.content_term import tell_end, tell_unpaid
from dds.client.pay.home_terms import all_contents, look_at_terms
from dds.client.pay.recovering import Recovering, RecoveryResult
from dds.client.pay.renewal import Renewal, RenewalOffer, RenewalResult
from dds.client.write.held import give_up, held_here, hint_of, removal_of_held
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, NotEnoughFragments, NotFoundError
from dds.runtime.ledger_client import LedgerClient
from dds.storage.catalog import Catalog, ContentNote
from dds.storage.home import Home


class OwnTerms:
    def __init__(self, network: Network, catalog: Catalog, home: Home, ledger: LedgerClient | None) -> None:
        self.network, self._catalog, self._home, self._ledger = network, catalog, home, ledger

    async def renew(
        self, contents: Sequence[CID], term: str, confirm: Callable[[RenewalOffer], bool], *, adopt: bool
    ) -> RenewalResult:

        unknown = [cid for cid in dict.fromkeys(contents) if adopt and self._catalog.content(cid) is None]
        waiting = {each.content for each in await asyncio.to_thread(held_here, self._home, unknown)}
        foreign = [cid for cid in unknown if cid not in waiting]
        own = [cid for cid in contents if cid not in foreign]
        notes, ledger = await asyncio.to_thread(self._own, own), self._ledger
        if ledger is None:
            raise InputError("nobody pays on this network: content has no term")
        found = await look_at_terms(self.network, self._catalog, ledger, notes, wanted=own)
        others = await find_adopted(self.network, self._catalog, ledger, foreign, found) if adopt else []
        if not others:
            return await Renewal(ledger, self.network.key, self._catalog, found, term, confirm).run()
        adoption = Adoption(self.network, self._catalog, ledger, others)
        found = await adoption.beside(found)
        one = Renewal(ledger, self.network.key, self._catalog, found, term, confirm)
        one.contracts, one.begin = adoption.contracts, adoption.begin
        result = await one.run()
        await adoption.end(result)
        return result

    async def recover(self, contents: Sequence[CID], term: str, confirm: Callable[[RenewalOffer], bool]) -> RecoveryResult:
        if self._ledger is None:
            raise InputError("this network has no ledger: there is nothing to register")
        notes = await asyncio.to_thread(all_contents, self._catalog)
        if not contents:
            found = await look_at_terms(self.network, self._catalog, self._ledger, notes)
            contents = [cid for cid, each in found.terms.items() if each.is_unregistered]
        known, wanted = {note.cid: note for note in notes}, dict.fromkeys(contents)
        own, foreign = [known[cid] for cid in wanted if cid in known], [cid for cid in wanted if cid not in known]
        return await Recovering(self.network, self._catalog, self._ledger, term, confirm).run(own, foreign)

    async def remove(self, contents: Sequence[CID], confirm: Callable[[RemovalPlan], bool]) -> RemovalPlan:

        held = await asyncio.to_thread(held_here, self._home, contents)
        stored = set(await self._stored(contents))
        only_here = [each for each in held if each.content not in stored]
        here = removal_of_held(only_here)
        if only_here:
            if not confirm(here):
                raise InputError("nothing was removed", hint="say --yes to go ahead")
            await give_up(self._home, self.network, only_here)
            sent = await self._stored([note.cid for note in here.contents])  # before it heard of this
            gone = {note.cid for note in here.contents}.difference(sent)
            contents = [each for each in contents if each not in gone]
            if not contents:
                return here
        chosen, ledger = await asyncio.to_thread(self._own, contents), self._ledger
        notes = await asyncio.to_thread(all_contents, self._catalog)
        found = await look_at_terms(self.network, self._catalog, ledger, notes, wanted=contents)
        plan = await Removal(ledger, self.network.key, self._catalog, found, chosen, confirm).run(self.network.now_ms())
        await give_up(self._home, self.network, [each for each in held if each not in only_here])  # the same, put again
        return replace(plan, contents=[*(note for note in here.contents if note.cid not in contents), *plan.contents])

    async def _stored(self, contents: Sequence[CID]) -> list[CID]:
        """Those that this home knows to be on the network."""
        return await asyncio.to_thread(lambda: [each for each in contents if self._catalog.content(each) is not None])

    async def explain_absence(self, content: CID, error: NotFoundError | NotEnoughFragments) -> None:
        """Add to `error` that the content was not sent yet, or that its term has ended."""

        if hint := await asyncio.to_thread(hint_of, self._home, content):
            error.hint = hint
            return
        end = await asyncio.to_thread(self._catalog.terms.end, content)
        tell_end(error, end, self.network.now_ms())
        ledger = self._ledger
        if end is None and ledger is not None:
            await tell_unpaid(error, self.network, ledger, content)

    def _own(self, contents: Sequence[CID]) -> list[ContentNote]:

        found = {content: self._catalog.content(content) for content in contents}
        for content, note in found.items():
            if note is None:
                hint = hint_of(self._home, content) or "see what was: dds list"
                raise InputError(f"{cid_text(content)} was not put from this home", hint=hint)
        return [note for note in found.values() if note is not None]
