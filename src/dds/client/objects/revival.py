"""Revives content whose payment has ended while nodes still hold it. Nothing is uploaded.

Decides which objects that applies to, and what may come back without being asked for; recovery.py collects the holders'
receipts and pays. Source: docs/spec/ledger.md, "Reviving".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from dds.client.discovery.network import Network
from dds.client.objects.adoption import find_foreign
from dds.client.objects.dependencies import Dependencies
from dds.client.objects.home_terms import needs_of_home
from dds.client.objects.recovery import Recovering, accepting_up_to, find_revivable
from dds.client.objects.renewal import RenewalOffer, RenewalResult, require_balance
from dds.client.objects.segment_lock import using_segments
from dds.client.objects.shares import origin_of
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.spending import quoted
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, FormatError, InputError
from dds.primitives.ids import SegmentID
from dds.protocol.lookup import Presence, after_failure
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import Need

Confirm = Callable[[RenewalOffer], bool]
Renew = Callable[[Sequence[CID], Confirm], Awaitable[RenewalResult]]
Quote = Callable[[Sequence[CID]], Awaitable[RenewalOffer | None]]  # None: they need no payment


@dataclass(frozen=True, slots=True)
class Reviver:
    """Revives content for one home, adopting any that the home does not list."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient

    async def ended(self, contents: Sequence[CID], *, is_unasked: bool = False) -> list[CID]:
        """Return the objects that can be revived. `is_unasked` excludes removed objects, cancelled contracts and shares.

        Raises:
            RemoteError, UnavailableError: the ledger is unreachable, or the holders of an unlisted object are.
        """
        notes = await asyncio.to_thread(lambda: [note for cid in contents if (note := self.catalog.content(cid))])
        needs: dict[CID, Mapping[SegmentID, Need]] = {**await needs_of_home(self.network, self.catalog, notes, wanted=contents)}
        foreign = set(contents).difference(note.cid for note in notes)
        for cid in foreign:
            try:
                needs[cid] = (await find_foreign(self.network, self.catalog, cid)).needs
            except DDSError as error:
                # Callers start afresh if there is nothing to revive.
                if not isinstance(error, FormatError | InputError) and after_failure(error) is Presence.UNKNOWN:
                    raise
        found = await find_revivable(self.ledger, needs)
        released = await asyncio.to_thread(self.catalog.compaction.forgotten) if is_unasked and foreign else set()

        shares = {note.cid for note in notes if origin_of(note.name)}

        def is_removed(cid: CID) -> bool:
            return cid in shares or any(
                each.is_removed or (cid in foreign and at in released) for at, each in found[cid].items()
            )

        return [cid for cid in contents if cid in found and not (is_unasked and is_removed(cid))]

    async def was_removed(self, content: CID) -> bool:
        """Whether only an explicit renewal may revive it. Raises as `ended`."""
        return bool(await self.ended([content])) and not await self.ended([content], is_unasked=True)

    async def revive(self, contents: Sequence[CID], term: str = "", confirm: Confirm = lambda offer: True) -> RenewalResult:
        """For servers and daemons: revive, for `term` from now, the objects that have ended and were not removed.

        Raises:
            As `ended`. InputError: the account has too little, or a spending limit does not allow it.
        """
        ended = await self.ended(contents, is_unasked=True)
        return await self.pay_again(ended, term, confirm)

    async def renew(
        self,
        contents: Sequence[CID],
        term: str,
        confirm: Confirm,
        renew: Renew,
        quote: Quote,
        *,
        anchors: Mapping[CID, CID],
        adopt: bool,
    ) -> RenewalResult:
        """Revive the objects that have ended and `renew` the others, on one quote. `anchors` maps each object in a log to the
        anchor whose term it shares. Raises as `ClientSession.renew`.
        """
        stored = list(dict.fromkeys(anchors.get(cid, cid) for cid in contents))
        if not adopt:
            stored = await asyncio.to_thread(
                lambda: [cid for cid in stored if cid in anchors.values() or self.catalog.content(cid)]
            )
        needed = [note.cid for note in await asyncio.to_thread(Dependencies.needed_by, self.catalog, stored)]
        ended = dict.fromkeys(await self.ended(stored))
        hidden = await self.ended(needed, is_unasked=True) if needed else []
        if not ended and not hidden:
            return await renew(contents, confirm)
        others = [cid for cid in contents if anchors.get(cid, cid) not in ended]
        other = await quote(others) if others else None
        result = await self._revive_and_renew([*ended], hidden, others, other, term, confirm, renew)
        rows = {row.content: row for row in result.contents}
        for post in await asyncio.to_thread(self.catalog.posts.unpacked):
            if anchors.get(post.cid) in ended and anchors[post.cid] in rows:
                rows[post.cid] = replace(rows[anchors[post.cid]], content=post.cid, name=post.name)
        unlisted = set(anchors.values()).difference(contents)
        return replace(result, contents=[row for cid, row in rows.items() if cid not in unlisted])

    async def _revive_and_renew(
        self,
        ended: Sequence[CID],
        hidden: Sequence[CID],
        others: Sequence[CID],
        other: RenewalOffer | None,
        term: str,
        confirm: Confirm,
        renew: Renew,
    ) -> RenewalResult:
        """`hidden`: the dependencies that have ended. They are reported only if they fail. `other`: the quote for `others`."""
        balance = await require_balance(self.ledger, self.network.key, 0 if other is None else other.total)
        agreed = 0
        with quoted(confirm) as limiting:

            def confirm_both(offer: RenewalOffer) -> bool:
                nonlocal agreed
                agreed = 0 if other is None else other.total
                offer = replace(offer, contents=[row for row in offer.contents if row.content not in hidden])
                return limiting(offer if other is None else _together(offer, other, balance))

            first = await self.pay_again([*hidden, *ended], term, confirm_both)
            second = await renew(others, accepting_up_to(agreed, limiting)) if others else RenewalResult([], 0, 0, 0)
        rows = [row for row in (*first.contents, *second.contents) if row.content not in hidden or row.problem]
        return RenewalResult(rows, first.rent + second.rent, first.fee + second.fee, first.reserve + second.reserve)

    async def pay_again(self, contents: Sequence[CID], term: str, confirm: Confirm) -> RenewalResult:
        """Revive objects that `ended` has returned."""
        if not contents:
            return RenewalResult([], 0, 0, 0)
        notes = await asyncio.to_thread(lambda: {cid: self.catalog.content(cid) for cid in contents})
        own, foreign = [note for note in notes.values() if note], [cid for cid, note in notes.items() if note is None]
        async with using_segments(self.catalog):
            return await Recovering(self.network, self.catalog, self.ledger, term, confirm).run(own, foreign)


def _together(revival: RenewalOffer, other: RenewalOffer, balance: int) -> RenewalOffer:
    return RenewalOffer(
        [*revival.contents, *other.contents],
        other.term_ms,
        revival.rent + other.rent,
        revival.fee + other.fee,
        revival.reserve + other.reserve,
        balance,
        shortens_others=other.shortens_others or revival.shortens_others,
    )
