"""Measures how much of each segment a home still needs, and which segments compaction may touch.

Reads the manifests and indexes in the catalog; only the sections of a large manifest come from the network. Anything in doubt
counts as live and is not moved. Source: docs/spec/compaction.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.home_terms import LIST_PATIENCE_S, HomeNeeds, HomeTerms, contract_of, remembered_segment
from dds.client.objects.listing import HomeList
from dds.client.payment.put_terms import PRICE_SLACK_PPM
from dds.client.read.content_stat import Usage
from dds.client.read.dag_check import blocks_of
from dds.client.replicated.heads.anchors import is_anchor
from dds.erasure.geometry import SIZED_CLASSES, stored_bytes, stripe_shapes
from dds.erasure.savings import rows_of
from dds.erasure.segment_builder import ends_with_mark
from dds.ledger import rent
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.roles import ASN, storage_role
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.primitives.money import share_ppm
from dds.protocol.compaction import BACKUP_THRESHOLDS, Candidate, Repack, Terms, Thresholds, plan_repacks
from dds.protocol.contract_choice import DEFAULT_NAMES
from dds.protocol.quote import put_quote
from dds.protocol.replacement import Form, form_of, needed_end, obstacle, payers_of, paying
from dds.protocol.terms import LedgerSnapshot
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.fragments.manifest_order import parse_stored
from dds.wire.ledger import EPOCH_MAX
from dds.wire.manifest import INLINE_BODY_BYTES_MAX, Body, Manifest, encode_body
from dds.wire.segment import INDEX_ROW_BYTES

MANIFEST_GROWTH_MAX: Final = 2  # the factor that a quote allows for, since moving blocks may split runs
UNFINISHED: Final = "the purge is not finished; run it again"


@dataclass(frozen=True, slots=True)
class Live:
    """The live data in one segment."""

    size_bytes: int  # blocks as stored, with their index rows
    blocks: int
    root: bytes  # of the encoding in the catalog
    has_dead: bool  # some of its blocks are not live
    class_name: str = ""  # of that encoding


@dataclass(slots=True)
class Survey:
    users: dict[SegmentID, list[ContentNote]] = field(default_factory=dict)  # newest first
    live: dict[SegmentID, Live] = field(default_factory=dict)  # only segments whose users' manifests were all read
    contracts: dict[CID, bytes] = field(default_factory=dict)  # the contract that each object was put under
    manifest_bytes: dict[CID, int] = field(default_factory=dict)  # body sizes of the manifests that were read
    meta: set[SegmentID] = field(default_factory=set)  # segments of manifest sections, replaced with their manifests
    ends: dict[CID, int] = field(default_factory=dict)  # from `needed_ends`
    backups: dict[CID, bytes] = field(default_factory=dict, kw_only=True)  # the history of each version of a backup
    expired: set[CID] = field(default_factory=set, kw_only=True)  # objects with a segment that the ledger has closed


@dataclass(frozen=True, slots=True)
class Job:
    """A repack, the contract that pays for it, and the objects that get a new manifest, newest first."""

    repack: Repack
    contract: bytes
    contents: list[ContentNote]
    cost_max: int  # base units
    form: Form | None = None  # None: the contract's own class
    payers: tuple[tuple[str, int], ...] = ()  # contract names and their terms in epochs; the first stores the segment
    expired: frozenset[CID] = field(default=frozenset(), kw_only=True)  # of `contents`, as in `Survey`


async def bodies_of(network: Network, manifest: Manifest) -> list[Body]:
    """Return the manifest's bodies. Raises DDSError if its sections cannot be read."""
    if not manifest.sections:
        return [manifest.body]
    with blocks_of(network, manifest) as blocks:
        return [body async for body in blocks.bodies()]


