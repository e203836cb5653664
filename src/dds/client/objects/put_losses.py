"""The losses that a put and its preview state: those of the new object, with the catalog that leads to it.

Source: docs/manual/monitoring.md, "What safe means".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from dds.client.discovery.holders import registered_holders
from dds.client.discovery.network import Network
from dds.client.discovery.pinging import silent_among
from dds.client.discovery.ways import part_of
from dds.client.objects.dependencies import CATALOG_HEAD
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.sizing import default_class
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.references import Role
from dds.protocol.safety import Safety, assess
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home


async def losses_with_catalog(network: Network, catalog: Catalog, home: Home, own: int) -> int:
    """As in `status`, for an object that itself survives `own` losses."""
    if not (await asyncio.to_thread(catalog_mode, home)).is_on:
        return own
    notes = await asyncio.to_thread(catalog.referred, Role.CATALOG)
    needs = await asyncio.to_thread(catalog.terms.needs, [note.cid for note in notes])
    segments = {at: (each, note.name == CATALOG_HEAD) for note in notes for at, each in needs.get(note.cid, {}).items()}
    absent = await _absent(network, await asyncio.to_thread(catalog.holders, [*segments]), segments)
    parts = [
        part_of(network, each.k, each.n, (), each.n - absent.get(at, 0), is_head=is_head)
        for at, (each, is_head) in segments.items()
    ]
    if not any(is_head for _, is_head in segments.values()):  # the next synchronization makes one
        ledger = network.configured_ledger()
        usual = default_class(network.lane_size(FALLBACK_CLASS), 0, held_bytes=ledger.numbers.load_bytes if ledger else 0)
        parts += [part_of(network, usual.geometry.k, usual.geometry.n, (), usual.geometry.n, is_head=True)] if usual else []
    return max(0, Safety("safe", own).through(assess(parts), "the catalog").losses_survived) if parts else own


async def _absent(
    network: Network, recorded: Mapping[SegmentID, Sequence[NodeID]], segments: Iterable[SegmentID]
) -> dict[SegmentID, int]:
    """Count each segment's holders that do not answer. Where one of the `recorded` is silent, it may have been replaced."""
    silent = await silent_among(network, {node for each in recorded.values() for node in each})
    doubtful = [at for at in segments if at not in recorded or not silent.isdisjoint(recorded[at])]
    registered = await gather_all([registered_holders(network, at) for at in doubtful])
    holders = {at: [node for _, node in each] or recorded.get(at, ()) for at, each in zip(doubtful, registered, strict=True)}
    silent = await silent_among(network, {node for each in holders.values() for node in each})
    return {at: sum(node in silent for node in each) for at, each in holders.items()}
