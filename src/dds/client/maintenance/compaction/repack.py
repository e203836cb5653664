"""One repack: copies live blocks into a new segment, checks it, and signs the manifests that name it.

Changes nothing that an object relies on; compaction.py does the switching and releasing. Source: docs/spec/compaction.md.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from dds.client.discovery.fingerprints import Hooks, NewHook
from dds.client.discovery.network import Network
from dds.client.discovery.segments import Segment
from dds.client.maintenance.compaction.usage import Job, bodies_of
from dds.client.maintenance.repair.segment import open_stored
from dds.client.maintenance.tiering.holding_proof import check_new_segment
from dds.client.maintenance.tiering.move import batches
from dds.client.objects.home_terms import need_of, remembered_segment
from dds.client.payment.offers import Confirm
from dds.client.payment.put_payment import PutPayment
from dds.client.read.content_stat import Usage
from dds.client.read.dag_check import DagCheck, InnerBlocks, blocks_of, incomplete
from dds.client.read.fetcher import Fetcher
from dds.client.results import Progress, PutOptions
from dds.client.transfer.restripe import restripe
from dds.client.write.indexing import index_rows
from dds.client.write.manifest_bodies import body_of, split_runs
from dds.client.write.packer import Twin
from dds.client.write.put_segments import NewSegments
from dds.client.write.repeats import PlacedRun
from dds.client.write.stored_segments import StoredSegments
from dds.client.write.widening import named_encoding
from dds.erasure.compression import StoredBlock, store_block
from dds.erasure.geometry import CLASSES, Geometry, contract_class
from dds.erasure.segment_builder import ClosedSegment, SegmentBuilder
from dds.ledger.records import Contract, contract_id
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import storage_role
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import SegmentID
from dds.protocol.compaction import moved_body
from dds.protocol.fingerprints import hooks_of
from dds.protocol.tiering import ARCHIVED_BYTES_MIN
from dds.runtime.logs import TOLD
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.compaction_journal import Switch
from dds.storage.client_state.term_records import Need
from dds.storage.fragments.manifest_order import parse_stored
from dds.wire.annotations import Purpose, pointer_key
from dds.wire.ledger import AllowMoves
from dds.wire.manifest import (
    INLINE_BODY_BYTES_MAX,
    Body,
    Manifest,
    Run,
    Section,
    SegmentRow,
    encode_body,
    open_manifest,
    section_cid,
)
from dds.wire.providers import ProviderKey
from dds.wire.segment import INDEX_ROW_BYTES, EncodingRecord, IndexEntry

told = logging.getLogger(TOLD)


def changed() -> UnavailableError:
    return UnavailableError("content was put, renewed, moved or removed during the compaction", hint="run it again")


@dataclass(frozen=True, slots=True)
class Repacked:
    target: SegmentID
    blocks: list[CID]  # of the target, in order
    switches: list[Switch]
    replaced: dict[CID, bytes]  # the signed manifests that the new ones were made from
    stored: list[SegmentID]  # the target, and segments of manifest sections


@dataclass(slots=True)
class Repacking:
    """One repack. Call `run` once."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    spool_dir: Path
    job: Job
    contract: Contract
    confirm: Confirm
    progress: Callable[[Progress], None]
    inline_body_bytes_max: int = INLINE_BODY_BYTES_MAX
    indexed: Collection[ProviderKey] = ()  # keys of the source blocks that can be looked up by CID
    dates_ms: Mapping[CID, int] = field(default_factory=dict)  # of later manifests that the new ones may replace too
    _stored: dict[SegmentID, Segment] = field(default_factory=dict)

    async def run(self) -> Repacked:
        """
        Raises:
            DDSError: a block cannot be read, stored or paid for. New segments stay in the journal, to be released.
        """
        sources = await asyncio.to_thread(self._sources)
        needs = await asyncio.to_thread(self.catalog.terms.needs, [note.cid for note in self.job.contents])
        raws = await asyncio.to_thread(lambda: {note.cid: self.catalog.care.manifest(note.cid) for note in self.job.contents})
        replaced = {cid: raw for cid, raw in raws.items() if raw is not None and cid in needs}
        manifests = [each for each in map(parse_stored, replaced.values()) if each is not None]
        if len(manifests) < len(raws):
            raise changed()
        bodies = [await bodies_of(self.network, each) for each in manifests]
        live = await asyncio.to_thread(_live_blocks, sources, [body for each in bodies for body in each])
        entries = [entry for _, entry in live.values()]
        if sum(entry.stored_bytes + INDEX_ROW_BYTES for entry in entries) > self.job.repack.live_bytes:
            raise changed()
        target, row = await self._store(self._read(live), entries)
        await self._announce_hooks(live, row)
        await self._allow_moves(row.segment_id)
        if self.indexed and (
            bits := sum(1 << target.by_cid[cid] for cid in live if pointer_key(Purpose.BLOCKS, cid) in self.indexed)
        ):
            await index_rows(self.network, self.catalog, target, bits, row.holders)
        moved = {
            segment_id: {at: (target.by_cid[e.cid], e.raw_bytes) for at, e in enumerate(each.entries or ()) if e.cid in live}
            for segment_id, each in sources.items()
        }
        switches = []
        for manifest, old in zip(manifests, bodies, strict=True):
            body = await asyncio.to_thread(moved_body, old, moved, row)
            switches.append(await self._switch(manifest, body, needs[manifest.content]))
        await self._require_complete(manifests, switches)
        return Repacked(row.segment_id, list(live), switches, replaced, list(self._stored))

    def _sources(self) -> dict[SegmentID, Segment]:
        sources = {}
        for each in self.job.repack.sources:
            segment = remembered_segment(self.catalog, each.segment_id, self.network.name)
            if segment is None:
                raise changed()
            sources[each.segment_id] = segment
        return sources

    async def _read(self, live: Mapping[CID, tuple[Segment, IndexEntry]]) -> AsyncIterator[StoredBlock]:
        """Yield the live blocks, each verified against its CID."""
        fetcher, done = Fetcher(self.network), 0
        for batch in batches([entry for _, entry in live.values()]):
            groups: dict[SegmentID, list[IndexEntry]] = {}
            for entry in batch:
                groups.setdefault(live[entry.cid][0].segment_id, []).append(entry)
            got = await gather_all([fetcher.stored(live[group[0].cid][0], group) for group in groups.values()])
            data = {
                entry.cid: raw
                for group, raws in zip(groups.values(), got, strict=True)
                for entry, raw in zip(group, raws, strict=True)
            }
            for entry in batch:
                yield StoredBlock(entry.cid, entry.raw_bytes, entry.codec, bytes(data[entry.cid]))
                done += entry.stored_bytes
            self.progress(Progress("compacting", done, self.job.repack.live_bytes))

    async def _announce_hooks(self, live: Mapping[CID, tuple[Segment, IndexEntry]], row: SegmentRow) -> None:
        """Announce only blocks of segments that were announced before. The others may have been put with `--dedup home`."""
        sources, care = [each.segment_id for each in self.job.repack.sources], self.catalog.care
        hooked = await asyncio.to_thread(lambda: set(filter(care.is_hooked, sources)))
        blocks = hooks_of([(cid, entry.raw_bytes) for cid, (segment, entry) in live.items() if segment.segment_id in hooked])
        Hooks(self.network).announce([NewHook(block, row.segment_id, row.holders) for block in blocks])
        if blocks and len(hooked) == len(sources):
            await asyncio.to_thread(care.note_hooked, [row.segment_id])

    async def _allow_moves(self, segment_id: SegmentID) -> None:
        """Carry the sources' consent to automatic tiering over."""
        if self.job.form is None or self.job.form.moves is None or self.job.repack.live_bytes < ARCHIVED_BYTES_MIN:
            return
        class_name, geometry, after_epochs = self.job.form.moves
        try:
            stored = await open_stored(self.network, self.ledger, segment_id)
            records = stored.record, await restripe(stored, class_name, geometry)
            present, other = (named_encoding(self.network, each) for each in records)
            await self.ledger.submit(self.network.key, AllowMoves(self.job.contract, segment_id, present, other, after_epochs))
        except DDSError as error:
            told.warning(
                "nodes cannot move a repacked segment until you run 'dds tier auto' again, in a few hours: %s", error.message
            )

    # -- manifests --------------------------------------------------------------------------------------------------------

    async def _switch(self, old: Manifest, body: Body, before: Mapping[SegmentID, Need]) -> Switch:
        new = replace(old, body=body, sections=(), meta=Body())
        if len(encode_body(body)) > self.inline_body_bytes_max:
            new = await self._in_sections(new)
        # Nodes keep the later one. With today's date it would also replace a put that this home has not heard of.
        new = replace(new, created_ms=max(old.created_ms, self.dates_ms.get(old.content, 0)) + 1)
        usage = Usage()
        usage.add(body)
        usage.add(new.meta)
        if not usage.bits.keys() <= before.keys() | self._stored.keys():
            raise changed()
        after = {
            each: need_of(self._stored[each], bits) if each in self._stored else before[each]
            for each, bits in usage.bits.items()
        }
        return Switch(old.content, new.sign(self.network.key, self.network.name), before, after)

    async def _require_complete(self, before: Sequence[Manifest], switches: Sequence[Switch]) -> None:
        """Check the manifests as they were signed. That of a partial import may lack what it lacked before."""
        check = DagCheck(self.network, self.catalog)
        partials = await asyncio.to_thread(self.catalog.care.partials)

        shared = InnerBlocks()  # versions have most inner blocks in common

        async def missing(manifest: Manifest, inner: InnerBlocks = shared) -> set[CID]:
            with blocks_of(self.network, manifest) as blocks:
                return {block async for block in check.missing(blocks, inner.links, inner.update)}

        async def is_readable(manifest: Manifest) -> bool:
            try:
                await missing(manifest, InnerBlocks())
            except DDSError:
                return False
            return True

        for old, switch in zip(before, switches, strict=True):
            if old.content in self.job.expired and not await is_readable(old):
                continue  # its blocks are still copied, but it must not hold up the others' repack for ever
            lost = await missing(open_manifest(switch.manifest, self.network.name))
            if lost and old.content in partials:
                lost -= await missing(old)
            if lost:
                raise incomplete(old.content, min(lost))
        await asyncio.to_thread(self.catalog.checks.note_complete, check.complete)

    async def _in_sections(self, manifest: Manifest) -> Manifest:
        body = manifest.body
        rows: dict[int | SegmentID, SegmentRow] = dict(enumerate(body.segments))
        runs = [PlacedRun(run.segment, run.first, run.count, run.position) for run in body.runs]
        parts = split_runs(runs, max(len(row.holders) for row in body.segments))
        raws = [encode_body(body_of(part, rows.__getitem__)) for part in parts]
        blocks = [store_block(section_cid(raw), raw) for raw in raws]

        async def each_block() -> AsyncIterator[StoredBlock]:
            for block in blocks:
                yield block

        entries = [IndexEntry(block.cid, 0, len(block.stored), block.raw_bytes, block.codec) for block in blocks]
        _, row = await self._store(each_block(), entries)
        sections = tuple(Section(block.cid, part[0].position) for block, part in zip(blocks, parts, strict=True))
        return replace(manifest, body=Body(), sections=sections, meta=Body((row,), (Run(0, 0, len(blocks), 0),)))

    # -- storing ----------------------------------------------------------------------------------------------------------

    async def _store(self, blocks: AsyncIterator[StoredBlock], entries: Sequence[IndexEntry]) -> tuple[Segment, SegmentRow]:
        """Store the blocks as one segment, as a put does. `entries` gives their CIDs and sizes."""
        contract, form = self.contract, self.job.form
        name = form.class_name if form else contract.class_name.partition("-")[0]
        geometry = form.geometry if form else Geometry(contract.k, contract.m)
        options = PutOptions(name) if CLASSES.get(name) == geometry else PutOptions(name, *geometry)
        options = replace(options, by_default=form is not None and form.widens)
        size = sum(entry.stored_bytes + INDEX_ROW_BYTES for entry in entries)
        key = tagged_hash(b"dds/repack-source/v1", self.job.contract, b"".join(entry.cid for entry in entries))
        payment, *joining = (
            PutPayment(
                self.ledger,
                self.network.key,
                contract_class(name, *geometry) if at == 0 and form and storage_role(payer) != form.role else payer,
                geometry,
                str(epochs),
                None,
                self.confirm,
                contract=contract_id(contract.publisher, payer),
            )
            for at, (payer, epochs) in enumerate(self.job.payers or [(contract.class_name, self.job.repack.epochs)])
        )
        await payment.begin(size, [each.nodes for each in await asyncio.to_thread(self.catalog.open_uploads, key)])
        stored = StoredSegments(self.network, payment)
        segments = NewSegments(self.network, self.catalog, self.spool_dir, options, key, lambda _: 0, payment, [], stored, size)
        try:
            closed, row = await self._send(blocks, SegmentBuilder(*geometry, name), segments, payment)
        except BaseException:
            await segments.cancel()
            await payment.fail()
            raise
        segment = await asyncio.to_thread(remembered_segment, self.catalog, row.segment_id, self.network.name)
        if segment is None:
            raise changed()
        await check_new_segment(self.network, closed, segment.encoding, row.holders, random.SystemRandom())
        for each in joining:
            await _join(each, closed.record)
        self._stored[row.segment_id] = segment
        return segment, row

    async def _send(
        self, blocks: AsyncIterator[StoredBlock], builder: SegmentBuilder, segments: NewSegments, payment: PutPayment
    ) -> tuple[ClosedSegment, SegmentRow]:
        async for block in blocks:
            is_full = (builder.stored_bytes % builder.geometry.stripe_bytes) + len(
                block.stored
            ) >= builder.geometry.stripe_bytes
            for stripe in await asyncio.to_thread(builder.add_stored, block) if is_full else builder.add_stored(block):
                await segments.add(0, stripe, last=False)
        closed = await asyncio.to_thread(builder.close)
        while (twin := await self._twin(segments, closed.record)) is Twin.UNFIT:
            closed = await asyncio.to_thread(builder.close_beside, closed.record.segment_id)
        record = closed.record
        await asyncio.to_thread(self.catalog.compaction.retire, record.segment_id, self.network.now_ms())
        if twin is Twin.WHOLE:  # stored by an interrupted run
            row = await segments.use_twin(0, closed)
            await payment.reuse(record.segment_id, record, set(range(len(record.stripes))))
            return closed, row
        for stripe in closed.stripes:
            await segments.add(0, stripe, last=stripe is closed.stripes[-1])
        sent = await segments.finish(0, closed, None)
        if sent.is_twin:  # another home has just made the same repack, so this one must not release it
            await asyncio.to_thread(self.catalog.compaction.settle, [record.segment_id])
            raise changed()
        return closed, SegmentRow(sent.segment_id, sent.holders)

    async def _twin(self, segments: NewSegments, record: EncodingRecord) -> Twin:
        """Only a segment that this home knows is reused, since a failed repack releases it."""
        catalog, segment_id = self.catalog, record.segment_id
        if await asyncio.to_thread(lambda: segment_id in catalog.compaction.retiring() or bool(catalog.holders([segment_id]))):
            return await segments.twin(record)
        return Twin.NONE if await segments.stored.on_ledger(segment_id) is None else Twin.UNFIT


async def _join(payment: PutPayment, record: EncodingRecord) -> None:
    """Have another contract pay for the whole segment."""
    payment.segments = []
    await payment.begin(0)
    try:
        await payment.reuse(record.segment_id, record, set(range(len(record.stripes))))
    except BaseException:
        await payment.fail()
        raise


def _live_blocks(sources: Mapping[SegmentID, Segment], bodies: Sequence[Body]) -> dict[CID, tuple[Segment, IndexEntry]]:
    """Return the live blocks in the reading order of the first body, followed by those that only later bodies need."""
    live: dict[CID, tuple[Segment, IndexEntry]] = {}
    for body in bodies:
        for run in body.runs:
            if (segment := sources.get(body.segments[run.segment].segment_id)) is not None:
                for entry in (segment.entries or [])[run.first : run.first + run.count]:
                    live.setdefault(entry.cid, (segment, entry))
    return live
