"""Puts several small objects as one pack, for the log of posts, concurrent puts and the daemon alike.

New objects that lie entirely in a segment that the pack has just paid for are published together: one manifest, one batch of
index entries and one catalog transaction. The others are put singly. Source: docs/spec/manifest.md, "Packs".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple

from dds.client.discovery.network import Network
from dds.client.discovery.segments import Segment
from dds.client.discovery.ways import part_of
from dds.client.objects.home_terms import need_of, remembered_segment
from dds.client.objects.segment_lock import using_segments
from dds.client.objects.settling import relying
from dds.client.read.dag_check import DagCheck, InnerBlocks
from dds.client.results import Payment, PutOptions, PutResult, noted_class, noted_geometry
from dds.client.transfer.manifest import are_enough, spread_manifest
from dds.client.write.dedup import HOME
from dds.client.write.holder_places import places_of
from dds.client.write.put import Put
from dds.client.write.put_source import KeptPack, KeptSource, Packed, listed_name, stated_references
from dds.content.block import Block
from dds.erasure.geometry import class_geometry
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, PublisherID
from dds.protocol.references import promising
from dds.protocol.safety import assess, fatal_losses
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.wire.manifest import Body, Manifest, Run, SegmentRow
from dds.wire.pack_manifest import MEMBER_RUNS_MAX, MEMBERS_MAX, pack_manifest

MANIFESTS_AT_ONCE: Final = 8


class PackObject(NamedTuple):
    """All objects of a pack have the same class."""

    source: KeptSource
    options: PutOptions


class PackPut:
    """One pack. Call `run`, or `store` and then `publish` with the objects that are still wanted."""

    def __init__(self, new_put: Callable[[PutOptions], Put], options: PutOptions) -> None:
        self._new_put, self.put = new_put, new_put(options)
        self.packed = Packed()  # set by `store`

    async def run(self, key: bytes, objects: Sequence[PackObject]) -> list[PutResult | DDSError]:
        async with relying(self.put.network, self.put.catalog, self.put.network.configured_ledger()):
            return await self.publish(await self.store(key, objects), objects)

    async def store(self, key: bytes, objects: Sequence[PackObject]) -> Packed:
        """Store and pay for the blocks. `key` identifies the pack, so that it can be resumed. Raises as `Put.run_pack`."""
        size = sum(each.source.packed_bytes or 0 for each in objects)
        self.packed = await self.put.run_pack(KeptPack([each.source.blocks for each in objects], key), size)
        return self.packed

    async def publish(self, packed: Packed, objects: Sequence[PackObject]) -> list[PutResult | DDSError]:
        """Return each object's outcome, without its share of the pack's cost. Raises as `PackPublishing.publish`."""
        published = await PackPublishing(self.put.network, self.put.catalog, packed).publish(objects)
        slots = asyncio.Semaphore(MANIFESTS_AT_ONCE)

        async def outcome(source: KeptSource, options: PutOptions) -> PutResult | DDSError:
            if (manifest := published.get(source.key)) is not None:
                return self._result(manifest, packed.payment)
            try:
                async with slots:
                    return await self._new_put(replace(options, ack="all", dedup=HOME)).run_packed(source, packed)
            except DDSError as error:
                return error

        return await gather_all([outcome(*each) for each in objects])

    def _result(self, manifest: Manifest, payment: Payment | None) -> PutResult:
        holders = manifest.body.segments[0].holders
        regions, operators = zip(*map(self.put.network.labels, holders), strict=True)
        options = self.put.options
        needed = max(1, len(holders) - class_geometry(options.class_name, options.k, options.m).m)
        return PutResult(
            content=manifest.content,
            kind=manifest.kind,
            files=1,
            content_bytes=manifest.content_bytes,
            dag_bytes=manifest.dag_bytes,
            unique_bytes=manifest.unique_bytes,
            stored_bytes=manifest.stored_bytes,
            encoded_bytes=0,
            sent_bytes=0,
            reused_bytes=0,
            segments=1,
            nodes=len(regions),
            regions=len(set(regions)),
            operators=len(set(operators)),
            seconds=0.0,
            payment=payment,
            losses_survived=assess([part_of(self.put.network, needed, len(holders), holders)]).relay_losses,
            class_name=manifest.class_name,
            fatal_losses=fatal_losses([(needed, places_of(self.put.network, holders))]),
        )


class _Member(NamedTuple):
    put: PackObject
    manifest: Manifest
    raw: bytes


@dataclass(frozen=True, slots=True)
class PackPublishing:
    network: Network
    catalog: Catalog
    packed: Packed

    async def publish(self, objects: Sequence[PackObject]) -> dict[bytes, Manifest]:
        """Returns the manifests of the objects that were published, by `KeptSource.key`.

        Raises:
            LinkDown, RemoteError, StorageError. CorruptError: a local copy is damaged. As `DagCheck.require`.
        """
        published: dict[bytes, Manifest] = {}
        if self.network.configured_ledger() is None:
            return published
        check = DagCheck(self.network, self.catalog)
        inner = InnerBlocks()
        async with using_segments(self.catalog):
            for segment, members, raw in await asyncio.to_thread(lambda: list(self._packs(objects, inner))):
                for each in members:  # their copies in the log go without a notice period
                    await check.require(each.manifest, inner.links)
                keepers = await spread_manifest(self.network, raw, segment.nodes())
                if not are_enough(keepers, segment.record.loss_tolerance):
                    continue
                if await self.network.announce_all({each.manifest.content: keepers for each in members}):
                    record = partial(self._record, segment, members, keepers)
                    await asyncio.to_thread(self.catalog.database.batch, "recording a pack", record)
                    published |= {each.put.source.key: each.manifest for each in members}
        await asyncio.to_thread(self.catalog.checks.note_complete, check.complete)
        return published

    def _packs(self, objects: Sequence[PackObject], inner: InnerBlocks) -> Iterator[tuple[Segment, list[_Member], bytes]]:
        key, name, now_ms = self.network.key, self.network.name, self.network.now_ms()
        for segment_id in sorted(self.packed.paid):
            if (segment := remembered_segment(self.catalog, segment_id, name)) is None:
                continue
            row, found = SegmentRow(segment_id, tuple(segment.nodes())), dict[CID, _Member]()
            for each in objects:
                manifest = _manifest_in(segment, row, each, PublisherID(key.public), now_ms, inner)
                if manifest is not None and self.catalog.content(manifest.content) is None:
                    found.setdefault(manifest.content, _Member(each, manifest, manifest.sign(key, name)))
            members = list(found.values())
            for at in range(0, len(members), MEMBERS_MAX):
                part = members[at : at + MEMBERS_MAX]
                yield segment, part, pack_manifest([(each.manifest, each.raw) for each in part]).sign(key, name)

    def _record(self, segment: Segment, members: Sequence[_Member], keepers: Sequence[NodeID]) -> None:
        catalog, until_ms = self.catalog, self.packed.until_ms
        holders = tuple(keepers[: segment.record.loss_tolerance + 1])
        for (source, options), manifest, raw in members:
            content, size, put_ms = manifest.content, manifest.content_bytes, manifest.created_ms
            note = ContentNote(
                content, listed_name(source), size, noted_class(options, manifest.class_name), manifest.kind, put_ms, holders
            )
            references = promising(stated_references(source, options), until_ms)
            catalog.add_content(note, TierNote(*noted_geometry(options), options.archive_after_days), references)
            catalog.care.note_manifest(content, raw)
            rows = sum((1 << run.count) - 1 << run.first for run in manifest.body.runs)
            catalog.terms.set_needs(content, {segment.segment_id: need_of(segment, rows)})
        if until_ms is not None:
            catalog.terms.note_ends({each.manifest.content: until_ms for each in members}, self.network.now_ms())


def _manifest_in(
    segment: Segment, row: SegmentRow, put: PackObject, publisher: PublisherID, now_ms: int, inner: InnerBlocks
) -> Manifest | None:
    """Return the object's manifest, or None if it cannot be a member of this segment's pack."""
    positions, runs = dict[CID, int](), list[Run]()

    def add(block: Block, position: int) -> None:
        inner.add(block)
        positions.setdefault(block.cid, position)

    built = put.source.blocks.replay(add)
    entries = [entry for cid in positions if (entry := segment.entry_of(cid)) is not None]
    for entry in entries:
        at = segment.by_cid[entry.cid]
        if runs and runs[-1].first + runs[-1].count == at:
            runs[-1] = replace(runs[-1], count=runs[-1].count + 1)
        else:
            runs.append(Run(0, at, 1, positions[entry.cid]))
    if len(entries) < len(positions) or len(runs) > MEMBER_RUNS_MAX:
        return None
    return Manifest(
        content=built.root.cid,
        publisher=publisher,
        kind=built.kind,
        class_name=put.options.class_name,
        chunker=put.options.chunker,
        content_bytes=built.content_bytes,
        dag_bytes=built.root.tsize,
        unique_bytes=sum(each.raw_bytes for each in entries),
        stored_bytes=sum(each.stored_bytes for each in entries),
        created_ms=now_ms,
        body=Body((row,), tuple(runs)),
    )
