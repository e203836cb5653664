"""Renews marked objects (`dds renew --keep`, an S3 store's packs) where the renewal budget cannot: under a contract that
does not renew, or after the budget was turned off.

It prevents double payment: it queries the ledger before each payment, leaves renewals from the escrow to the ledger, and after
an unfinished payment waits until the ledger must have settled it. It never pays for lost content or for past time.
Source: docs/spec/lifetime.md, "Without a budget".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.giving_up import object_presence
from dds.client.objects.home_terms import HomeTerms, load_terms
from dds.client.objects.listing import health_of
from dds.client.objects.recovery import Recovering
from dds.client.objects.renewal import Renewal
from dds.client.objects.segment_lock import using_segments
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError
from dds.protocol.keeping import own_sponsors
from dds.protocol.lookup import Presence
from dds.protocol.terms import PUT_AGAIN
from dds.runtime.logs import event
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.daemon_records import HealthRecord, RenewalSetting
from dds.storage.client_state.term_records import End, Kept, Need, RenewalState

DUE_PART: Final = 3  # renewed when less than a third of the term is left
TOO_LATE_MS: Final = 24 * 3_600_000  # the ledger allows a renewal for about one epoch after the end
SETTLED_MS: Final = 10 * 60_000  # by then a sent transaction is either in a block or lost

_log: Final = logging.getLogger("dds.home")


def is_due(end: End | None, now_ms: int, kept: Kept | None = None) -> bool:
    """Whether a marked object needs renewal now. An unknown end counts as due, and one long past does not. `kept` is set if the
    ledger renews the object automatically, so that `end` may be stale.
    """
    if end is not None and kept is not None:
        is_near = (end.ends_ms - now_ms) * DUE_PART < end.ends_ms - end.since_ms
        return kept.state == RenewalState.GRACE or (kept.state == RenewalState.PAID and is_near)
    return end is None or (
        end.ends_ms > now_ms - TOO_LATE_MS and (end.ends_ms - now_ms) * DUE_PART < end.ends_ms - end.since_ms
    )


def is_unsettled(keep: RenewalSetting, now_ms: int) -> bool:
    """Whether a payment that a crashed process started may still be in flight."""
    return keep.paying_ms > 0 and abs(now_ms - keep.paying_ms) < SETTLED_MS


@dataclass(frozen=True, slots=True)
class Keeper:
    """Renews one home's marked objects."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient

    async def renew(self, due: Sequence[CID], now_ms: int) -> list[CID]:
        """Renew those of `due` that the ledger confirms are near their end, and return the ones that were extended.

        If funds are short, the objects that end first are paid first.

        Raises:
            RemoteError, UnavailableError: the ledger is unreachable. The next call resumes.
        """
        keeps = await asyncio.to_thread(self.catalog.care.kept)
        by_term: dict[str, list[CID]] = {}
        for cid in due:
            if cid in keeps and not is_unsettled(keeps[cid], now_ms):
                by_term.setdefault(keeps[cid].term, []).append(cid)
        done: list[CID] = []
        async with using_segments(self.catalog):
            for term, cids in by_term.items():
                try:
                    done += await self._pay(cids, term, now_ms)
                except InputError:
                    done += await self._pay_in_turn(cids, term, now_ms)
        return done

    async def recover(self, lost: Sequence[CID]) -> None:
        """Re-register marked objects that the ledger has lost. The ledger accepts each segment only once."""
        notes = [note for note in await asyncio.to_thread(lambda: [self.catalog.content(cid) for cid in lost]) if note]
        if not notes:
            return
        try:
            result = await Recovering(self.network, self.catalog, self.ledger).run(notes)
        except DDSError as error:
            await self._note(dict.fromkeys(lost, (error.message, error.hint or "")))
            return
        await self._note({row.content: (row.problem or "", row.hint or "") for row in result.contents})
        if result.segments:
            event(_log, logging.WARNING, "registered again after a ledger rollback", segments=result.segments)

    async def _pay_in_turn(self, cids: Sequence[CID], term: str, now_ms: int) -> list[CID]:
        done: list[CID] = []
        ends = await asyncio.to_thread(self.catalog.terms.ends, cids)
        for cid in sorted(cids, key=lambda cid: ends[cid].ends_ms if cid in ends else 0):
            try:
                done += await self._pay([cid], term, now_ms)
            except InputError as error:
                await self._note({cid: (error.message, error.hint or "")})
        return done

    async def _pay(self, cids: Sequence[CID], term: str, now_ms: int) -> list[CID]:
        """Raises InputError if the account has too little; nothing has changed then."""
        notes = [note for note in await asyncio.to_thread(lambda: [self.catalog.content(cid) for cid in cids]) if note]
        found = await load_terms(self.network, self.catalog, self.ledger, notes, wanted=cids)
        ends, kept = await asyncio.to_thread(lambda: (self.catalog.terms.ends(cids), self.catalog.terms.kept(cids)))
        lost = {
            note.cid: problem
            for note in notes
            if (problem := _lost(found.looks.get(note.cid)))
            and await object_presence(self.network, self.catalog, note.cid) is Presence.ABSENT
        }
        due = [note for note in notes if is_due(ends.get(note.cid), now_ms, kept.get(note.cid))]
        left = [note for note in due if note.cid not in lost and not found.terms[note.cid].renews]
        wanted = await asyncio.to_thread(lambda: [note for note in left if not self._is_budgeted(found, note)])
        await self._note(lost | {note.cid: ("", "") for note in notes if note.cid not in lost and note not in wanted})
        if not wanted:
            return []
        await asyncio.to_thread(self.catalog.care.note_paying, [note.cid for note in wanted], now_ms)
        try:
            one = Renewal(self.ledger, self.network.key, self.catalog, _only(found, wanted), term, clock_ms=self.network.now_ms)
            result = await one.run()
        except InputError:
            await asyncio.to_thread(self.catalog.care.note_paying, [note.cid for note in wanted], 0)
            raise
        await self._note({row.content: (row.problem or "", row.hint or "") for row in result.contents})
        done = [row.content for row in result.contents if row.problem is None]
        if done:
            event(_log, logging.INFO, "renewed", contents=len(done), term=term, paid=result.rent + result.fee + result.reserve)
        return done

    def _is_budgeted(self, found: HomeTerms, note: ContentNote) -> bool:
        """Whether the renewal budget covers the object. Paying for it here would bypass the budget's limit."""
        if found.books is None or found.books.budget is None or not found.books.budget.limit:
            return False
        books = found.books
        payers = [[books.contracts[each.contract] for each in own_sponsors(books, at)] for at in found.needs.get(note.cid, ())]
        return any(payers) and all(any(contract.renews for contract in each) for each in payers if each)

    async def _note(self, problems: Mapping[CID, tuple[str, str]]) -> None:
        """Record the problems, and log each only when it first appears."""
        before = await asyncio.to_thread(self.catalog.care.kept)
        for cid, (problem, hint) in problems.items():
            if problem and cid in before and not before[cid].problem:
                event(_log, logging.WARNING, "not renewed", content=cid_text(cid), why=problem, hint=hint)
        await asyncio.to_thread(self.catalog.care.note_paid, problems)


def _only(found: HomeTerms, notes: Sequence[ContentNote]) -> HomeTerms:
    return HomeTerms(notes, found.needs, found.books, found.terms)


def _lost(look: HealthRecord | None) -> tuple[str, str] | None:
    """Return the problem and hint for an object that the last health check could not read."""
    if look is None or health_of(Need(0, look.k, look.n), look.live) != "lost":
        return None
    return (
        f"{look.live} of its {look.n} holders answer, but {look.k} are needed",
        f"it will be repaired when they return; {PUT_AGAIN}",
    )
