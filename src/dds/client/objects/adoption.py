"""Adopts another publisher's content by paying for it under this home's contract, alongside or after the publisher.

The adopter also signs a manifest, because nodes delete a manifest whose publisher has stopped paying, and the content could
then not be found by its ContentID. Adopted content is listed, renewed and removed like any other. This module does the lookups
before the quote and the bookkeeping after it is accepted; renewal.py pays.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.holders import holders_among_known
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.expiry import RESCUE
from dds.client.objects.home_terms import HomeTerms, Term, contract_of, needs_by, present_need
from dds.client.objects.renewal import RenewalResult
from dds.client.payment.books import find_all, read_books
from dds.client.read.completeness import by_best_manifest
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.erasure.geometry import CUSTOM_CLASS, SIZED_CLASSES
from dds.ledger.records import CONTRACTS, Holding, Segment
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import storage_role
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, NotEnoughNodes, UnavailableError
from dds.primitives.ids import NodeID, PublisherID, SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import N_MAX
from dds.protocol.quote import parse_term
from dds.protocol.terms import Books, content_end, paid_until_ms
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.storage.client_state.term_notes import Need
from dds.wire.api import ManifestReply, ManifestRequest
from dds.wire.ledger import OpenContract
from dds.wire.manifest import Manifest

MANIFEST_TIMEOUT_S: Final = 10.0
REPLY_BYTES_MAX: Final = 64 << 10
TERM: Final = "30d"  # of a contract that is opened for it
PRICE_HEADROOM: Final = 2  # its limit, in multiples of the price now

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Adopted:
    """A content that this home is to pay for, and does not yet. `is_known`: it has noted it already: it was cut off in this, or
    has put it once."""

    note: ContentNote
    manifest: Manifest
    needs: Mapping[SegmentID, Need]
    is_known: bool = False
    is_partial: bool = False
    moved_to: tuple[NodeID, ...] = ()  # who holds those of its segments that were encoded anew


async def find_adopted(
    network: Network, catalog: Catalog, ledger: LedgerClient, foreign: Sequence[CID], found: HomeTerms
) -> list[Adopted]:
    """These of other people's, and those of `found` that only others pay for, without a contract of this home's to join them.

    Raises:
        DDSError: nobody has one of `foreign`, or the index of a segment.
    """
    adopted = [await find_foreign(network, catalog, cid) for cid in foreign]
    for note in await _left_to_others(network, catalog, ledger, found):
        with suppress(DDSError):  # then the renewal says what is wrong with it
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
async def find_foreign(network: Network, catalog: Catalog, content: CID) -> Adopted:
    """What a content needs that this home does not pay for, by the best manifest that serves.

    Raises:
        DDSError: nobody has it, or the index of a segment.
    """
    resolver = Resolver(network)

    async def read(blocks: ContentBlocks) -> tuple[Found, dict[SegmentID, Need]]:
        return blocks.found, await needs_by(network, catalog, resolver, blocks.found)

    try:
        (found, needs), is_partial = await by_best_manifest(resolver.manifests(content), resolver, Fetcher(network), read)
    finally:
        resolver.close()
    said, known = found.manifest, await asyncio.to_thread(catalog.content, content)
    note = known or ContentNote(
        content, cid_text(content), said.content_bytes, said.class_name, said.kind, network.now_ms(), (found.source,)
    )
    return Adopted(note, said, needs, known is not None, is_partial)


async def after_moves(ledger: LedgerClient, found: Adopted, entries: Mapping[SegmentID, Segment | None]) -> Adopted:
    """`found` in the encodings that the ledger has now. A manifest leads to a moved segment's old holders for as long as they
    keep their shares, and the numbers of their stripes would pay for other bytes."""
    needs = {at: present_need(need, entries[at]) for at, need in found.needs.items()}
    moved = [entry for at in needs if (entry := entries[at]) is not None and entry.former is not None]
    numbers = list(dict.fromkeys(each.node for entry in moved for each in entry.assignments if each.state == Holding.ACTIVE))
    return replace(found, needs=needs, moved_to=tuple(await ledger.node_ids(numbers[:N_MAX])) if numbers else ())


@dataclass(slots=True)
class Adoption:
    """Of some contents at once, beside those of this home that `found` has."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    contents: Sequence[Adopted]
    contracts: dict[CID, OpenContract] = field(default_factory=dict)  # that each is paid from; opened where there is none

    async def beside(self, found: HomeTerms) -> HomeTerms:
        """`found` with these contents, and until when somebody pays for them.

        Raises:
            UnavailableError: nobody pays for one any more. RemoteError: the ledger does not answer.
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

    async def _contract_for(self, adopted: Adopted, books: Books) -> OpenContract:
        """Such a one as pays for it now."""
        segments = [books.segments.get(segment_id) for segment_id in adopted.needs]
        payers = [entry.contract for segment in segments if segment is not None for entry in segment.sponsors]
        theirs = await self.ledger.find(CONTRACTS, payers[0]) if payers else None
        if theirs is None:
            raise UnavailableError("it is no longer paid for: its term has ended", hint=RESCUE)
        price = books.chain.lane(storage_role(theirs.class_name)).price * PRICE_HEADROOM
        return OpenContract(theirs.class_name, theirs.k, theirs.m, parse_term(TERM, books.params.epoch_ms), price, 0)

    async def begin(self) -> None:
        """Name them to their holders in this home's name, and note them here. To be done when the quote is agreed to, before
        anything is paid.

        Raises:
            NotEnoughNodes: too few take a manifest.
        """
        for each in self.contents:
            await take_over(self.network, self.catalog, each, self.contracts[each.note.cid])

    async def end(self, result: RenewalResult) -> None:
        """What could not be paid for is none of this home's, where nothing at all was paid."""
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
    """With m + 1 holders, of which a third of m may be missing: as a put does."""
    mine = replace(adopted.manifest, publisher=PublisherID(key.public), created_ms=network.now_ms())
    raw, wanted = mine.sign(key, network.name), loss_tolerance + 1
    rows = (*mine.body.segments, *mine.meta.segments)
    named = [*adopted.moved_to, *(node for row in rows for node in row.holders)]
    took = await spread_manifest(network, raw, dict.fromkeys(named), wanted)
    if len(took) < wanted:  # some have gone since: others hold it now
        others = [node for row in rows for _, node in await holders_among_known(network, row.segment_id)]
        took += await spread_manifest(
            network, raw, dict.fromkeys(node for node in others if node not in named), wanted - len(took)
        )
    if len(took) < wanted - loss_tolerance // 3:
        raise NotEnoughNodes(
            f"only {len(took)} of {wanted} nodes accepted your manifest; nothing was paid", hint="try again later"
        )
    return took


async def spread_manifest(network: Network, raw: bytes, nodes: Mapping[NodeID, None], wanted: int) -> list[NodeID]:
    took: list[NodeID] = []
    for node in nodes:
        if len(took) == wanted:
            break
        try:
            reply = await network.client.call(
                node,
                "/v1/manifests",
                ManifestRequest(raw),
                ManifestReply,
                max_bytes=REPLY_BYTES_MAX,
                timeout_s=MANIFEST_TIMEOUT_S,
            )
        except DDSError as error:
            log.info("manifest not accepted by %s: %s", id_text(node), error)
            continue
        took += [node] * reply.kept
    return took
