"""Makes every block of a home's content findable by its own CID, with one annotation for each of its segments.

The catalog remembers which rows this home has indexed, so that the next version of a site sends only what has changed.
Source: docs/spec/deduplication.md, "Indexed content".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing

from dds.client.discovery.annotations import annotate, indexed_keys
from dds.client.discovery.holders import held_anywhere, registered_holders
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver, own_manifest
from dds.client.discovery.segments import Segment
from dds.client.objects.home_terms import remembered_segment
from dds.client.objects.segment_lock import using_segments
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.content_stat import Usage
from dds.client.read.fetcher import Fetcher
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.fragments.manifest_order import parse_stored
from dds.wire.annotations import Annotation, Purpose, pointer_key
from dds.wire.api import ContentReply


async def index_content(network: Network, catalog: Catalog, content: CID, *, again: bool) -> int:
    """Returns the number of blocks. See `ClientSession.index`."""
    note = await asyncio.to_thread(catalog.content, content)
    if note is None:
        raise InputError(f"{cid_text(content)} was not put from this home", hint="list this home's content with: dds list")
    if await asyncio.to_thread(catalog.care.private, content):
        raise InputError("private content cannot be indexed: its files are not stored under their own CIDs")
    async with using_segments(catalog):
        with closing(Resolver(network)) as resolver:
            blocks, usage = (
                ContentBlocks(await _manifest(network, catalog, resolver, note), resolver, Fetcher(network)),
                Usage(),
            )
            async for body in blocks.bodies():
                usage.add(body)
            for segment_id, bits in usage.bits.items():
                if again or bits & ~await asyncio.to_thread(catalog.care.indexed, segment_id):
                    known = await asyncio.to_thread(remembered_segment, catalog, segment_id, network.name)
                    segment = known or await blocks.load_index(usage.rows[segment_id])
                    await index_rows(network, catalog, segment, bits, await _holders(network, segment_id))
                    blocks.forget(segment_id)
    return sum(bits.bit_count() for bits in usage.bits.values())


async def index_rows(network: Network, catalog: Catalog, segment: Segment, bits: int, holders: Sequence[NodeID]) -> None:
    """Add these rows of a segment's index to its annotation, on all its holders.

    Raises:
        UnavailableError: too few holders accepted it.
    """
    segment_id, record = segment.segment_id, segment.record
    keys = {pointer_key(Purpose.BLOCKS, entry.cid) for at, entry in enumerate(segment.entries or ()) if bits >> at & 1}
    keys |= await indexed_keys(network, {segment_id: holders})
    took = await annotate(network, Annotation(Purpose.BLOCKS, segment_id, keys), holders)
    if took < record.width - record.loss_tolerance // 2:
        raise UnavailableError(
            f"only {took} of the {record.width} holders of segment {id_text(segment_id)} accepted its index",
            hint="run 'dds repair' on the content, then 'dds index'",
        )
    await asyncio.to_thread(catalog.care.note_indexed, segment_id, bits)


async def _manifest(network: Network, catalog: Catalog, resolver: Resolver, note: ContentNote) -> Found:
    manifest = parse_stored(await asyncio.to_thread(catalog.care.manifest, note.cid))
    if manifest is None:
        return await own_manifest(network, resolver, note)
    return Found(manifest, b"", NodeID(b""), ContentReply([], [], []))


async def _holders(network: Network, segment_id: SegmentID) -> list[NodeID]:
    """Return the segment's current holders."""
    if registered := await registered_holders(network, segment_id):
        return [node for _, node in registered]
    held = (await held_anywhere(network, [segment_id])).get(segment_id, {})
    return [node for nodes in held.values() for node in nodes]
