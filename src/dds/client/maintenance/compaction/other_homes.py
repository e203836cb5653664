"""Reads from the nodes what other homes of the key have written: the shared catalog has no manifests and no indexes.

Source: docs/spec/compaction.md, "Several homes".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import aclosing, closing, suppress
from typing import Final, TypeVar

from dds.client.discovery.annotations import manifests_at
from dds.client.discovery.former_keys import is_trusted
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.discovery.segments import open_segment
from dds.client.maintenance.compaction.usage import bodies_of
from dds.client.maintenance.repair.holdings import look_at
from dds.client.payment.books import active_holders
from dds.client.read.fetcher import Fetcher
from dds.ledger.records import Segment
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.manifest import Manifest

T = TypeVar("T")
MANIFESTS_AT_ONCE: Final = 8  # a pack has hundreds of objects


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Work on `MANIFESTS_AT_ONCE` items at a time."""
    waiting = iter(items)

    async def worker() -> None:
        for item in waiting:
            await work(item)

    await gather_all([worker() for _ in range(MANIFESTS_AT_ONCE)])


async def learn_manifest(network: Network, catalog: Catalog, note: ContentNote, needs: Collection[SegmentID]) -> None:
    """Record the identity's manifest that names exactly these segments, if a node has it. Others may serve replaced ones."""
    before = await asyncio.to_thread(catalog.care.manifest, note.cid)
    with closing(Resolver(network)) as resolver, suppress(DDSError):
        async with aclosing(resolver.manifests(note.cid, note.holders)) as manifests:
            async for found in manifests:
                if found.manifest.publisher == network.key.public and await segments_of(network, found.manifest) == set(needs):
                    await asyncio.to_thread(catalog.compaction.learn_manifest, note.cid, before, found.raw)
                    return


async def segments_of(network: Network, manifest: Manifest) -> set[SegmentID]:
    """If its sections are unavailable, only the segments that hold them."""
    bodies = [manifest.meta]
    with suppress(DDSError):
        bodies += await bodies_of(network, manifest)
    return {row.segment_id for body in bodies for row in body.segments}


async def learn_segment(
    network: Network, catalog: Catalog, ledger: LedgerClient, segment_id: SegmentID, entry: Segment
) -> None:
    """Record the index and the encoding that the ledger pays for, if they are available."""
    with suppress(DDSError):
        held = await look_at(network, segment_id, await active_holders(ledger, entry), encoding_hash=entry.encoding_hash)
        if held.nodes and (segment := open_segment(held.encoding, segment_id, network.name)) is not None:
            holders = [min(held.holders.get(index) or held.nodes) for index in range(held.record.width)]
            segment.learn_holders(holders)
            index = await Fetcher(network).index(segment)
            trusted = None if is_trusted(network, catalog, segment.publisher) else ()  # blocks that a put may reuse unread
            await asyncio.to_thread(catalog.add_segment, segment_id, holders, held.encoding, index, trusted)


async def later_manifests(network: Network, known: Manifest, nodes: Collection[NodeID]) -> list[Manifest]:
    """Return the publisher's other manifests of the object on these nodes that `known` would not replace."""
    return [
        each
        for each in (await manifests_at(network, known.content, nodes)).values()
        if each.publisher == known.publisher
        and each != known
        and (each.dag_bytes, each.created_ms) >= (known.dag_bytes, known.created_ms)
    ]
