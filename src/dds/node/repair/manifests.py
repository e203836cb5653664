"""Copies a segment's manifests to its new holders. Otherwise repairs would replace every fragment but lose the manifest.

Decides which node gets which manifest; keep/service.py decides whether to keep it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from dds.client.discovery.network import Network
from dds.client.transfer.manifest import takes_manifest
from dds.node.keep.manifest_exchange import file_all
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_anchors import anchored


async def hand_on(
    network: Network, store: FragmentStore, newcomers: Mapping[SegmentID, Sequence[NodeID]], silent: set[NodeID] | None = None
) -> int:
    """Send each new holder the manifests of its segment, and return how many were accepted. A node that does not answer is
    added to `silent` and skipped from then on.
    """
    taken, silent = 0, set() if silent is None else silent
    await file_all(store)
    for raw_of, nodes in await asyncio.to_thread(_wanted, store, newcomers):
        raw = await asyncio.to_thread(raw_of)
        if raw is not None:  # otherwise it is damaged, and another holder will send it
            taken += sum([await takes_manifest(network, node, raw, silent) for node in nodes if node not in silent])
    return taken


def _wanted(
    store: FragmentStore, newcomers: Mapping[SegmentID, Sequence[NodeID]]
) -> list[tuple[Callable[[], bytes | None], list[NodeID]]]:
    """Return a lazy reader and the recipients for each manifest."""
    wanted: dict[tuple[CID, bytes], dict[NodeID, None]] = {}
    for segment, nodes in newcomers.items():
        for each in anchored(store, segment):
            wanted.setdefault((each.cid, each.publisher), {}).update(dict.fromkeys(nodes))
    return [(partial(store.manifest_of, *key), list(nodes)) for key, nodes in wanted.items()]
