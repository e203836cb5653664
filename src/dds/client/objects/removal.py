"""Removes references, and releases the segments that nothing needs any more. Every release of a home goes through `Release`.

A segment ends only when no listed object needs any of its stripes, no running operation holds it, and no other home has pinned
or claimed it. If the needs of some object are unknown, nothing is ended. The ledger is updated before the catalog, so the home
never pays for content that it has no record of. Source: docs/spec/catalog.md, "Releasing".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from typing import Final

from dds.client.discovery.annotations import own_annotations
from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.objects.home_terms import HomeTerms, needs_of_home, terms_of
from dds.client.payment.books import active_holders, find_all, read_books
from dds.client.payment.executor import Executor
from dds.client.payment.holds import releasing_segments
from dds.ledger import rules_11
from dds.ledger.notice import EXPIRED_MS
from dds.ledger.pins import pins_of
from dds.ledger.records import CONTRACTS, SEGMENTS, UPGRADE, WORKING_KEYS, SponsorEntry
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.compaction import CompactionResult
from dds.protocol.keeping import live_pins, may_be_claimed, released_end, running
from dds.protocol.references import Reference
from dds.protocol.replacement import paying
from dds.protocol.restoring import paused_ms_max, tombstone_life_ms, tombstones_of
from dds.protocol.reuse import absent_max
from dds.protocol.terms import LedgerSnapshot, epoch_begins_ms, last_epoch_end, refund
from dds.runtime.dates import iso_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.annotations import Purpose
from dds.wire.catalog import Tombstone
from dds.wire.pins import PIN_BYTES, UNRECORDED

NAMED_MAX: Final = 3  # objects named in one message

Which = Callable[[CID, Reference], bool]  # selects the references to remove


def every(_content: CID, _reference: Reference) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class Erasure:
    """The outcome of an erasure (docs/spec/erasure.md)."""

    withdrawn: list[CID]
    gone_by_ms: int | None  # for the objects that `staying` does not name; None: there are none, or there are problems
    staying: list[str]  # what stays on the network, and why
    problems: list[str]  # what is not finished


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


@dataclass(slots=True)
class Release:
    """All methods raise RemoteError if the ledger is unreachable, and UnavailableError if an object's segments are unknown."""

    ledger: LedgerClient
    key: SigningKey
    catalog: Catalog
    network: Network | None = None  # to ask for manifests and claims
    is_shared: bool = False  # the catalog of all homes has just been read, which settles claims
    only_home: bool = False  # the owner states that this catalog lists all that the key stores
    exclusive: Collection[SegmentID] = ()  # the same, for these segments
    is_asked: bool = False  # by a user, who must be able to stop paying for data whose holders are gone
    silent: set[SegmentID] = field(default_factory=set)  # no holder said whether they are claimed
    may_be_reused: bool = False  # a put may take the release back, so the segments stay recorded and queued

    async def run(self, segments: Collection[SegmentID], going: Collection[CID] = (), which: Which = every) -> set[SegmentID]:
        """Remove these references of `going`, and release what is then unused of `segments`. Returns the segments whose rent
        was ended. One that is unused but cannot be released yet stays queued.
        """
        catalog, keeping = self.catalog, self.catalog.keeping
        async with releasing_segments(catalog):
            held = await asyncio.to_thread(keeping.held, self._now_ms())  # in this order: a put lists its object,
            pins = await asyncio.to_thread(keeping.pins, segments)  # and then turns its hold into known pins
            held |= await asyncio.to_thread(catalog.checks.protected)  # an earlier release of these was a mistake
            unused = await self.unused(segments, going, which) - held
            books = await read_books(self.ledger, self.key.public, sorted(unused), self._now_ms)
            known = await self._known_pins(books, unused, pins)
            ending = {at for at in known if not running(books, at) or live_pins(books, self.key.public, at) <= known[at]}
            forgotten = set() if self.may_be_reused else ending
            await asyncio.to_thread(catalog.compaction.note_releasing, forgotten)
            await Executor(self.ledger, self.key).release(books, known)

            def record() -> None:
                for cid in going:
                    catalog.remove_references(cid, partial(which, cid))
                for segment in forgotten:
                    catalog.forget_segment(segment)  # so that a later put does not reuse it
                kept_ms = {at: epoch_begins_ms(books.params, released_end(books, at)) for at in ending}
                catalog.removed.note_released(kept_ms, self._now_ms() - paused_ms_max(books))
                keeping.forget_pins({at: pins.get(at, ()) for at in ending})
                keeping.unqueue(forgotten | catalog.terms.needed(segments))

            await asyncio.to_thread(catalog.database.batch, "recording a release", record)
        return {at for at in ending if running(books, at)}

    async def unused(
        self, segments: Collection[SegmentID], going: Collection[CID] = (), which: Which = every
    ) -> set[SegmentID]:
        """Return those that no object would need without these references."""
        catalog = self.catalog

        def others() -> HomeTerms:
            gone = {cid for cid in going if all(map(partial(which, cid), catalog.references(cid)))}
            users, unknown = catalog.terms.users(segments, len(gone) + 1)
            staying = sorted({*unknown, *chain(*users.values())} - gone)
            return HomeTerms([*filter(None, map(catalog.content, staying))], catalog.terms.needs(staying), None)

        found = await asyncio.to_thread(catalog.database.batch, "looking up references", others)
        if self.network is not None and len(found.needs) < len(found.notes):
            await needs_of_home(self.network, catalog, found.notes)
            found = await asyncio.to_thread(catalog.database.batch, "looking up references", others)
        if set(segments).issubset(self.exclusive):  # an object with unknown needs is in none of them
            found.notes = [note for note in found.notes if note.cid in found.needs]
        found = await terms_of(catalog, None, self.key.public, found, self._now_ms)
        outcome = "nothing was removed" if going else "no payment was stopped"
        return set(segments) - needed_segments(found, found.notes, self._now_ms(), outcome)

    async def relied_on_elsewhere(self, books: LedgerSnapshot, segments: Collection[SegmentID]) -> set[SegmentID]:
        """Return the paid segments that a release would not end, because of another home or a running put."""
        await asyncio.to_thread(self.catalog.keeping.end_dead_holds, self._now_ms())
        known = await self._known_pins(books, segments, await asyncio.to_thread(self.catalog.keeping.pins, segments))
        paid = (at for at in segments if running(books, at))
        return {at for at in paid if at not in known or live_pins(books, self.key.public, at) - known[at]}

    async def _known_pins(
        self, books: LedgerSnapshot, segments: Collection[SegmentID], pins: Mapping[SegmentID, Sequence[bytes]]
    ) -> dict[SegmentID, set[bytes]]:
        """The pins that a release may remove. Omits the segments that are claimed, or may be."""
        known, doubtful = dict[SegmentID, set[bytes]](), list[SegmentID]()
        for at in segments:
            if self.only_home or at in self.exclusive:
                known[at] = live_pins(books, self.key.public, at)
            else:
                known[at] = set(pins.get(at, [UNRECORDED]))
                doubtful += [at] if running(books, at) and may_be_claimed(books, at) else []
        if self.is_shared or self.network is None or not doubtful:
            return known
        holders = await holders_of(self.network, self.ledger, books, doubtful)
        missed = {at: absent_max(entry.stripes[0].m) for at in doubtful if (entry := books.segments[at])}
        claims = await own_annotations(self.network, Purpose.CLAIM, holders, missed)
        self.silent.update(at for at in doubtful if at not in claims and not self.is_asked)
        return {at: each for at, each in known.items() if at not in self.silent and not claims.get(at)}

    def _now_ms(self) -> int:
        return wall_clock_ms() if self.network is None else self.network.now_ms()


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