async def having_block(
    network: Network, catalog: Catalog, segment_id: SegmentID, block: CID, notes: Sequence[ContentNote]
) -> list[ContentNote]:
    """Those of a segment's objects that need this block of it, as far as the home has their manifests."""
    segment = await asyncio.to_thread(remembered_segment, catalog, segment_id, network.name)
    if segment is None or segment.entry_of(block) is None:
        return []
    found = []
    for note, raw in await asyncio.to_thread(lambda: [(each, catalog.care.manifest(each.cid)) for each in notes]):
        usage = Usage()
        with suppress(DDSError):
            for body in await bodies_of(network, manifest) if (manifest := parse_stored(raw)) else ():
                usage.add(body)
        found += [note] * (usage.bits.get(segment_id, 0) >> segment.by_cid[block] & 1)
    return found


async def survey(
    network: Network, catalog: Catalog, found: HomeTerms, patience_s: float, only: Collection[SegmentID] | None = None
) -> Survey:
    """Survey the segments that `found` needs, or `only` these. `patience_s`: the total timeout for manifest sections."""
    result = Survey()
    notes = {
        note.cid: note for note in found.notes if any(only is None or each in only for each in found.needs.get(note.cid, ()))
    }
    for note in notes.values():
        for segment in found.needs[note.cid]:
            if only is None or segment in only:
                result.users.setdefault(segment, []).append(note)
        if found.books is not None and not all(map(found.books.segments.get, found.needs[note.cid])):
            result.expired.add(note.cid)
    bits: dict[SegmentID, int] = {}
    read: set[CID] = set()
    large: list[Manifest] = []

    def add(manifest: Manifest, bodies: Sequence[Body]) -> None:
        usage = Usage()
        for body in (*bodies, manifest.meta):
            usage.add(body)
        if usage.bits.keys() == found.needs[manifest.content].keys():  # otherwise a different manifest is paid for
            read.add(manifest.content)
            result.manifest_bytes[manifest.content] = sum(len(encode_body(body)) for body in bodies)
            for segment, rows in usage.bits.items():
                bits[segment] = bits.get(segment, 0) | rows

    def read_noted() -> None:
        result.backups = {version.content: each.id for each in catalog.histories.backups() for version in each.versions}
        for cid, note in notes.items():
            result.contracts[cid] = contract_of(catalog, network.key.public, note)
            if (manifest := parse_stored(catalog.care.manifest(cid))) is None:
                continue
            if manifest.sections:
                large.append(manifest)
            else:
                add(manifest, [manifest.body])

    await asyncio.to_thread(read_noted)
    with suppress(TimeoutError):
        async with asyncio.timeout(patience_s):
            for manifest in large:
                with suppress(DDSError):
                    add(manifest, await bodies_of(network, manifest))
    meta = result.meta = {row.segment_id for manifest in large for row in manifest.meta.segments}
    known = {each: bits[each] for each, users in result.users.items() if each not in meta and all(n.cid in read for n in users)}
    result.live = await asyncio.to_thread(lambda: dict(_measure(catalog, network.name, known)))
    return result


def _measure(catalog: Catalog, network: str, bits: Mapping[SegmentID, int]) -> Iterator[tuple[SegmentID, Live]]:
    for segment_id, used in bits.items():
        segment, rows = remembered_segment(catalog, segment_id, network), rows_of(used)
        if segment is not None and segment.entries is not None and used.bit_length() <= len(segment.entries):
            size = sum(segment.entries[row].stored_bytes + INDEX_ROW_BYTES for row in rows)
            dead = len(segment.entries) - len(rows)
            if dead == 1 and used.bit_length() < len(segment.entries) and ends_with_mark(segment.entries):
                dead = 0
            yield segment_id, Live(size, len(rows), segment.record.root(), dead > 0, segment.record.class_name)


def may_hold_dead(books: LedgerSnapshot, seen: Survey) -> dict[SegmentID, str]:
    """Return the registered segments that have dead blocks, or whose live blocks are unknown, each with the reason to give if
    it is not repacked.
    """
    return {
        each: _obstacle(books, seen, each) or UNFINISHED
        for each, users in seen.users.items()
        if books.segments.get(each) is not None
        and each not in seen.meta
        and not all(map(is_anchor, users))
        and (each not in seen.live or seen.live[each].has_dead)
    }


