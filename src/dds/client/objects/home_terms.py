"""Determines the terms of a home's content: reads each object's segments from its manifest once, then queries the ledger.

Does the queries and catalog updates; protocol/terms.py does the arithmetic. Listing, renewal and removal all start here. An
object whose manifest is unavailable keeps the end date recorded when it was put.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from typing import Final, TypeVar

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver, own_manifest
from dds.client.discovery.segments import Segment, open_segment, stripes_of_mask
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.shares import origin_of
from dds.client.payment.books import read_books
from dds.client.payment.contracts import cancelled
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.content_stat import Usage
from dds.client.read.fetcher import Fetcher
from dds.client.read.logged import check_packed
from dds.erasure.geometry import SHARES_CONTRACT, contract_class
from dds.ledger import rent
from dds.ledger.records import (
    ROLLBACKS,
    contract_id,
    is_recovery_open,
)
from dds.ledger.records import Segment as LedgerSegment
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.protocol.references import POSTS_NAME, Role
from dds.protocol.renewal_forecast import after_renewals, in_grace
from dds.protocol.terms import LedgerSnapshot, content_end, is_released, paid_until_ms
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.daemon_records import HealthRecord, Private, RenewalSetting
from dds.storage.client_state.selection import Alike
from dds.storage.client_state.term_records import Kept, Need, RenewalState
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.manifest import Manifest, SegmentRow
from dds.wire.segment import EncodingRecord, index_entry, segment_id_of

SINGLE_LOOKUPS_MAX: Final = 10_000  # objects
MANIFESTS_AT_ONCE: Final = 32
MANIFESTS_PATIENCE_S: Final = 20.0  # for all unread manifests together; the next command continues with the rest
LIST_PATIENCE_S: Final = 5.0  # shorter, for commands that only display
CONTENTS_PER_PAGE: Final = 1000
FORECAST_MS_MAX: Final = 1 << 62  # a large balance lasts longer than SQLite's integers can say
# A time in the catalog: the forecast for the log of posts without its endowments; 0 if it has none.
POSTS_KEPT: Final = "posts-kept"

T = TypeVar("T")
HomeNeeds = Mapping[CID, Mapping[SegmentID, Need]]


def all_contents(catalog: Catalog) -> list[ContentNote]:
    """Return everything that this home pays for, newest first, including the objects that hold its catalog."""
    found = page = catalog.contents(limit=CONTENTS_PER_PAGE, with_own=True)
    while page:
        page = catalog.contents(after=page[-1], limit=CONTENTS_PER_PAGE, with_own=True)
        found += page
    return found


def contents_near(catalog: Catalog, segments: Collection[SegmentID]) -> list[ContentNote]:
    """Return the objects that need or may need these segments. Loading all terms of a large home takes minutes."""
    users, unknown = catalog.terms.users(segments)
    return catalog.contents_of({*unknown, *chain(*users.values())})


def count_sharing(catalog: Catalog, needs: Mapping[CID, Collection[SegmentID]]) -> int:
    """Count the home's other objects that need one of the segments of these."""
    users, _ = catalog.terms.users({segment for each in needs.values() for segment in each})
    return len(set(chain(*users.values())) - needs.keys())


# -- the stripes that objects need ------------------------------------------------------------------------------------------


async def needs_of_home(
    network: Network,
    catalog: Catalog,
    notes: Sequence[ContentNote],
    patience_s: float = MANIFESTS_PATIENCE_S,
    wanted: Collection[CID] = (),
) -> HomeNeeds:
    """Return the stripes that each object needs, omitting objects whose manifest does not arrive in time.

    An expired object is looked up only if it is in `wanted`: nodes have deleted it, so every lookup would run into the timeout.
    """
    terms, only, now = catalog.terms, _if_few(notes), network.now_ms()
    known, ends, kept = await asyncio.to_thread(lambda: (terms.needs(only), terms.ends(only), terms.kept(only)))
    renewing = {cid for cid, each in kept.items() if each.state != RenewalState.ENDED}
    over = {cid for cid, end in ends.items() if end.ends_ms <= now}.difference(wanted, renewing)
    missing = [note for note in notes if note.cid not in known and note.cid not in over]
    if missing:
        await _read_needs(network, catalog, missing, patience_s)
        known = await asyncio.to_thread(terms.needs, only)
    asked = {note.cid for note in notes}
    return {cid: needs for cid, needs in known.items() if cid in asked}


