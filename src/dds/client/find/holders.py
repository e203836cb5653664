"""Who holds which fragments of a segment, beyond what a manifest says: asked of the nodes themselves and of the DHT.

A manifest names the nodes that its segments were meant for when it was signed; some were replaced while they were sent, others
left since. What is found here are hints like any other: a wrong one costs a request.

Decides whom to ask and how many. Does not decide when that is worth it (fetcher.py, get.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from dds.client.find.network import Network
from dds.client.find.questions import held_by
from dds.client.find.segments import Segment
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import N_MAX
from dds.runtime.tasks import gather_all

NODES_ASKED_MAX: Final = 128
ASKED_AT_ONCE: Final = 32
SEGMENTS_SOUGHT_MAX: Final = 256  # in the DHT, in one go; known nodes are asked for all of them


async def indices_held(network: Network, node: NodeID, segment_id: SegmentID) -> list[int]:
    """The fragment indices of a segment that a node says it holds; none if it does not answer."""
    return (await held_by(network.client, node, [segment_id])).get(segment_id, [])


async def holders_among_known(network: Network, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
    """Ask every node we know, up to NODES_ASKED_MAX, what it holds of a segment: (fragment index, node)."""
    room = asyncio.Semaphore(ASKED_AT_ONCE)

    async def ask(node: NodeID) -> list[tuple[int, NodeID]]:
        async with room:
            return [(index, node) for index in await indices_held(network, node, segment_id)]

    nodes = network.known_nodes()[:NODES_ASKED_MAX]
    return [found for answer in await gather_all([ask(node) for node in nodes]) for found in answer]


async def held_anywhere(network: Network, segments: Sequence[SegmentID]) -> dict[SegmentID, dict[int, list[NodeID]]]:
    """Which fragments of these segments known nodes have, up to NODES_ASKED_MAX, and those that the DHT names; a segment
    of which nothing is found is left out. Every answer is the holder's own, now."""
    room = asyncio.Semaphore(ASKED_AT_ONCE)

    async def named(segment_id: SegmentID) -> list[NodeID]:
        async with room:
            return [node for _, node in await network.segment_holders(segment_id)]

    async def ask(node: NodeID, wanted: Sequence[SegmentID]) -> dict[SegmentID, list[int]]:
        async with room:
            return await held_by(network.client, node, wanted)

    asked = {node: list(segments) for node in network.known_nodes()[:NODES_ASKED_MAX]}
    sought = segments[:SEGMENTS_SOUGHT_MAX]
    for segment_id, nodes in zip(sought, await gather_all([named(segment_id) for segment_id in sought]), strict=True):
        for node in nodes:
            if segment_id not in asked.setdefault(node, []):
                asked[node].append(segment_id)
    return holders_by_index(asked, await gather_all([ask(node, wanted) for node, wanted in asked.items()]))


def holders_by_index(
    nodes: Iterable[NodeID], answers: Iterable[Mapping[SegmentID, list[int]]]
) -> dict[SegmentID, dict[int, list[NodeID]]]:
    """From each node's answer to `held_by`."""
    found: dict[SegmentID, dict[int, list[NodeID]]] = {}
    for node, answer in zip(nodes, answers, strict=True):
        for segment_id, indices in answer.items():
            for index in {index for index in indices if 0 <= index < N_MAX}:
                found.setdefault(segment_id, {}).setdefault(index, []).append(node)
    return found


async def search_holders(network: Network, segment: Segment) -> bool:
    """Ask the DHT and every node we know, up to NODES_ASKED_MAX, who holds the segment. Whether anybody new was found."""
    answers = await gather_all([network.segment_holders(segment.segment_id), holders_among_known(network, segment.segment_id)])
    new = [(index, node) for answer in answers for index, node in answer if segment.learn_holder(index, node)]
    return bool(new)
