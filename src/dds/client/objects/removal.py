"""Removes references, with a quote that is the sum of their plan. Source: docs/spec/catalog.md, "Releasing"."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain

from dds.client.discovery.network import Network
from dds.client.objects.home_terms import HomeTerms
from dds.client.objects.planner import Planner, Which, every
from dds.client.payment.books import find_all
from dds.ledger import rules_11
from dds.ledger.notice import EXPIRED_MS
from dds.ledger.pins import pins_of
from dds.ledger.records import CONTRACTS, SEGMENTS, UPGRADE, WORKING_KEYS, SponsorEntry
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.compaction import CompactionResult
from dds.protocol.keeping_plan import Stays
from dds.protocol.references import Reference
from dds.protocol.replacement import paying
from dds.protocol.restoring import tombstone_life_ms, tombstones_of
from dds.protocol.terms import LedgerSnapshot, epoch_begins_ms, last_epoch_end, refund
from dds.runtime.dates import iso_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.wire.catalog import Tombstone
from dds.wire.pins import PIN_BYTES, UNRECORDED


@dataclass(frozen=True, slots=True)
class Erasure:
    """The outcome of an erasure (docs/spec/erasure.md)."""

    withdrawn: list[CID]
    gone_by_ms: int | None  # for the objects that `staying` does not name; None: there are none, or there are problems
    staying: list[str]  # what stays on the network, and why
    problems: list[str]  # what is not finished
    purge_by_ms: int | None = None  # the date holds if a program of this home runs by then; None: the nodes do the rest


@dataclass(frozen=True, slots=True)
class Offline:
    """How a plain removal takes its objects offline."""

    is_done: bool = False  # otherwise it is only planned
    withdrawn: Sequence[CID] = ()  # nodes no longer serve them
    readable: Mapping[CID, str] = field(default_factory=dict)  # the others, and why
    notes: Sequence[str] = ()  # one sentence each


@dataclass(frozen=True, slots=True)
class RemovalPlan:
    """The expected effect of a removal. Amounts are in base units."""

    contents: list[ContentNote]
    segments: int  # segments whose rent ends
    shared: int  # segments that stay paid because this home's other objects need them
    others_pay: int  # how many of `segments` other publishers also pay for, so that nodes keep them
    refund: int  # estimated
    refund_ms: int | None  # when the refund is due
    contracts: list[str]  # the classes of the refunded contracts
    unread: list[str]  # objects whose manifest is unavailable; their payments run to the end of the term
    compaction: CompactionResult | None = None  # set afterwards: compaction of the shared segments
    elsewhere: int = 0  # segments that stay paid because another home of this key relies on them
    staying: Mapping[CID, Sequence[Reference]] = field(default_factory=dict)  # objects that other references keep
    erasure: Erasure | None = None  # set afterwards, if it was asked for
    refund_to_account: int = 0  # the rest of `refund` goes to the contracts' escrow
    names: Mapping[CID, Sequence[str]] = field(default_factory=dict)  # those that a user's removal takes from each object
    warnings: Sequence[str] = ()  # what that user may not expect to lose, one sentence each
    keeps_rent: bool = False  # some of `staying` is prepaid
    restorable: Sequence[Tombstone] = ()  # set afterwards
    restorable_until_ms: int | None = None  # the earliest of theirs, if it is known
    refunds_root: bool = False  # `refund_to_account` goes to the root of this working key
    readable: Offline | None = None  # None for an erasure, and if no object leaves the network

    @property
    def notes(self) -> list[str]:
        """Why something stays, one sentence each."""
        notes = [
            f"{cid_text(cid)} stays stored as {', '.join(each.name for each in left)}, and readable"
            for cid, left in self.staying.items()
        ]
        if self.keeps_rent:
            notes.append("nothing is refunded for content that stays: it keeps its date, renewal and redundancy")
        if self.elsewhere:
            notes.append("you keep paying for data that another home of this key may need; see: dds catalog check")
        return notes

    @property
    def refund_from(self) -> str | None:
        return None if self.refund_ms is None else iso_text(self.refund_ms)


async def note_borrowed(network: Network, catalog: Catalog, ledger: LedgerClient, segment: SegmentID) -> None:
    """Call before first relying on a segment that another home of this key may have stored without a pin. A catalog without
    any pin of it would take UNRECORDED for its own, and could release it.
    """
    entry = await ledger.find(SEGMENTS, segment)
    if entry is None or entry.room or UNRECORDED not in pins_of(entry, network.key.public):
        return
    contracts = await find_all(ledger, CONTRACTS, [each.contract for each in paying(entry)])
    if any(each and each.publisher == network.key.public for each in contracts):
        keeping = catalog.keeping
        await asyncio.to_thread(lambda: keeping.set_pins(keeping.pins([segment]) or {segment: [os.urandom(PIN_BYTES)]}))


@dataclass(slots=True)
class Removal:
    """One removal. Call `run` once. `found`: the state of `chosen`. `network`, `is_shared`: as in `Planner`."""

    ledger: LedgerClient | None
    key: SigningKey
    catalog: Catalog
    found: HomeTerms
    chosen: Sequence[ContentNote]
    confirm: Callable[[RemovalPlan], bool] = lambda plan: True
    which: Which = every
    network: Network | None = None
    is_shared: bool = False
    is_undoable: bool = False  # it leaves tombstones

    async def run(self, now_ms: int) -> RemovalPlan:
        """
        Raises:
            InputError: the plan was declined, and nothing has changed. As `Planner.release`.
        """
        catalog, books, going = self.catalog, self.found.books, [note.cid for note in self.chosen]
        references = await asyncio.to_thread(lambda: {cid: catalog.references(cid) for cid in going})
        staying = {cid: left for cid in going if (left := [each for each in references[cid] if not self.which(cid, each)])}
        if self.ledger is None or books is None:  # on an unpaid network, nodes keep everything
            plan = self._confirmed(replace(self._plan(None, [], 0), staying=staying))
            await asyncio.to_thread(self._leave_tombstones, now_ms)
            for cid in going:
                await asyncio.to_thread(catalog.remove_references, cid, partial(self.which, cid))
            return plan
        own = self._segments(cid for cid in going if cid not in staying)
        foreign = self._segments(await asyncio.to_thread(catalog.posts.packed_elsewhere))  # with another home's posts
        exclusive = self._segments(note.cid for note in self.chosen if note.role.is_exclusive)
        exclusive |= {at for at in own if (entry := books.segments.get(at)) and entry.room}
        planner = Planner(self.ledger, self.key, catalog, self.network, self.is_shared, exclusive=exclusive, is_asked=True)
        planned = await planner.for_segments(own - foreign, going, self.which, books)
        elsewhere = planned.plan.kept(Stays.ELSEWHERE)
        plan = self._plan(books, sponsorships(books, planned.ending), len(own - planned.ending - elsewhere))
        if self.is_undoable and plan.refund_to_account and plan.refund_ms is not None:
            plan = await _for_working_key(self.ledger, self.key.public, books, plan, plan.refund_ms)
        plan = self._confirmed(replace(plan, elsewhere=len(elsewhere), staying=staying, keeps_rent=bool(staying)))
        await asyncio.to_thread(self._leave_tombstones, now_ms)  # first, so that no release is without its way back
        await planner.release(own - foreign, going, self.which, spared=foreign)
        return plan

    def _leave_tombstones(self, now_ms: int) -> None:
        # A sweep selects its own references, and must not take a user's name with them without a trace.
        if not self.is_undoable and (self.which is every or not any(note.several for note in self.chosen)):
            return
        entries = SyncState(self.catalog.database).entries([note.cid for note in self.chosen])
        found = (tombstones_of(cid, entry, partial(self.which, cid), now_ms) for cid, entry in entries.items())
        self.catalog.deleted.add(chain(*found))
        books = self.found.books
        self.catalog.deleted.prune(now_ms - (EXPIRED_MS if books is None else tombstone_life_ms(books)))

    def _segments(self, contents: Iterable[CID]) -> set[SegmentID]:
        return {segment for cid in contents for segment in self.found.needs.get(cid, ())}

    def _confirmed(self, plan: RemovalPlan) -> RemovalPlan:
        if not self.confirm(plan):
            raise InputError("nothing was removed", hint="pass --yes to confirm")
        return plan

    def _plan(self, books: LedgerSnapshot | None, paid: Sequence[tuple[SegmentID, SponsorEntry]], shared: int) -> RemovalPlan:
        if books is None:
            return RemovalPlan(list(self.chosen), 0, shared, 0, 0, None, [], [])
        back = others = 0
        to_account = 0
        for segment_id, entry in paid:
            segment = books.segments[segment_id]
            assert segment is not None
            unused = refund(books, segment, entry)
            back += unused
            to_account += unused if books.contracts[entry.contract].cancelled_epoch >= 0 else min(unused, entry.account_money)
            others += any(each.contract not in books.contracts for each in paying(segment))
        ends = [last_epoch_end(books, entry) for _, entry in paid]
        when = epoch_begins_ms(books.params, max(ends) + 1) if ends else None  # a node settles it then, or soon after
        names = sorted({books.contracts[entry.contract].class_name for _, entry in paid})
        unread = [note.name for note in self.chosen if note.cid not in self.found.needs]
        segments = len({segment for segment, _ in paid})
        return RemovalPlan(list(self.chosen), segments, shared, others, back, when, names, unread, refund_to_account=to_account)


async def _for_working_key(
    ledger: LedgerClient, account: bytes, books: LedgerSnapshot, plan: RemovalPlan, ends_ms: int
) -> RemovalPlan:
    """Its refund is held for another notice period."""
    key, upgrade = await ledger.find_many([(WORKING_KEYS, account), (UPGRADE, b"")])
    if key is None:
        return plan
    if rules_11.govern(upgrade):
        return replace(plan, refunds_root=True)
    return replace(plan, refund_ms=ends_ms + (1 + books.notice_epochs) * books.params.epoch_ms)


def sponsorships(books: LedgerSnapshot, segments: Iterable[SegmentID]) -> list[tuple[SegmentID, SponsorEntry]]:
    """Return this publisher's sponsorships of these segments that last beyond the current epoch."""
    return [
        (segment_id, entry)
        for segment_id in segments
        if (segment := books.segments.get(segment_id)) is not None
        for entry in segment.sponsors
        if entry.contract in books.contracts and entry.end_epoch > books.epoch
    ]


def unused_rent(books: LedgerSnapshot, segments: Iterable[SegmentID]) -> int:
    """Estimate the refund, in base units, if this publisher stops paying for these segments now."""
    return sum(refund(books, segment, entry) for at, entry in sponsorships(books, segments) if (segment := books.segments[at]))