def _if_few(notes: Sequence[ContentNote]) -> list[CID] | None:
    """The objects to look up singly; None if reading whole tables is faster."""
    return sorted(note.cid for note in notes) if len(notes) <= SINGLE_LOOKUPS_MAX else None


async def _read_needs(network: Network, catalog: Catalog, notes: Sequence[ContentNote], timeout_s: float) -> None:
    room = asyncio.Semaphore(MANIFESTS_AT_ONCE)

    async def read(note: ContentNote) -> None:
        async with room:
            before = await asyncio.to_thread(layout_of, note.cid)
            try:
                needs = await read_needs(network, catalog, note)
            except DDSError:
                return
            await asyncio.to_thread(catalog.database.batch, "recording a layout", partial(record, note.cid, before, needs))

    def layout_of(cid: CID) -> object:
        return (listed := catalog.content(cid)) and (listed.put_ms, catalog.terms.needs([cid]))

    def record(cid: CID, before: object, needs: Mapping[SegmentID, Need]) -> None:
        if layout_of(cid) == before:  # else a put or a repack has come between, and has the newer layout
            catalog.terms.set_needs(cid, needs)

    tasks = [asyncio.create_task(read(note)) for note in notes]
    try:
        await asyncio.wait(tasks, timeout=timeout_s)
    finally:
        await cancel_all(tasks)


@upkeep
async def read_needs(network: Network, catalog: Catalog, note: ContentNote) -> dict[SegmentID, Need]:
    """Return the stripes that hold one of this home's objects, including its manifest's sections.

    Raises:
        DDSError: its manifest, or a segment's index, is unavailable.
    """
    resolver = Resolver(network)
    try:
        found = await own_manifest(network, resolver, note, await asyncio.to_thread(catalog.care.manifest, note.cid))
        return await needs_by(network, catalog, resolver, found)
    finally:
        resolver.close()


async def needs_by(network: Network, catalog: Catalog, resolver: Resolver, found: Found) -> dict[SegmentID, Need]:
    """Like `read_needs`, for any object, from the given manifest.

    Raises:
        DDSError: a segment's index is unavailable.
    """
    check_packed(found.manifest)
    blocks = ContentBlocks(found, resolver, Fetcher(network))
    usage = Usage()
    async for body in blocks.bodies():
        usage.add(body)
    usage.add(found.manifest.meta)
    return {
        segment_id: await _need(network, catalog, blocks, usage.rows[segment_id], bits)
        for segment_id, bits in usage.bits.items()
    }


async def _need(network: Network, catalog: Catalog, blocks: ContentBlocks, row: SegmentRow, bits: int) -> Need:
    segment = await asyncio.to_thread(remembered_segment, catalog, row.segment_id, network.name) or await blocks.load_index(row)
    blocks.forget(row.segment_id)
    return need_of(segment, bits)


def need_of(segment: Segment, bits: int) -> Need:
    """Return the stripes that hold the index rows in the bit mask `bits`."""
    assert segment.entries is not None
    rows = bits & (1 << len(segment.entries)) - 1
    return _need_in(segment.record, stripes_of_mask(segment.record, segment.entries.__getitem__, rows))


def _need_in(record: EncodingRecord, stripes: set[int]) -> Need:
    shapes = [record.stripes[stripe] for stripe in stripes]
    return Need(sum(1 << each for each in stripes), max(each.k for each in shapes), max(each.k + each.m for each in shapes))


