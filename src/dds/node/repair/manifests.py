"""Whoever takes up a segment gets the manifests that name it, from those who keep them: else a content would lose its manifest
by and by, though every fragment is replaced.

Decides who gets which. Does not decide whether it is kept there (keep/service.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from dds.client.find.network import Network
from dds.client.write.committing import takes_manifest
from dds.node.keep.service import named_segments, own_manifest
from dds.primitives.cid import CID
from dds.primitives.errors import CorruptError
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.fragment_store import FragmentStore

CONTENTS_PER_STEP: Final = 32
MANIFESTS_PER_CONTENT: Final = 8


async def hand_on(
    network: Network, store: FragmentStore, newcomers: Mapping[SegmentID, Sequence[NodeID]], silent: set[NodeID] | None = None
) -> int:
    """Give each new holder the manifests kept here that name its segment; how many were taken. Who does not answer is added to
    `silent`, and not waited for a second time."""
    taken, after, silent = 0, CID(b""), set() if silent is None else silent
    while contents := await asyncio.to_thread(store.contents_after, after, CONTENTS_PER_STEP):
        after = contents[-1]
        for raw, nodes in await asyncio.to_thread(lambda: list(_wanted(store, contents, newcomers))):
            taken += sum([await takes_manifest(network, node, raw, silent) for node in nodes if node not in silent])
    return taken


def _wanted(
    store: FragmentStore, contents: Sequence[CID], newcomers: Mapping[SegmentID, Sequence[NodeID]]
) -> Iterator[tuple[bytes, list[NodeID]]]:
    for content in contents:
        try:
            manifests = store.manifests(content, MANIFESTS_PER_CONTENT)
        except CorruptError:
            continue  # the scrub reports it
        for raw in manifests:
            named = named_segments(own_manifest(raw))
            nodes = dict.fromkeys(node for segment in named for node in newcomers.get(segment, ()))
            if nodes:
                yield raw, list(nodes)
