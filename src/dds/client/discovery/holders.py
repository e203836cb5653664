"""Finds a segment's holders beyond those in the manifest, from the nodes, their announcements and finally the ledger.

A manifest lists the nodes that were selected when it was signed; some were replaced during the upload and others have left
since. The results are only hints: a wrong one costs a request.

Decides which nodes to query and how many. fetcher.py and get.py decide when a search is worthwhile.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.newcomers import find_newcomers
from dds.client.discovery.queries import held_by
from dds.client.discovery.segments import Segment
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.units import N_MAX
from dds.runtime.tasks import gather_all
from dds.wire.codec import decode
from dds.wire.providers import HOLDERS_PATH, REPLY_BYTES_MAX, HoldersReply

log = logging.getLogger(__name__)

NODES_ASKED_MAX: Final = 128
ASKED_AT_ONCE: Final = 32
SEGMENTS_SOUGHT_MAX: Final = 256  # per call; known nodes are still asked about every segment
REFERRAL_TIMEOUT_S: Final = 3.0
LEDGER_TIMEOUT_S: Final = 5.0


async def indices_held(network: Network, node: NodeID, segment_id: SegmentID) -> list[int]:
    """Return the fragment indices of a segment that a node claims to hold, or none if it is unreachable."""
    return (await held_by(network.client, node, [segment_id])).get(segment_id, [])


async def holders_among_known(network: Network, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
    """Ask up to NODES_ASKED_MAX known nodes which fragments of a segment they hold. Returns (index, node) pairs."""
    return await _holders_among(network, segment_id, network.known_nodes())


async def _holders_among(network: Network, segment_id: SegmentID, nodes: Sequence[NodeID]) -> list[tuple[int, NodeID]]:
    room = asyncio.Semaphore(ASKED_AT_ONCE)

    async def ask(node: NodeID) -> list[tuple[int, NodeID]]:
        async with room:
            return [(index, node) for index in await indices_held(network, node, segment_id)]

    return [found for answer in await gather_all([ask(node) for node in nodes[:NODES_ASKED_MAX]]) for found in answer]


async def held_anywhere(network: Network, segments: Sequence[SegmentID]) -> dict[SegmentID, dict[int, list[NodeID]]]:
    """Ask up to NODES_ASKED_MAX known nodes, and the announced holders, which fragments of these segments they hold now. Omits
    segments with no result.
    """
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
    """Group the nodes' answers to `held_by` by segment and index."""
    found: dict[SegmentID, dict[int, list[NodeID]]] = {}
    for node, answer in zip(nodes, answers, strict=True):
        for segment_id, indices in answer.items():
            for index in {index for index in indices if 0 <= index < N_MAX}:
                found.setdefault(segment_id, {}).setdefault(index, []).append(node)
    return found


async def referred_holders(network: Network, segment_id: SegmentID, nodes: Sequence[NodeID]) -> list[tuple[int, NodeID]]:
    """Ask these nodes for a segment's current holders. Only nodes that still hold part of it know them."""

    async def ask(node: NodeID) -> list[tuple[int, NodeID]]:
        path, timeout_s = f"{HOLDERS_PATH}/{id_text(segment_id)}", network.connections.wait_s(REFERRAL_TIMEOUT_S)
        try:
            raw = await network.client.get(node, path, max_bytes=REPLY_BYTES_MAX, timeout_s=timeout_s)
            holders = decode(raw, HoldersReply, max_bytes=REPLY_BYTES_MAX).holders
        except DDSError:
            return []
        network.learn([each.record for each in holders])
        return [(index, NodeID(each.node_id)) for each in holders for index in each.indices]

    answers = await gather_all([ask(node) for node in nodes[:ASKED_AT_ONCE]])
    return [found for found, _ in Counter(found for answer in answers for found in set(answer)).most_common()]


async def registered_holders(network: Network, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
    """Return a segment's holders according to the ledger, or none if no ledger is configured or reachable."""
    if (ledger := network.configured_ledger()) is None:
        return []
    from dds.ledger_client.registered_nodes import assigned_holders  # most reads never need the ledger's modules

    try:
        async with asyncio.timeout(network.connections.wait_s(LEDGER_TIMEOUT_S)):
            holders = await assigned_holders(ledger, segment_id)
    except (DDSError, TimeoutError) as error:
        log.debug("cannot get the holders of %s from the ledger: %s", id_text(segment_id), error)
        return []
    await find_addresses(network, [node for _, node in holders])
    return holders


async def registered_encodings(network: Network, segment_id: SegmentID) -> list[tuple[bytes, dict[int, NodeID]]]:
    """Like `registered_holders`, for each encoding that the ledger knows, oldest first, with the hash of its record."""
    if (ledger := network.configured_ledger()) is None:
        return []
    from dds.ledger.records import REPLACED, SEGMENTS, Holding

    found = []
    with suppress(DDSError, TimeoutError):
        async with asyncio.timeout(network.connections.wait_s(LEDGER_TIMEOUT_S)):
            replaced, entry = await ledger.find_many([(REPLACED, segment_id), (SEGMENTS, segment_id)])
            for segment in filter(None, [*(each.segment for each in (replaced.encodings if replaced else ())), entry]):
                held = {at: each.node for at, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE}
                found.append((segment.encoding_hash, dict(zip(held, await ledger.node_ids([*held.values()]), strict=True))))
    await find_addresses(network, [node for _, holders in found for node in holders.values()])
    return found


async def find_addresses(network: Network, nodes: Sequence[NodeID]) -> None:
    """Look up the addresses of nodes that the ledger names. Sends no request if all are known."""
    if not network.is_sampled:
        await find_newcomers(network, nodes)
    await gather_all([network.find_address(node) for node in nodes if not network.client.known(node)])


async def search_holders(network: Network, segment: Segment) -> bool:
    """Search for more holders of the segment, and return whether any was found.

    Announcements, the holders known so far and up to NODES_ASKED_MAX known nodes are asked together. The ledger is asked only
    if fewer fragments are confirmed than a read needs.
    """
    segment_id, known = segment.segment_id, network.known_nodes()[:NODES_ASKED_MAX]
    needed = max(stripe.k for stripe in segment.record.stripes)
    confirmed, referred, announced = await gather_all(
        [
            _holders_among(network, segment_id, known),
            referred_holders(network, segment_id, segment.nodes()),
            network.segment_holders(segment_id),
        ]
    )

    def is_enough() -> bool:
        return len({index for index, node in confirmed if node not in segment.shunned}) >= needed

    if not is_enough():
        others = dict.fromkeys([*segment.nodes(), *(node for _, node in announced + referred)])
        confirmed += await _holders_among(network, segment_id, [node for node in others if node not in known])
    if not is_enough():
        confirmed += await registered_holders(network, segment_id)
    new = [found for found in confirmed + referred + announced if segment.learn_holder(*found)]  # slots are limited
    return bool(new)