def remembered_segment(catalog: Catalog, segment_id: SegmentID, network: str) -> Segment | None:
    """Load a segment with its index and holders from the catalog."""
    cached = catalog.segment(segment_id)
    segment = None if cached is None else open_segment(cached.encoding_raw, segment_id, network)
    if cached is None or segment is None or not segment.accepts_index(cached.index_raw):
        return None
    segment.learn_holders(cached.holders)
    return segment


def cached_stripes(catalog: Catalog, network: str, segment_id: SegmentID, bits: int) -> tuple[EncodingRecord, set[int]] | None:
    """The stripes of a segment in the catalog that hold these rows. It decodes only the rows at the ends of runs."""
    cached = catalog.segment(segment_id)
    segment = None if cached is None else open_segment(cached.encoding_raw, segment_id, network)
    if cached is None or segment is None or segment_id_of(cached.index_raw) != segment_id:
        return None
    return segment.record, stripes_of_mask(segment.record, partial(index_entry, cached.index_raw), bits)


def note_put(catalog: Catalog, network: str, manifest: Manifest, ends_ms: int | None) -> None:
    """Record a new object's stripes and, if it is paid for, its end date, without using the network. The stripes of a large
    manifest with separate sections are read on first use.
    """
    if ends_ms is not None:
        catalog.terms.note_end(manifest.content, ends_ms, wall_clock_ms())
    if manifest.sections:
        return
    usage = Usage()
    usage.add(manifest.body)
    needs = {at: _need_in(*each) for at, bits in usage.bits.items() if (each := cached_stripes(catalog, network, at, bits))}
    if len(needs) == len(usage.bits):
        catalog.terms.set_needs(manifest.content, needs)


# -- ledger state -----------------------------------------------------------------------------------------------------------


def contract_of(catalog: Catalog, publisher: bytes, note: ContentNote) -> bytes:
    """Return the ID of the contract that the object's class names. Another may stand in for it (payment/contracts.py)."""
    if origin_of(note.name):
        return contract_id(publisher, SHARES_CONTRACT)
    tier = catalog.tier(note.cid)
    name = note.class_name if tier.k is None or tier.m is None else contract_class(note.class_name, tier.k, tier.m)
    return contract_id(publisher, name)


async def note_unregistered(
    ledger: LedgerClient, catalog: Catalog, publisher: bytes, needs: Mapping[CID, Collection[SegmentID]], books: LedgerSnapshot
) -> set[CID]:
    """Find and record the objects whose term has not ended but that lack a segment on the ledger, unless a cancelled
    contract explains it. Queries the ledger only if a segment is missing.
    """
    missing = [cid for cid, segments in needs.items() if any(books.segments.get(each) is None for each in segments)]
    unknown = set[CID]()
    if missing:
        now_ms, is_recovering = (
            paid_until_ms(books.params, books.epoch),
            is_recovery_open(await ledger.find(ROLLBACKS), books.epoch),
        )

        def payers() -> dict[CID, bytes]:
            ends = catalog.terms.ends(missing)  # an object from before the ledger has none
            paid = {cid for cid in missing if cid not in ends or ends[cid].ends_ms > now_ms}
            if is_recovering:  # objects with automatic renewal have probably been renewed
                kept = catalog.terms.kept(missing)  # a home without a forecast knows only the promise, as a new one does
                paid |= {
                    cid
                    for cid in missing
                    if cid not in kept or (kept[cid].state != RenewalState.ENDED and kept[cid].kept_ms > now_ms)
                }
            notes = [note for cid in missing if cid in paid and (note := catalog.content(cid))]
            return {note.cid: contract_of(catalog, publisher, note) for note in notes}

        paying = await asyncio.to_thread(payers)
        ended = await cancelled(ledger, publisher, paying.values())
        unknown = {cid for cid, contract in paying.items() if contract not in ended}
    await asyncio.to_thread(catalog.terms.note_unregistered, needs, unknown)
    return unknown


