"""Recounts a home's references against the ledger, both ways, and repairs the difference: `dds catalog check`.

A segment that nothing needs is released only if this catalog has a record of having used it, or the owner says that no other
home exists. Source: docs/spec/catalog.md, "Checking".
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.former_keys import thefts
from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.discovery.own_manifests import with_manifest
from dds.client.discovery.resolver import Resolver
from dds.client.discovery.survival import segment_survival
from dds.client.objects.adoption import find_foreign
from dds.client.objects.dependencies import Dependencies
from dds.client.objects.home_terms import HomeTerms, all_contents, contract_of, load_terms, remembered_segment
from dds.client.objects.planner import Planner, holders_of, listed_as, unread_names
from dds.client.objects.renewal import RenewalOffer, keep_until
from dds.client.objects.revival import Reviver
from dds.client.payment.books import find_all, read_books
from dds.client.payment.contracts import cancelled
from dds.client.read.fetcher import Fetcher
from dds.erasure.geometry import CUSTOM_CLASS, built_in_contracts, contract_class
from dds.ledger.records import CONTRACTS, contract_id
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.spending import quoted
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, InputError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.text import counted
from dds.protocol.keeping import SLACK_EPOCHS, own_sponsors, running
from dds.protocol.keeping_plan import Pins, Records, plan
from dds.protocol.lookup import Presence
from dds.protocol.references import Role
from dds.protocol.terms import LedgerSnapshot, is_unpaid, own_end, paid_until_ms
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.disk.database import damaged_copies
from dds.wire.manifest import SegmentRow
from dds.wire.rooms import Room

SEARCHED_SEGMENTS_MAX: Final = 1000  # for unlisted objects, in one check

told = logging.getLogger(TOLD)


@dataclass(frozen=True, slots=True)
class Shortfall:
    content: CID
    name: str
    promised_ms: int
    paid_ms: int | None  # None: the ledger no longer has all of it
    is_unregistered: bool = False  # a rollback has lost it, so only a recovery helps


@dataclass(frozen=True, slots=True)
class CheckResult:
    """After a repair, the lists hold what is left."""

    objects: int
    segments: int  # that they need
    short: list[Shortfall]  # paid for less than was promised
    unread: list[str]  # objects whose manifest is unavailable; nothing is released while there are any
    unused: list[SegmentID]  # paid, and known not to be needed
    unknown: list[SegmentID]  # paid, and perhaps needed by another home
    unlocated: int  # further sponsorships that the contracts count, but the ledger's history no longer names
    extended: int = 0  # objects
    released: int = 0  # segments
    cost: int = 0  # base units
    problems: list[str] = field(default_factory=list)
    unlisted: list[CID] = field(default_factory=list)  # objects in paid segments that this catalog has never used
    logged: int = 0  # small objects still in the log; only the log itself was compared

    @property
    def is_consistent(self) -> bool:
        return not (self.short or self.unread or self.unused or self.unknown or self.unlocated)


@dataclass(frozen=True, slots=True)
class Unlisted:
    contents: set[CID]
    is_complete: bool  # every segment was searched
    has_rootless: bool  # in some, no object was found


@dataclass(slots=True)
class Check:
    """`is_shared`, `only_home`: as in `Planner`. The methods raise RemoteError if the ledger is unreachable."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    is_shared: bool = False
    only_home: bool = False
    _unreachable: set[SegmentID] = field(default_factory=set)  # what these hold is unknown, so they stay
    _kept: set[SegmentID] = field(default_factory=set)  # unused, but an object that is short or unread may need them

    async def run(self) -> CheckResult:
        catalog, now_ms = self.catalog, self.network.now_ms()
        held = await asyncio.to_thread(catalog.keeping.held, now_ms)
        held |= await asyncio.to_thread(catalog.jobs.resumable_segments, now_ms)
        found = await load_terms(self.network, catalog, self.ledger, await asyncio.to_thread(all_contents, catalog))
        needed, used = {at for each in found.needs.values() for at in each}, await asyncio.to_thread(self._used)
        books, unlocated = await self._sponsored(needed | used | held)
        spare = {at for at in books.segments if running(books, at)} - needed - held
        logged = await asyncio.to_thread(catalog.posts.unpacked)
        rooms = {at for at in spare if (entry := books.segments[at]) and entry.room and (logged or at not in used)}
        spare -= rooms  # a head or log is found from the key alone, and works without being listed
        unknown = set() if self.only_home else (spare - used) | await self._planner().relied_on_elsewhere(books, spare & used)
        promised = await asyncio.to_thread(catalog.wanted.promised)
        left = await asyncio.to_thread(catalog.keeping.vacated, spare)
        copies = await self._former_copies(books, spare - unknown - left.keys(), found)
        for cid, until_ms in copies.items():
            promised[cid] = max(until_ms, promised.get(cid, 0))
        unknown |= spare & self._unreachable
        unread = unread_names(found, now_ms)
        assert found.books is not None
        objects = listed_as(found.notes, found.needs, _with_dependencies(found, promised), found.books)
        vacated = {at: {*left.get(at, ()), *copies} for at in spare - unknown}  # a copy may lie in several
        records = Records(objects, vacated, Pins(self.network.key.public, {}, vacated), unread=set(vacated if unread else ()))
        planned = plan(records, _united(books, found.books))
        self._kept = set(planned.staying)
        short = [_shortfall(note, found, planned.payments[note.cid]) for note in found.notes if note.cid in planned.payments]
        short = [each for each in short if not await self._was_cancelled(each)]
        return CheckResult(
            sum(not each.holds_catalog for each in found.notes),
            len(needed),
            short,
            unread,
            sorted(spare - unknown),
            sorted(unknown),
            unlocated,
            unlisted=await self._objects_in(books, spare - used),
            logged=len(logged),
        )

    async def repair(self, confirm: Callable[[RenewalOffer], bool], confirm_release: Callable[[int], bool]) -> CheckResult:
        """Extend first: an unused segment may be the only copy of an object that cannot be extended.

        Raises:
            InputError: a quote or the release was declined, or the account has too little.
        """
        network, catalog = self.network, self.catalog
        first = found = await self.run()
        cost, problems = 0, list[str]()
        if first.short:
            ended = [each.content for each in first.short if not await self._fall_back(each)]
            ends = {each.content: each.promised_ms for each in first.short}
            with quoted(confirm) as limiting:
                reviver = Reviver(network, catalog, self.ledger)
                revived = await reviver.pay_again(await reviver.ended(ended), "", limiting)
                kept = await keep_until(network, catalog, self.ledger, ends, limiting)
            cost = sum(each.rent + each.fee + each.reserve for each in (revived, kept))
            problems = [f"{row.name}: {row.problem}; {row.hint or 'try again later'}" for row in kept.contents if row.problem]
            found = await self.run()
        if unreachable := self._unreachable.intersection(found.unknown):
            problems.append(f"kept {counted(len(unreachable), 'segment')} that holders may still have; try again later")
        released = set[SegmentID]()
        if self._kept:
            problems.append(
                "the unused data stays paid, because one of these objects may need it; put them again, or remove them"
            )
        if releasable := [at for at in found.unused if at not in self._kept]:
            for each in found.unlisted if self.only_home else ():
                told.warning("this gives up an object that is not listed here; to keep it: dds renew %s", cid_text(each))
            if not confirm_release(len(releasable)):
                raise InputError("no payment was stopped", hint="pass --yes to confirm")
            released = await self._planner().release(releasable)
        unused, extended = [at for at in found.unused if at not in released], max(0, len(first.short) - len(found.short))
        found = replace(found, unlisted=[]) if self.only_home and not unused else found
        return replace(found, unused=unused, extended=extended, released=len(released), cost=cost, problems=problems)

    async def paid_rooms(self) -> list[Room]:
        """All heads and logs that the key pays for, listed or not."""
        books, _ = await self._sponsored(await asyncio.to_thread(self._used))
        return [entry.room.room for at, entry in books.segments.items() if entry and entry.room and running(books, at)]

    async def objects_beyond(self, needed: set[SegmentID], formers: Sequence[Network]) -> Unlisted:
        """Search the other segments that the key pays for. Holders tell a key only of its own manifests, so `formers`, the
        sessions of the keys from which it has inherited, ask too.
        """
        books, _ = await self._sponsored(set(needed))
        spare = {at for at, entry in books.segments.items() if entry and not entry.room and running(books, at)} - needed
        found = await self._roots_in(books, spare, formers)
        is_complete = not self._unreachable and len(found) == len(spare)
        return Unlisted(set[CID]().union(*found.values()), is_complete, not all(found.values()))

    async def _objects_in(self, books: LedgerSnapshot, segments: Collection[SegmentID]) -> list[CID]:
        found = set[CID]().union(*(await self._roots_in(books, segments)).values())
        return await asyncio.to_thread(lambda: sorted(each for each in found if self.catalog.content(each) is None))

    async def _roots_in(
        self, books: LedgerSnapshot, segments: Collection[SegmentID], formers: Sequence[Network] = ()
    ) -> dict[SegmentID, set[CID]]:
        """Find the objects whose root is in one of these segments: the blocks that a holder has a manifest for."""
        found = {at: set[CID]() for at in sorted(segments)[:SEARCHED_SEGMENTS_MAX]}
        async for at, holders, blocks in self._blocks_in(books, [*found]):
            for network in formers:
                await find_addresses(network, holders)
            for network in self.network, *formers:
                found[at] |= await with_manifest(network, blocks, holders)
        return found

    async def _was_cancelled(self, short: Shortfall) -> bool:
        """Whether an object has left the ledger because its contract was cancelled."""
        if short.paid_ms is not None or (note := await asyncio.to_thread(self.catalog.content, short.content)) is None:
            return False
        contract = await asyncio.to_thread(contract_of, self.catalog, self.network.key.public, note)
        return bool(await cancelled(self.ledger, self.network.key.public, [contract]))

    def _planner(self) -> Planner:
        return Planner(self.ledger, self.network.key, self.catalog, self.network, self.is_shared, self.only_home)

    def _used(self) -> set[SegmentID]:
        """The segments that this catalog has a record of. A rebuilt one may have lost the objects in them."""
        catalog, keeping = self.catalog, self.catalog.keeping
        journals = catalog.segment_ids(), catalog.compaction.forgotten(), catalog.compaction.retiring(), keeping.pinned()
        return set(keeping.vacated()).union(*(() if damaged_copies(catalog.path) else journals))

    async def _sponsored(self, known: set[SegmentID]) -> tuple[LedgerSnapshot, int]:
        """Read all segments that the key pays for, and count those not found. A contract only counts them, so its history
        supplies the ones that are not known; each is then read with a proof.
        """
        publisher, clock = self.network.key.public, self.network.now_ms
        custom = (contract_class(CUSTOM_CLASS, *each) for each in await asyncio.to_thread(self.catalog.geometries))
        books = await read_books(self.ledger, publisher, sorted(known), clock)
        names = {contract_id(publisher, name) for name in (*built_in_contracts(), *custom)} | books.contracts.keys()
        names |= {row.event.contract async for row in self.ledger.all_events(account=publisher) if row.event.contract}
        contracts = zip(sorted(names), await find_all(self.ledger, CONTRACTS, sorted(names)), strict=True)
        counts = {
            name: each.staying_segments
            for name, each in contracts
            if each and each.publisher == publisher and each.cancelled_epoch < 0
        }

        def missing() -> Counter[bytes]:
            found = (each.contract for at in books.segments for each in own_sponsors(books, at) if not each.has_notice)
            return Counter(counts) - Counter(found)

        for name in missing():
            known |= {SegmentID(row.event.segment) async for row in self.ledger.all_events(contract=name) if row.event.segment}
        if len(known) > len(books.segments):
            books = await read_books(self.ledger, publisher, sorted(known), clock)
        return books, missing().total()

    async def _former_copies(self, books: LedgerSnapshot, spare: Collection[SegmentID], found: HomeTerms) -> dict[CID, int]:
        """Find the listed objects whose root is in one of these segments, each with that segment's end. An older release
        left the longer paid copy behind when the same content was put again. A segment from the time of a theft gives no
        date: it may be tiny and list blocks that it lacks, and its end would spend the heir's money.
        """
        ends = dict[CID, int]()
        stolen = await thefts(self.network) if spare else []
        async for at, _, blocks in self._blocks_in(books, sorted(spare)):
            until_ms = paid_until_ms(books.params, max(each.end_epoch for each in running(books, at)))
            if (entry := books.segments[at]) and any(entry.registered_epoch in each for each in stolen):
                until_ms = 0
            ends |= {cid: max(until_ms, ends.get(cid, 0)) for cid in blocks if cid in found.terms}
        return ends

    async def _blocks_in(
        self, books: LedgerSnapshot, segments: list[SegmentID]
    ) -> AsyncIterator[tuple[SegmentID, Sequence[NodeID], list[CID]]]:
        """Yield each segment with its holders and its blocks; with no blocks if nobody can read it."""
        network = self.network
        with closing(Resolver(network)) as resolver:
            for at, holders in (await holders_of(network, self.ledger, books, segments)).items():
                if (segment := await asyncio.to_thread(remembered_segment, self.catalog, at, network.name)) is None:
                    try:
                        segment = await resolver.segment(SegmentRow(at, tuple(holders)))
                        await Fetcher(network).index(segment)
                    except DDSError as error:
                        is_unread = not isinstance(error, FormatError)
                        if is_unread and (await segment_survival(network, at)).presence is not Presence.ABSENT:
                            self._unreachable.add(at)
                yield at, holders, [entry.cid for entry in (segment and segment.entries) or ()]

    async def _fall_back(self, short: Shortfall) -> bool:
        """List an object with the copy that readers now get, if this key pays longer for that."""
        with suppress(DDSError):
            listed = (await asyncio.to_thread(self.catalog.terms.needs, [short.content])).get(short.content, {})
            books = await read_books(self.ledger, self.network.key.public, listed, self.network.now_ms)
            ended = {at for at in listed if is_unpaid(books, at)}  # nodes serve an expired copy for weeks
            needs = (await find_foreign(self.network, self.catalog, short.content, is_own=bool(ended), avoiding=ended)).needs
            books = await read_books(self.ledger, self.network.key.public, needs, self.network.now_ms)
            end = own_end(books, {at: need.stripes for at, need in needs.items()})
            if end and end > books.params.epoch_of(short.paid_ms or 0) + SLACK_EPOCHS:
                await asyncio.to_thread(self.catalog.replace_copy, short.content, needs)
                return True
        return False


def _with_dependencies(found: HomeTerms, promised: dict[CID, int]) -> dict[CID, int]:
    """A dependency is promised what its dependents are, and may reach that by automatic renewal."""
    for note, dependents in Dependencies(found.notes).dependents(found.notes).items():
        until_ms = max(promised.get(each, 0) for each in dependents)
        if note.role == Role.ADDRESS:  # a version may share data that is paid for longer than its site
            heads = [each for each in found.notes if each.name == note.name and each.role == Role.ADDRESS]
            until_ms = min(until_ms, max(promised.get(each.cid, 0) for each in heads))
        if until_ms > (found.terms[note.cid].last_ms or 0):
            promised[note.cid] = max(until_ms, promised.get(note.cid, 0))
    return promised


def _shortfall(note: ContentNote, found: HomeTerms, until_ms: int) -> Shortfall:
    term = found.terms[note.cid]
    return Shortfall(note.cid, note.name, until_ms, None if term.end_epoch is None else term.ends_ms, term.is_unregistered)


def _united(first: LedgerSnapshot, second: LedgerSnapshot) -> LedgerSnapshot:
    return replace(second, segments={**first.segments, **second.segments}, contracts={**first.contracts, **second.contracts})