def unmeasured(books: LedgerSnapshot, seen: Survey) -> list[SegmentID]:
    """Return the segments for which the catalog lacks a manifest, the index or the present encoding."""
    return [
        each
        for each, users in seen.users.items()
        if (entry := books.segments.get(each)) is not None
        and each not in seen.meta
        and not any(map(is_anchor, users))
        and (each not in seen.live or seen.live[each].root != entry.segment_root)
    ]


def _obstacle(books: LedgerSnapshot, seen: Survey, segment_id: SegmentID) -> str:
    """Explain why the segment cannot be repacked; empty if it can."""
    entry, live, users = books.segments.get(segment_id), seen.live.get(segment_id), seen.users[segment_id]
    used = {seen.contracts[note.cid] for note in users}
    if any(note.class_name in (*SIZED_CLASSES, FALLBACK_CLASS) for note in users):
        used |= {identifier for identifier, each in books.contracts.items() if each.class_name in DEFAULT_NAMES}
    if why := obstacle(books, entry, used):
        return why
    if any(map(is_anchor, users)):
        return "it keeps a site's address or a log"
    if unread := [note for note in users if note.cid in seen.expired and note.cid not in seen.manifest_bytes]:
        return f"{unread[0].name} ({cid_text(unread[0].cid)}) shares it and has expired; renew or remove that, and purge again"
    if entry is None or live is None or live.root != entry.segment_root:
        return "this home lacks its index or a manifest; run 'dds catalog sync' and 'dds repair', and purge again"
    size = stored_bytes(stripe_shapes(form_of(books, entry, live.class_name).geometry, live.size_bytes))
    endowed = [each.stripes for each in paying(entry) if each.contract in books.endowments]
    if any(size > rent.sponsored_bytes(entry.stripes, stripes) for stripes in endowed):
        return "a copy would cost its endowment more"
    return ""


def _live_and_paid(books: LedgerSnapshot, seen: Survey) -> dict[SegmentID, tuple[int, int]]:
    """Return each segment's live bytes and the bytes that this publisher pays for, both without parity."""
    sizes = {}
    for segment_id in seen.users:
        if (entry := books.segments.get(segment_id)) is not None:
            own = [each.stripes for each in entry.sponsors if each.contract in books.contracts]
            paid = sum(run.k * run.slot_bytes for at, run in rent.shapes(entry.stripes) if any(bits >> at & 1 for bits in own))
            sizes[segment_id] = min(paid, seen.live[segment_id].size_bytes) if segment_id in seen.live else paid, paid
    return sizes


SegmentSizes = dict[SegmentID, tuple[int, int]]  # live and paid bytes


async def segment_sizes(
    network: Network, catalog: Catalog, found: HomeTerms, only: Collection[SegmentID] | None = None
) -> SegmentSizes:
    assert found.books is not None, "somebody pays"
    return _live_and_paid(found.books, await survey(network, catalog, found, LIST_PATIENCE_S, only))


def total_sizes(sizes: SegmentSizes, segments: Iterable[SegmentID]) -> tuple[int, int]:
    known = [sizes[each] for each in segments if each in sizes]
    return sum(live for live, _ in known), sum(paid for _, paid in known)


async def with_sizes(network: Network, catalog: Catalog, found: HomeTerms, listed: HomeList) -> HomeList:
    """Add live and paid bytes to the listing, if the ledger has answered."""
    if found.books is None:
        return listed
    sizes = await segment_sizes(network, catalog, found)
    rows = []
    for row in listed.contents:
        live, paid = (
            total_sizes(sizes, found.needs[row.content]) if row.content in found.needs and not row.room else (None, None)
        )
        rows.append(replace(row, live_bytes=live, paid_bytes=paid))
    rooms = {each for row in rows if row.room for each in found.needs.get(row.content, ())}
    live, paid = total_sizes(sizes, sizes.keys() - rooms)
    return replace(listed, contents=rows, live_bytes=live, paid_bytes=paid)