# -- terms ------------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Term:
    """An object's term. `ends_ms` is None if it is unknown, or ended without being recorded."""

    ends_ms: int | None
    end_epoch: int | None = None  # from the ledger; None if a segment is missing there or it was not queried
    is_over: bool = False  # by the ledger's clock, or because a segment is missing there
    is_noted: bool = False  # from the catalog, because the ledger was not queried for all of the object
    kept_ms: int | None = None  # estimated end with automatic renewals; None if the ledger has none
    in_grace: bool = False  # its repair reserve pays until `ends_ms`
    is_unregistered: bool = False  # the ledger has lost part of it, or never had it; it was paid for until `ends_ms`

    def has_ended(self, at_ms: int) -> bool:
        """An automatically renewed term ends only when the ledger says so, not when a recorded date passes."""
        is_unsure = self.is_noted and self.kept_ms is not None
        return self.is_over or (self.ends_ms is not None and self.ends_ms <= at_ms and not is_unsure)

    @property
    def last_ms(self) -> int | None:
        """The end of the term, including the renewals that are funded."""
        return None if self.ends_ms is None else max(self.ends_ms, self.kept_ms or 0)

    @property
    def renews(self) -> bool | None:
        """Whether the next renewal is funded; None if that is unknown or the ledger has no automatic renewal."""
        return None if self.kept_ms is None or self.ends_ms is None or self.is_over else self.kept_ms > self.ends_ms


@dataclass(slots=True)
class HomeTerms:
    """A snapshot of the state of some of a home's objects."""

    notes: Sequence[ContentNote]
    needs: HomeNeeds
    books: LedgerSnapshot | None  # None if storage on this network is unpaid or the ledger is unreachable
    terms: dict[CID, Term] = field(default_factory=dict)
    looks: Mapping[CID, HealthRecord] = field(default_factory=dict)  # the last health check of each object
    keeps: Mapping[CID, RenewalSetting] = field(default_factory=dict)  # objects that the home's daemon renews
    privates: Mapping[CID, Private] = field(default_factory=dict)
    partials: Collection[CID] = ()  # objects that are only partly stored
    unfindable: Collection[CID] = ()  # no node had their manifest at the last health check
    alike: Mapping[CID, Alike] = field(default_factory=dict)  # the posts that one of `notes` stands for
    sharers: Sequence[tuple[Mapping[SegmentID, Need], int]] = ()  # needs and sizes of other objects that share the rent
    funded: Collection[SegmentID] = ()  # other segments that the same money renews; without them a forecast errs short

    def count(self, content: CID) -> int:
        return self.alike[content].count if content in self.alike else 1

    def spread(self, values: Mapping[CID, T]) -> dict[CID, T]:
        """Give each value to all objects that its object stands for."""
        return {each: values[cid] for cid in values for each in (self.alike[cid].contents() if cid in self.alike else (cid,))}


async def load_terms(
    network: Network,
    catalog: Catalog,
    ledger: LedgerClient | None,
    notes: Sequence[ContentNote],
    patience_s: float = MANIFESTS_PATIENCE_S,
    wanted: Collection[CID] = (),
) -> HomeTerms:
    """Determine and record the objects' stripes and terms. `patience_s`, `wanted`: as in `needs_of_home`.

    Raises:
        RemoteError, UnavailableError: the ledger is unreachable.
    """
    needs = await needs_of_home(network, catalog, notes, patience_s, wanted)
    return await current_terms(network, catalog, ledger, HomeTerms(notes, needs, None), patience_s)


async def current_terms(
    network: Network, catalog: Catalog, ledger: LedgerClient | None, found: HomeTerms, patience_s: float
) -> HomeTerms:
    """Like `terms_of`. A home that has packed this one's posts may have replaced that copy since, and without a shared catalog
    only the manifest says so.
    """
    found = await terms_of(catalog, ledger, network.key.public, found, network.now_ms)
    if (books := found.books) is None:
        return found
    ending = [
        note
        for note in found.notes
        if found.terms[note.cid].is_unregistered or is_released(books, dict.fromkeys(found.needs.get(note.cid, ()), 0))
    ]
    elsewhere = await asyncio.to_thread(catalog.posts.packed_elsewhere) if ending else set()
    if not (stale := [note for note in ending if note.cid in elsewhere]):
        return found
    await _read_needs(network, catalog, stale, patience_s)
    needs = {**found.needs, **await asyncio.to_thread(catalog.terms.needs, [note.cid for note in stale])}
    return await terms_of(catalog, ledger, network.key.public, replace(found, needs=needs), network.now_ms)