async def holders_of(
    network: Network, ledger: LedgerClient, books: LedgerSnapshot, segments: Iterable[SegmentID]
) -> dict[SegmentID, list[NodeID]]:
    """Return each segment's holders according to the ledger."""
    holders = {at: await active_holders(ledger, books.segments.get(at)) for at in segments}
    await find_addresses(network, list({node for nodes in holders.values() for node in nodes}))
    return holders


@dataclass(slots=True)
class Removal:
    """One removal. Call `run` once. `found`: the state of `chosen`. `network`, `is_shared`: as in `Release`."""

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
            InputError: the plan was declined, and nothing has changed. As `Release`.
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
        release = Release(self.ledger, self.key, catalog, self.network, self.is_shared, exclusive=exclusive, is_asked=True)
        unused = await release.unused(own - foreign, going, self.which) - await asyncio.to_thread(catalog.keeping.held, now_ms)
        elsewhere = await release.relied_on_elsewhere(books, unused)
        plan = self._plan(books, sponsorships(books, unused - elsewhere), len(own - unused))
        if self.is_undoable and plan.refund_to_account and plan.refund_ms is not None:
            plan = await _for_working_key(self.ledger, self.key.public, books, plan, plan.refund_ms)
        plan = self._confirmed(replace(plan, elsewhere=len(elsewhere), staying=staying, keeps_rent=bool(staying)))
        await asyncio.to_thread(self._leave_tombstones, now_ms)  # first, so that no release is without its way back
        await release.run(own - foreign, going, self.which)
        await asyncio.to_thread(catalog.keeping.unqueue, foreign)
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


def needed_segments(found: HomeTerms, staying: Sequence[ContentNote], now_ms: int, outcome: str) -> set[SegmentID]:
    """Return the segments that must not be released. An object whose term has finally ended needs none.

    Raises:
        UnavailableError: an object's segments are unknown. `outcome` is appended to the message.
    """
    unknown = [note.name for note in staying if note.cid not in found.needs and not found.terms[note.cid].has_ended(now_ms)]
    if unknown:
        more = f" and {len(unknown) - NAMED_MAX} more" if len(unknown) > NAMED_MAX else ""
        raise UnavailableError(
            f"cannot determine which data is shared with {', '.join(unknown[:NAMED_MAX])}{more}; {outcome}",
            hint="their manifests are currently unavailable: try again later, or remove them too",
        )
    return {segment for note in staying for segment in found.needs.get(note.cid, ())}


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
