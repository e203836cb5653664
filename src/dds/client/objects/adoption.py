"""Adopts another publisher's content by paying for it under this home's contract, alongside or after the publisher.

The adopter also signs a manifest, because nodes delete a manifest whose publisher has stopped paying, and the content could
then not be found by its ContentID. Adopted content is listed, renewed and removed like any other. This module does the lookups
before the quote and the bookkeeping after it is accepted; renewal.py pays.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace

from dds.client.discovery.holders import holders_among_known, registered_holders
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.expiry import RESCUE
from dds.client.objects.home_terms import HomeTerms, Term, contract_of, needs_by, present_need
from dds.client.objects.removal import note_borrowed
from dds.client.objects.renewal import RenewalResult
from dds.client.payment.books import find_all, read_books
from dds.client.payment.executor import new_contract
from dds.client.payment.renewal_budget import ensure_budget_before_paying
from dds.client.read.completeness import by_best_manifest
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.client.transfer.manifest import require_enough, spread_manifest
from dds.erasure.geometry import CLASSES, CUSTOM_CLASS, SHARES_CONTRACT, SIZED_CLASSES, Geometry, contract_class
from dds.ledger.records import CONTRACTS, Holding, Segment
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, NotFoundError, UnavailableError
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.units import N_MAX
from dds.protocol.replacement import stored_geometry
from dds.protocol.terms import LedgerSnapshot, content_end, paid_until_ms
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.storage.client_state.term_records import Need
from dds.storage.fragments.manifest_order import named_segments
from dds.wire.ledger import OpenContract
from dds.wire.log import LOGGED_CLASS
from dds.wire.manifest import Manifest


@dataclass(frozen=True, slots=True)
class Adopted:
    """An object that this home is about to start paying for. `is_known`: it is already in the catalog, from an interrupted
    adoption or an earlier put.
    """

    note: ContentNote
    manifest: Manifest
    needs: Mapping[SegmentID, Need]
    is_known: bool = False
    is_partial: bool = False
    moved_to: tuple[NodeID, ...] = ()  # current holders of its re-encoded segments


async def find_adopted(
    network: Network, catalog: Catalog, ledger: LedgerClient, foreign: Sequence[CID], found: HomeTerms
) -> list[Adopted]:
    """Return the objects to adopt: `foreign`, and those in `found` that only others pay for and that have no contract here.

    Raises:
        DDSError: an object in `foreign`, or a segment's index, is unavailable.
    """
    adopted = [await find_foreign(network, catalog, cid) for cid in foreign]
    for note in await _left_to_others(network, catalog, ledger, found):
        with suppress(DDSError):  # the renewal reports the problem
            adopted.append(await find_foreign(network, catalog, note.cid))
    return adopted


async def _left_to_others(network: Network, catalog: Catalog, ledger: LedgerClient, found: HomeTerms) -> list[ContentNote]:
    if found.books is None:
        return []
    own, segments = found.books.contracts, found.books.segments
    paid = {each for each, segment in segments.items() if segment and any(entry.contract in own for entry in segment.sponsors)}
    left = [
        note
        for note in found.notes
        if found.terms[note.cid].end_epoch is not None and paid.isdisjoint(found.needs.get(note.cid, ()))
    ]
    wanted = await asyncio.to_thread(lambda: [contract_of(catalog, network.key.public, note) for note in left])
    contracts = await find_all(ledger, CONTRACTS, wanted)
    return [note for note, each in zip(left, contracts, strict=True) if each is None or each.cancelled_epoch >= 0]


@upkeep
async def find_foreign(
    network: Network, catalog: Catalog, content: CID, *, is_own: bool = False, avoiding: Collection[SegmentID] = ()
) -> Adopted:
    """Find the stripes of an object that this home does not pay for, using the best manifest that works. `is_own`: only
    this key's copies in segments count, and only those without a segment of `avoiding`.

    Raises:
        DDSError: the object, or a segment's index, is unavailable.
    """
    resolver = Resolver(network)

    async def read(blocks: ContentBlocks) -> tuple[Found, dict[SegmentID, Need]]:
        return blocks.found, await needs_by(network, catalog, resolver, blocks.found)

    manifests = resolver.manifests(content, exhaustive=is_own)
    if is_own:
        manifests = _signed_by(network.key.public, manifests, avoiding)
    try:
        (found, needs), is_partial = await by_best_manifest(manifests, resolver, Fetcher(network), read)
    finally:
        resolver.close()
    said, known = found.manifest, await asyncio.to_thread(catalog.content, content)
    note = known or ContentNote(
        content, cid_text(content), said.content_bytes, said.class_name, said.kind, network.now_ms(), (found.source,)
    )
    return Adopted(note, said, needs, known is not None, is_partial)


async def _signed_by(
    publisher: bytes, manifests: AsyncGenerator[Found], avoiding: Collection[SegmentID]
) -> AsyncGenerator[Found]:
    has_any = False
    async with aclosing(manifests):
        async for found in manifests:
            if any(each in avoiding for each in named_segments(found.manifest)):
                continue
            if found.manifest.publisher == publisher and found.manifest.class_name != LOGGED_CLASS:
                has_any = True
                yield found
    if not has_any:
        raise NotFoundError("this key has not stored it in a segment")


async def after_moves(ledger: LedgerClient, found: Adopted, entries: Mapping[SegmentID, Segment | None]) -> Adopted:
    """Update `found` to the encodings now on the ledger. A manifest leads to a moved segment's old holders for as long as they
    keep their shares, and their stripe numbers would pay for the wrong bytes.
    """
    needs = {at: present_need(need, entries[at]) for at, need in found.needs.items()}
    moved = [entry for at in needs if (entry := entries[at]) is not None and entry.former is not None]
    numbers = list(dict.fromkeys(each.node for entry in moved for each in entry.assignments if each.state == Holding.ACTIVE))
    return replace(found, needs=needs, moved_to=tuple(await ledger.node_ids(numbers[:N_MAX])) if numbers else ())


@dataclass(slots=True)
class Adoption:
    """Adopts several objects as part of one renewal."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    contents: Sequence[Adopted]
    contracts: dict[CID, OpenContract] = field(default_factory=dict)  # pays for each object; opened if missing

    async def beside(self, found: HomeTerms) -> HomeTerms:
        """Return `found` plus the adopted objects and their current terms.

        Raises:
            UnavailableError: one is no longer paid for. RemoteError: the ledger is unreachable.
        """
        segments = [at for needs in (*found.needs.values(), *(each.needs for each in self.contents)) for at in needs]
        books = await read_books(self.ledger, self.network.key.public, segments, self.network.now_ms)
        self.contents = [await after_moves(self.ledger, each, books.segments) for each in self.contents]
        needs = {**found.needs, **{each.note.cid: each.needs for each in self.contents}}
        terms = dict(found.terms)
        for each in self.contents:
            end = content_end(books, {segment_id: need.stripes for segment_id, need in each.needs.items()})
            terms[each.note.cid] = Term(None if end is None else paid_until_ms(books.params, end), end)
            self.contracts[each.note.cid] = await self._contract_for(each, books)
        notes = {note.cid: note for note in (*found.notes, *(each.note for each in self.contents))}
        return HomeTerms(list(notes.values()), needs, books, terms)

    async def _contract_for(self, adopted: Adopted, books: LedgerSnapshot) -> OpenContract:
        """Return a contract like the one that pays for the object now."""
        segments = [books.segments.get(segment_id) for segment_id in adopted.needs]
        payers = [entry.contract for segment in segments if segment is not None for entry in segment.sponsors]
        theirs = await self.ledger.find(CONTRACTS, payers[0]) if payers else None
        if theirs is None:
            raise UnavailableError("it is no longer paid for: its term has ended", hint=RESCUE)
        name = theirs.class_name
        geometry = theirs.k, theirs.m
        if name == SHARES_CONTRACT and adopted.note.class_name in CLASSES:  # its reader keeps it as ordinary content
            name = adopted.note.class_name
            geometry = CLASSES[name]
        if adopted.note.class_name in (CUSTOM_CLASS, *SIZED_CLASSES):
            # Their contract may be named for another geometry, and the catalog records this one's.
            widest = max((run for each in segments if each for run in each.stripes), key=lambda run: (run.k, run.m))
            stored = stored_geometry(adopted.note.class_name, widest, [Geometry(*geometry)])
            if stored in SIZED_CLASSES.get(adopted.note.class_name, [stored]):
                geometry = stored
                name = contract_class(adopted.note.class_name, *stored)
        return new_contract(name, *geometry, books.params)

    async def begin(self) -> None:
        """Publish this home's manifests and add the objects to the catalog. Call after the quote is accepted and before paying.

        Raises:
            NotEnoughNodes: too few nodes accepted a manifest.
        """
        await ensure_budget_before_paying(self.ledger, self.network.key, self.network.first_budget)
        for each in self.contents:
            if each.manifest.publisher == self.network.key.public:
                for segment in sorted(each.needs.keys() - await asyncio.to_thread(self.catalog.terms.needed, each.needs)):
                    await note_borrowed(self.network, self.catalog, self.ledger, segment)
            await take_over(self.network, self.catalog, each, self.contracts[each.note.cid])

    async def end(self, result: RenewalResult) -> None:
        """If nothing at all was paid, remove the failed objects from the catalog again."""
        failed = {row.content for row in result.contents if row.problem is not None and not result.rent}
        for each in self.contents:
            if each.note.cid in failed and not each.is_known:
                await asyncio.to_thread(self.catalog.forget_content, each.note.cid)


