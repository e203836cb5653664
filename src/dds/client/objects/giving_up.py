"""Decides whether an object that cannot be read may be given up. Source: docs/spec/reading.md, "Present, absent or unknown"."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.own_manifests import without_manifest
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.discovery.survival import segment_survival
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.lookup import Presence, at_least
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.term_records import Need

PRESENT_HINT: Final = "try again later: they may be busy, or have reached their traffic caps ('dds doctor' checks them)"
UNKNOWN_HINT: Final = "wait for its nodes, and try 'dds repair'; if it is lost for good, add --give-up-unreachable"


def require_lost(what: str, presence: Presence, *, give_up_unreachable: bool) -> None:
    """Raise UnavailableError unless `what` may be given up. Nobody's word overrides holders that have it."""
    if presence is Presence.PRESENT:
        message = f"nothing was given up: {what} cannot be read now, but its holders have it or pass their audits"
        raise UnavailableError(message, hint=PRESENT_HINT, presence=presence.value)
    if presence is Presence.UNKNOWN and not give_up_unreachable:
        message = f"nothing was given up: {what} cannot be read now, but may still exist"
        raise UnavailableError(message, hint=UNKNOWN_HINT, presence=presence.value)


async def object_presence(
    network: Network, catalog: Catalog, content: CID, needs: Mapping[SegmentID, Need] | None = None
) -> Presence:
    """Whether all of an object of this identity still exists. `needs`: for one that the catalog may not list.

    Raises:
        DDSError: the ledger cannot be read.
    """
    note = await asyncio.to_thread(catalog.content, content) or ContentNote(content, "", 0, "", "", 0)
    needs = needs or (await asyncio.to_thread(catalog.terms.needs, [content])).get(content, {})
    remembered = await asyncio.to_thread(catalog.holders, list(needs))
    segments = {at: (need.k, tuple(remembered.get(at, ()))) for at, need in needs.items()} or await _named(network, note)
    if not segments:  # nothing says who holds it, so every node must deny it
        is_denied = network.is_small and await without_manifest(network, [note], network.storing_nodes())
        return Presence.ABSENT if is_denied else Presence.UNKNOWN
    found = [await segment_survival(network, at, k, holders) for at, (k, holders) in segments.items()]
    presence = at_least(len(found), (each.presence for each in found))
    holders = {node for each in found for node in each.holders}
    if presence is Presence.PRESENT and await without_manifest(network, [note], holders):
        return Presence.UNKNOWN  # the home that stored it may still have its manifest
    return presence


async def _named(network: Network, note: ContentNote) -> dict[SegmentID, tuple[int, tuple[NodeID, ...]]]:
    """Return k and the holders of each segment in this identity's manifest; nothing if that is unavailable."""
    found = {}
    with closing(Resolver(network)) as resolver, suppress(UnavailableError):
        own = await own_manifest(network, resolver, note)
        for row in (*own.manifest.body.segments, *own.manifest.meta.segments):
            k = 1  # without an encoding record, any share counts
            with suppress(UnavailableError):
                k = max(shape.k for shape in (await resolver.segment(row, own)).record.stripes)
            found[row.segment_id] = k, tuple(row.holders)
    return found
