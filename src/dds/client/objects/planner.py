"""Reads the records and the ledger for `protocol/keeping_plan.py`, and sends its releases. No other module sends one.

The ledger is updated before the catalog, so the home never pays for content that it has no record of.
Source: docs/spec/catalog.md, "The plan", "Releasing".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from dds.client.discovery.annotations import own_annotations
from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.objects.home_terms import HomeNeeds, HomeTerms, needs_of_home, present_need, terms_of
from dds.client.payment.books import active_holders, read_books
from dds.client.payment.executor import Executor
from dds.client.payment.holds import releasing_segments
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.keeping import live_pins, may_be_claimed, released_end, running
from dds.protocol.keeping_plan import Listed, Pins, Plan, Records, Stays, plan
from dds.protocol.references import Reference
from dds.protocol.restoring import paused_ms_max
from dds.protocol.reuse import absent_max
from dds.protocol.terms import LedgerSnapshot, epoch_begins_ms
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.annotations import Purpose

NAMED_MAX: Final = 3  # objects named in one message

Which = Callable[[CID, Reference], bool]  # selects the references to remove


def every(_content: CID, _reference: Reference) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class Planned:
    plan: Plan
    records: Records
    books: LedgerSnapshot

    @property
    def ending(self) -> set[SegmentID]:
        """The vacated segments that are no longer paid once the plan is carried out."""
        return self.records.vacated.keys() - self.plan.staying.keys()


class _Users(NamedTuple):
    """What the catalog says of some segments."""

    needed: set[SegmentID]
    vacated: dict[SegmentID, set[CID]]
    former: list[ContentNote]  # listed objects that have left one
    needs: HomeNeeds  # of those
    unknown: list[ContentNote]  # objects that may be in one, because their layout is unknown


@dataclass(slots=True)
class Planner:
    """All methods raise RemoteError if the ledger is unreachable."""

    ledger: LedgerClient
    key: SigningKey
    catalog: Catalog
    network: Network | None = None  # to ask for manifests and claims
    is_shared: bool = False  # the catalog of all homes has just been read, which settles claims
    only_home: bool = False  # the owner states that this catalog lists all that the key stores
    exclusive: Collection[SegmentID] = ()  # the same, for these segments
    is_asked: bool = False  # by a user, who must be able to stop paying for data whose holders are gone
    silent: set[SegmentID] = field(default_factory=set)  # no holder said whether they are claimed

    async def for_objects(self, contents: Collection[CID], *, only_stated: bool = False) -> Planned:
        """Plan the payments and pins of these objects. `only_stated`: the ends that were last read are no promise."""
        catalog = self.catalog
        held = await asyncio.to_thread(catalog.keeping.held, self._now_ms())
        notes = await asyncio.to_thread(catalog.contents_of, contents)
        if self.network is not None:
            await needs_of_home(self.network, catalog, notes)
        needs = await asyncio.to_thread(catalog.terms.needs, contents)
        segments = set(chain(*needs.values()))
        pins = Pins(self.key.public, await asyncio.to_thread(catalog.keeping.pins, segments))
        books = await read_books(self.ledger, self.key.public, sorted(segments), self._now_ms)
        promised = await asyncio.to_thread(catalog.wanted.stated if only_stated else catalog.wanted.promised, contents)
        foreign = await asyncio.to_thread(catalog.posts.packed_elsewhere)
        records = Records(listed_as(notes, needs, promised, books, foreign), {}, pins, held=held)
        return Planned(plan(records, books), records, books)

    async def for_segments(
        self,
        segments: Collection[SegmentID],
        going: Collection[CID] = (),
        which: Which = every,
        books: LedgerSnapshot | None = None,
    ) -> Planned:
        """Plan the release of segments that the caller knows to be vacated, once these references of `going` are removed.
        `books` spares a query if it has all that is needed.

        Raises:
            UnavailableError: an object whose layout is unknown may need one.
        """
        catalog, keeping = self.catalog, self.catalog.keeping
        held = await asyncio.to_thread(keeping.held, self._now_ms())  # in this order: a put lists its object,
        pins = await self._pins(segments)  # and then turns its hold into known pins
        held |= await asyncio.to_thread(catalog.checks.protected)  # an earlier release of these was a mistake
        users = await asyncio.to_thread(self._users, segments, going, which)
        if users.unknown and self.network is not None:
            await needs_of_home(self.network, catalog, users.unknown)
            users = await asyncio.to_thread(self._users, segments, going, which)
        names = list[str]()
        if users.unknown:
            terms = await terms_of(catalog, None, self.key.public, HomeTerms(users.unknown, {}, None), self._now_ms)
            names = unread_names(terms, self._now_ms())
        wanted = (set(segments) - users.needed - held).union(*users.needs.values())
        if books is None or not wanted <= books.segments.keys():
            books = await read_books(self.ledger, self.key.public, sorted(wanted), self._now_ms)
        objects = listed_as(users.former, users.needs, await asyncio.to_thread(catalog.wanted.promised, users.needs), books)
        records = Records(objects, users.vacated, pins, users.needed, held, unread=set(segments if names else ()))
        if (found := plan(records, books)).kept(Stays.UNREAD):
            raise layouts_unknown(names, "nothing was removed" if going else "no payment was stopped")
        if claimed := await self._claimed(books, set(segments) - found.kept(Stays.ONLY_COPY, Stays.NEEDED, Stays.HELD)):
            records = replace(records, pins=replace(pins, claimed=claimed))
            found = plan(records, books)
        return Planned(found, records, books)

    async def release(
        self,
        segments: Collection[SegmentID],
        going: Collection[CID] = (),
        which: Which = every,
        *,
        spared: Collection[SegmentID] = (),
        may_be_reused: bool = False,
    ) -> set[SegmentID]:
        """Carry out the releases of `for_segments`, and remove the references. Returns the segments whose rent was ended. One
        that has to wait stays vacated. Raises as `for_segments`.

        `spared`: segments of `going` that must not count as vacated. `may_be_reused`: a put may take the release back, so the
        segments stay recorded.
        """
        catalog, keeping = self.catalog, self.catalog.keeping
        async with releasing_segments(catalog):
            planned = await self.for_segments(segments, going, which)
            books, ending = planned.books, planned.ending
            forgotten = set() if may_be_reused else ending
            # A later plan does not know that a segment is exclusive, and would take its pins for another home's.
            waiting = await self._live_pins(planned.plan.kept(Stays.HELD).intersection(self.exclusive))
            await asyncio.to_thread(catalog.compaction.note_releasing, forgotten)
            await Executor(self.ledger, self.key).release_pins(planned.plan.releases)

            def record() -> None:
                for cid in going:
                    catalog.remove_references(cid, partial(which, cid))
                for segment in forgotten:
                    catalog.forget_segment(segment)  # so that a later put does not reuse it
                kept_ms = {at: epoch_begins_ms(books.params, released_end(books, at)) for at in ending}
                catalog.removed.note_released(kept_ms, self._now_ms() - paused_ms_max(books))
                keeping.forget_pins({at: planned.records.pins.known.get(at, ()) for at in ending})
                keeping.set_pins(waiting)
                needed = catalog.terms.needed(segments) - planned.plan.kept(Stays.ONLY_COPY)
                keeping.forget_vacated({*forgotten, *needed, *spared})

            await asyncio.to_thread(catalog.database.batch, "recording a release", record)
        return {at for at in ending if running(books, at)}

    async def relied_on_elsewhere(self, books: LedgerSnapshot, segments: Collection[SegmentID]) -> set[SegmentID]:
        """Return the paid segments that a release would not end, because of another home or a running put."""
        await asyncio.to_thread(self.catalog.keeping.end_dead_holds, self._now_ms())
        pins = replace(await self._pins(segments), claimed=await self._claimed(books, segments))
        return {at for at in segments if pins.is_relied_on_elsewhere(books, at)}

    def _users(self, segments: Collection[SegmentID], going: Collection[CID], which: Which) -> _Users:
        catalog = self.catalog

        def look() -> _Users:
            gone = {cid for cid in going if all(map(partial(which, cid), catalog.references(cid)))}
            users, unknown = catalog.terms.users(segments, len(gone) + 1)
            needed = {at for at, each in users.items() if not gone.issuperset(each)}
            vacated = {at: set[CID]() for at in segments} | catalog.keeping.vacated(segments)
            former = catalog.contents_of(set(chain(*vacated.values())) - gone)
            others = set() if set(segments).issubset(self.exclusive) else set(unknown) - gone
            needs = catalog.terms.needs([each.cid for each in former])
            return _Users(needed, vacated, former, needs, catalog.contents_of(others))

        return catalog.database.batch("looking up references", look)

    async def _pins(self, segments: Collection[SegmentID]) -> Pins:
        known = await asyncio.to_thread(self.catalog.keeping.pins, segments)
        return Pins(self.key.public, known, set(segments if self.only_home else self.exclusive))

    async def _live_pins(self, segments: Collection[SegmentID]) -> dict[SegmentID, list[bytes]]:
        if not segments:
            return {}
        books = await read_books(self.ledger, self.key.public, sorted(segments), self._now_ms)
        return {at: sorted(pins) for at in segments if (pins := live_pins(books, self.key.public, at))}

    async def _claimed(self, books: LedgerSnapshot, segments: Collection[SegmentID]) -> set[SegmentID]:
        """Return the segments that another home has claimed, or may have."""
        if self.is_shared or self.only_home or self.network is None:
            return set()
        doubtful = [at for at in segments if at not in self.exclusive and running(books, at) and may_be_claimed(books, at)]
        if not doubtful:
            return set()
        holders = await holders_of(self.network, self.ledger, books, doubtful)
        missed = {at: absent_max(entry.stripes[0].m) for at in doubtful if (entry := books.segments[at])}
        claims = await own_annotations(self.network, Purpose.CLAIM, holders, missed)
        self.silent.update(at for at in doubtful if at not in claims and not self.is_asked)
        return {at for at in doubtful if at in self.silent or claims.get(at)}

    def _now_ms(self) -> int:
        return wall_clock_ms() if self.network is None else self.network.now_ms()


def listed_as(
    notes: Iterable[ContentNote],
    needs: HomeNeeds,
    promised_ms: dict[CID, int],
    books: LedgerSnapshot,
    foreign: Collection[CID] = (),
) -> dict[CID, Listed]:
    """`foreign`: posts that another home has packed."""

    def stripes(cid: CID) -> dict[SegmentID, int] | None:
        if cid not in needs:
            return None
        return {at: present_need(need, books.segments[at]).stripes for at, need in needs[cid].items()}

    return {
        each.cid: Listed(stripes(each.cid), promised_ms.get(each.cid, 0), not (each.role.is_exclusive or each.cid in foreign))
        for each in notes
    }


def unread_names(found: HomeTerms, now_ms: int) -> list[str]:
    """Name the objects that may need any segment. One whose term has finally ended needs none."""
    return [each.name for each in found.notes if each.cid not in found.needs and not found.terms[each.cid].has_ended(now_ms)]


def layouts_unknown(names: Sequence[str], outcome: str) -> UnavailableError:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return UnavailableError(
        f"cannot determine which data is shared with {', '.join(names[:NAMED_MAX])}{more}; {outcome}",
        hint="their manifests are currently unavailable: try again later, or remove them too",
    )


async def holders_of(
    network: Network, ledger: LedgerClient, books: LedgerSnapshot, segments: Iterable[SegmentID]
) -> dict[SegmentID, list[NodeID]]:
    """Return each segment's holders according to the ledger."""
    holders = {at: await active_holders(ledger, books.segments.get(at)) for at in segments}
    await find_addresses(network, list({node for nodes in holders.values() for node in nodes}))
    return holders