async def take_over(network: Network, catalog: Catalog, adopted: Adopted, contract: OpenContract) -> None:
    note = adopted.note
    if adopted.manifest.publisher != network.key.public:
        note = replace(note, holders=tuple(await publish_manifest(network, adopted, network.key, contract.m)))
    tier = TierNote(contract.k, contract.m) if note.class_name in (CUSTOM_CLASS, *SIZED_CLASSES) else None
    if adopted.is_known:
        tier = await asyncio.to_thread(catalog.tier, note.cid)
    await asyncio.to_thread(catalog.care.note_partial, note.cid, note.put_ms if adopted.is_partial else None)
    await asyncio.to_thread(catalog.add_content, note, tier)
    await asyncio.to_thread(catalog.terms.set_needs, note.cid, adopted.needs)


async def publish_manifest(network: Network, adopted: Adopted, key: SigningKey, loss_tolerance: int) -> list[NodeID]:
    """Sign the manifest with `key`, and send it to m + 1 holders."""
    mine = replace(adopted.manifest, publisher=PublisherID(key.public), created_ms=network.now_ms())
    raw, wanted = mine.sign(key, network.name), loss_tolerance + 1
    rows = (*mine.body.segments, *mine.meta.segments)
    named = [*adopted.moved_to, *(node for row in rows for node in row.holders)]
    took = await spread_manifest(network, raw, named, wanted)
    for holders_of in (registered_holders, holders_among_known):
        if len(took) < wanted:  # some holders have been replaced
            others = [node for row in rows for _, node in await holders_of(network, row.segment_id) if node not in named]
            took += await spread_manifest(network, raw, others, wanted - len(took))
            named += others
    require_enough(took, loss_tolerance, "your manifest; nothing was paid")
    return took
