"""Copies the manifests of other objects that share a moving segment, such as packed posts or versions of a directory.

A node deletes a manifest once it holds none of its segments, so the new holders get them before the old ones are released.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.transfer.manifest import require_enough, spread_manifest
from dds.primitives.errors import NotFoundError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.tiering import Tier
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.manifest import Manifest, open_manifest


def names_segment(manifest: Manifest, segment: SegmentID) -> bool:
    """Whether the manifest's root section names the segment itself: only then do its holders keep the manifest."""
    return any(each.segment_id == segment for body in (manifest.body, manifest.meta) for each in body.segments)


async def copy_manifest(
    network: Network, catalog: Catalog, note: ContentNote, segment: SegmentID, to: Sequence[NodeID], copies: int
) -> list[NodeID]:
    """Copy a manifest to the new holders and return those that accepted it. Returns none if the manifest does not belong with
    this segment or no longer exists.

    Raises:
        UnavailableError: too few nodes accepted it.
    """
    raw = await asyncio.to_thread(catalog.care.manifest, note.cid)
    with closing(Resolver(network)) as resolver, suppress(NotFoundError if raw is None else UnavailableError):
        raw = (await own_manifest(network, resolver, note, raw)).raw  # another home may have repacked it
    if raw is None or not names_segment(open_manifest(raw, network.name), segment):
        return []
    took = await spread_manifest(network, raw, to, copies)
    require_enough(took, copies - 1, f"the manifest of {note.name}")
    return took


async def note_reencoded(network: Network, catalog: Catalog, note: ContentNote, keepers: Sequence[NodeID]) -> None:
    """Record that one of the object's segments was re-encoded, without changing its class."""
    tier = await asyncio.to_thread(catalog.tier, note.cid)
    same = Tier(note.class_name, tier.k, tier.m)
    await asyncio.to_thread(catalog.note_move, note.cid, same, network.now_ms(), keepers or note.holders)
    if keepers:
        await network.announce(note.cid, keepers)