async def terms_of(
    catalog: Catalog, ledger: LedgerClient | None, publisher: bytes, found: HomeTerms, clock_ms: Callable[[], int]
) -> HomeTerms:
    """Like `load_terms`, for objects whose stripes are known. Contacts no node."""
    if ledger is not None:
        books = await read_books(ledger, publisher, chain(*found.needs.values(), found.funded), clock_ms)
        found = replace(found, books=books, needs=await asyncio.to_thread(_following_moves, catalog, found, books))
        lost = await note_unregistered(ledger, catalog, publisher, found.needs, books)
        if found.alike:
            await asyncio.to_thread(_spread_unregistered, catalog, found, lost)
    return await asyncio.to_thread(_with_terms, catalog, found, clock_ms())


def _spread_unregistered(catalog: Catalog, found: HomeTerms, lost: Collection[CID]) -> None:
    if catalog.terms.unregistered():
        catalog.terms.note_unregistered(found.spread(found.needs), set(found.spread(dict.fromkeys(lost))))


def _following_moves(catalog: Catalog, found: HomeTerms, books: LedgerSnapshot) -> HomeNeeds:
    """Update the needs of segments that their holders have re-encoded since the needs were recorded."""
    needs = found.needs
    present = {cid: {at: present_need(need, books.segments[at]) for at, need in each.items()} for cid, each in needs.items()}

    def record() -> None:
        for cid, listed in catalog.terms.needs(moved).items():
            if listed.keys() == moved[cid].keys():  # else a put or a repack has come between
                catalog.terms.set_needs(cid, moved[cid])

    if moved := found.spread({cid: each for cid, each in present.items() if each != needs[cid]}):
        catalog.database.batch("recording a layout", record)
    return present


def present_need(need: Need, entry: LedgerSegment | None) -> Need:
    """A moved segment is paid for as a whole, so a need for its old stripes becomes a need for all its current ones."""
    if entry is None or entry.former is None:
        return need
    count, shapes = rent.stripe_count(entry.stripes), {(run.k, run.k + run.m) for run in entry.stripes}
    if not need.stripes >> count and (need.k, need.n) in shapes:
        return need
    return Need((1 << count) - 1 & ~entry.released, *max(shapes))


def noted_terms(catalog: Catalog, of: HomeTerms | None = None) -> HomeTerms:
    """Return the last recorded state of a `listing.scope`, or of all the home's objects, for offline use."""
    of = of or HomeTerms(all_contents(catalog), {}, None)
    return _with_terms(catalog, replace(of, needs=catalog.terms.needs(_if_few(of.notes)), books=None), 0)


def _with_terms(catalog: Catalog, found: HomeTerms, now_ms: int) -> HomeTerms:
    only, found.terms = _if_few(found.notes), {}
    found.looks, found.keeps, found.privates = catalog.care.looks(only), catalog.care.kept(only), catalog.care.privates(only)
    found.partials, found.unfindable = catalog.care.partials(), catalog.care.unfindable()
    noted, kept, unregistered = catalog.terms.ends(only), catalog.terms.kept(only), catalog.terms.unregistered()
    ahead = None if found.books is None else after_renewals(found.books)
    changed: dict[CID, int] = {}
    by_stripes: dict[tuple[tuple[SegmentID, int], ...], Term | None] = {}
    for note in found.notes:
        needs, last = found.needs.get(note.cid), noted.get(note.cid)
        ends_ms = None if last is None else last.ends_ms
        if note.cid in unregistered:
            found.terms[note.cid] = Term(ends_ms, is_unregistered=True)
            continue
        if found.books is None or ahead is None or needs is None:
            found.terms[note.cid] = _noted_term(ends_ms, kept.get(note.cid))
            continue
        stripes = tuple((segment, need.stripes) for segment, need in needs.items())
        if stripes not in by_stripes:
            by_stripes[stripes] = _paid_term(found.books, ahead, dict(stripes))
        term = found.terms[note.cid] = by_stripes[stripes] or _over(ends_ms, kept.get(note.cid))
        if term.ends_ms is not None and term.ends_ms != ends_ms:
            changed[note.cid] = term.ends_ms
    catalog.terms.note_ends(found.spread(changed), now_ms)
    forecasts = {cid: each for cid, each in _kept_of(found.terms, kept) if cid in changed or each != kept.get(cid)}
    moved = [cid for cid, each in forecasts.items() if cid not in changed and cid in kept and kept[cid].state == each.state]
    catalog.terms.move_kept(found.spread({cid: forecasts.pop(cid).kept_ms for cid in moved}))
    catalog.terms.note_kept(found.spread(forecasts))
    _note_posts_kept(catalog, found)
    return found