def needed_ends(catalog: Catalog, books: LedgerSnapshot, needs: HomeNeeds) -> dict[CID, int]:
    """Return each object's `needed_end`."""
    promised = catalog.wanted.promised(needs)
    return {
        cid: needed_end(books, {at: need.stripes for at, need in each.items()}, promised.get(cid, 0))
        for cid, each in needs.items()
    }


def plan_jobs(found: HomeTerms, seen: Survey, bytes_max: int, purged: Collection[SegmentID] = ()) -> list[Job]:
    """Plan jobs that copy at most `bytes_max` in total. A segment is merged only with others of its newest object, or
    of that object's backup. The `purged` ones are repacked even if that saves nothing.
    """
    books = found.books
    assert books is not None, "somebody pays"
    families: dict[tuple[bytes, Form], list[Candidate]] = {}
    for segment_id, live in seen.live.items():
        if (entry := books.segments.get(segment_id)) is None or _obstacle(books, seen, segment_id):
            continue
        form, sponsor = form_of(books, entry, live.class_name), paying(entry)[0]
        is_plain = len(form.contracts) == 1 and ASN not in (
            form.role,
            storage_role(books.contracts[sponsor.contract].class_name),
        )
        if is_plain or segment_id in purged:
            paid, left = rent.sponsored_bytes(entry.stripes, sponsor.stripes), sponsor.end_epoch - books.epoch
            needed = max(seen.ends.get(note.cid, EPOCH_MAX) for note in seen.users[segment_id]) - books.epoch
            candidate = Candidate(
                segment_id, live.size_bytes, live.blocks, paid, sponsor.price, left, segment_id in purged, needed
            )
            newest = seen.users[segment_id][0].cid
            families.setdefault((seen.backups.get(newest, newest), form), []).append(candidate)
    jobs, order = [], {note.cid: at for at, note in enumerate(found.notes)}
    for (family, form), candidates in families.items():
        contract = books.contracts[form.contracts[0]]
        price = books.chain.lane(form.role).price
        terms = Terms(
            books.params,
            form.geometry,
            price,
            contract.term_epochs,
            contract.renews,
            books.notice_epochs,
            thresholds=BACKUP_THRESHOLDS if family in seen.backups.values() else Thresholds(),
        )
        for repack in plan_repacks(candidates, terms, bytes_max):
            if repack.live_bytes <= bytes_max:
                bytes_max -= repack.live_bytes
                users = {note for each in repack.sources for note in seen.users[each.segment_id]}
                contents, sizes = sorted(users, key=lambda note: order[note.cid]), [seen.manifest_bytes[n.cid] for n in users]
                needed = max(each.epochs_needed for each in repack.sources)
                payers = payers_of(books, form, [each.segment_id for each in repack.sources], needed)
                cost_max = sum(_cost_max(replace(repack, epochs=epochs), terms, sizes) for _, epochs in payers)
                expired = frozenset(note.cid for note in users if note.cid in seen.expired)
                jobs.append(Job(repack, form.contracts[0], contents, cost_max, form, payers, expired=expired))
    return jobs


def _cost_max(repack: Repack, terms: Terms, manifest_bytes: Sequence[int]) -> int:
    """Quote, as for a put, the new segment and one more for each new manifest that may need sections."""
    grown = [MANIFEST_GROWTH_MAX * size for size in manifest_bytes]
    sizes = [repack.live_bytes, *(size for size in grown if size > INLINE_BODY_BYTES_MAX)]
    price = terms.price + share_ppm(terms.price, PRICE_SLACK_PPM)
    return sum(put_quote(terms.params, terms.geometry, size, price, repack.epochs).total for size in sizes)
