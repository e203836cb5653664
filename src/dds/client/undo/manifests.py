"""Signs the withdrawn manifest of a removed object again.

Source: docs/spec/undo.md, "Restoring".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from dds.client.discovery.holders import find_addresses
from dds.client.discovery.network import Network
from dds.client.payment.books import active_holders, find_all
from dds.client.transfer.manifest import MANIFEST_TIMEOUT_S, require_enough, spread_manifest
from dds.ledger.records import SEGMENTS
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.fragments.manifest_order import named_segments
from dds.wire.api import CONTENT_REPLY_BYTES_MAX
from dds.wire.manifest import Manifest, open_manifest
from dds.wire.manifest_sync import OWN_PATH, OwnReply, OwnRequest


async def publish_again(network: Network, catalog: Catalog, note: ContentNote) -> None:
    """A withdrawal names its manifest's exact date, so the same manifest with a later one is served again.

    Raises:
        UnavailableError: no holder gives the manifest, or too few take the new one.
    """
    needs = (await asyncio.to_thread(catalog.terms.needs, [note.cid])).get(note.cid, {})
    nodes = await _holders(network, [*needs], note.holders)
    found = [each for some in await gather_all([_own(network, node, note) for node in nodes]) for each in some]
    # One from before a repack would lead to segments that are not paid again.
    fitting = [each for each in found if not needs or needs.keys() >= {*named_segments(each)}]
    if not fitting:
        raise UnavailableError("no holder that answers has its manifest", hint="try again later")
    best = max(fitting, key=lambda each: (each.dag_bytes, each.created_ms))
    created_ms = max(network.now_ms(), *(each.created_ms + 1 for each in found))
    raw = replace(best, created_ms=created_ms).sign(network.key, network.name)
    named = [node for row in (*best.body.segments, *best.meta.segments)[:1] for node in row.holders]
    nodes = await _holders(network, named_segments(best), [*nodes, *named])
    keepers = await spread_manifest(network, raw, nodes)
    m = min((need.n - need.k for need in needs.values()), default=0)
    # A majority is enough: a restore releases nothing, and the keepers pass it on when the others return.
    require_enough(keepers, m, "its manifest", absent=m // 2)
    await asyncio.to_thread(catalog.care.note_manifest, note.cid, raw)
    await asyncio.to_thread(catalog.note_keepers, note.cid, keepers)
    await network.announce(note.cid, keepers)


async def _holders(network: Network, segments: Sequence[SegmentID], known: Sequence[NodeID]) -> list[NodeID]:
    """Add the holders of the first and the last segment, which keep the manifest."""
    nodes = dict.fromkeys(known)
    if (ledger := network.configured_ledger()) is not None:
        for entry in await find_all(ledger, SEGMENTS, [*segments[:1], *segments[1:][-1:]]):
            nodes |= dict.fromkeys(await active_holders(ledger, entry))
    await find_addresses(network, [*nodes])
    return [*nodes]


async def _own(network: Network, node: NodeID, note: ContentNote) -> list[Manifest]:
    with suppress(DDSError):
        reply = await network.client.call(
            node, OWN_PATH, OwnRequest(note.cid), OwnReply, max_bytes=CONTENT_REPLY_BYTES_MAX, timeout_s=MANIFEST_TIMEOUT_S
        )
        opened = [open_manifest(raw, network.name) for raw in reply.manifests]
        return [each for each in opened if each.content == note.cid and each.publisher == network.key.public]
    return []