def _note_posts_kept(catalog: Catalog, found: HomeTerms) -> None:
    """An endowment of the log pays for no pack of its posts, so their dates must not count it."""
    log = next((note for note in found.notes if note.name == POSTS_NAME and note.role == Role.ANCHOR), None)
    if (books := found.books) is None or log is None or log.cid not in found.needs:
        return
    stripes, kept_ms = {at: need.stripes for at, need in found.needs[log.cid].items()}, None
    if any(
        each.contract in books.endowed for at in stripes if (segment := books.segments.get(at)) for each in segment.sponsors
    ):
        kept_ms = kept_until_ms(books, after_renewals(replace(books, endowed={})), stripes)
    if (kept_ms or 0) != catalog.care.due_ms(POSTS_KEPT):
        catalog.care.set_due(POSTS_KEPT, kept_ms or 0)


def _paid_term(books: LedgerSnapshot, ahead: LedgerSnapshot, stripes: Mapping[SegmentID, int]) -> Term | None:
    if (end := content_end(books, stripes)) is None:
        return None
    kept_ms, grace = kept_until_ms(books, ahead, stripes), in_grace(books, stripes)
    return Term(paid_until_ms(books.params, end), end, end <= books.epoch, kept_ms=kept_ms, in_grace=grace)


def _noted_term(ends_ms: int | None, kept: Kept | None) -> Term:
    if kept is None:
        return Term(ends_ms, is_noted=True)
    if kept.state == RenewalState.ENDED:
        return replace(_over(ends_ms, kept), is_noted=True)
    return Term(ends_ms, is_noted=True, kept_ms=kept.kept_ms, in_grace=kept.state == RenewalState.GRACE)


def _over(ends_ms: int | None, kept: Kept | None) -> Term:
    """If the object was renewed automatically, the recorded end date is stale and is not reported."""
    was_renewed = kept is not None and ends_ms is not None and kept.kept_ms > ends_ms
    return Term(None if was_renewed else ends_ms, is_over=True)


def _kept_of(terms: Mapping[CID, Term], before: Mapping[CID, Kept]) -> Iterator[tuple[CID, Kept]]:
    """Yield the automatic renewal states to record, including for objects whose renewals have ended."""
    for cid, term in terms.items():
        if term.is_noted:
            continue
        if term.is_over and cid in before:
            yield cid, Kept(before[cid].kept_ms, RenewalState.ENDED)
        elif term.kept_ms is not None:
            yield cid, Kept(term.kept_ms, RenewalState.GRACE if term.in_grace else RenewalState.PAID)


def kept_until_ms(books: LedgerSnapshot, ahead: LedgerSnapshot, stripes: Mapping[SegmentID, int]) -> int | None:
    """Estimate until when an object lasts with automatic renewals; None if the ledger does not renew it."""
    end = content_end(ahead, stripes) if all(map(books.segments.get, stripes)) else None
    return None if end is None else min(paid_until_ms(books.params, end), FORECAST_MS_MAX)
