"""Verifies that a node stores what it signed a receipt for, by requesting random leaves with their Merkle paths.

Decides how many leaves to request and how often; the caller handles a failure. This is the client's own immediate check. The
ledger's payments and penalties depend on audits instead (docs/spec/proofs.md).
Source: docs/spec/tiering.md, "Moving"; docs/spec/wire.md.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.queries import are_proven, leaves_of
from dds.client.discovery.segments import Segment
from dds.client.read.fetcher import Fetcher
from dds.erasure.segment_builder import ClosedSegment
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID
from dds.runtime.tasks import gather_all
from dds.wire.segment import EncodingRecord

ATTEMPTS: Final = 3
PAUSE_S: Final = 0.5  # between attempts
TIMEOUT_S: Final = 10.0
LEAVES_CHECKED: Final = 3


async def check_new_segment(
    network: Network, closed: ClosedSegment, encoding: bytes, holders: Sequence[NodeID], source: random.Random
) -> None:
    """Make every holder prove some leaves, and read one block back through the new encoding.

    Raises:
        UnavailableError: a holder failed.
    """
    await gather_all([prove_holding(network, closed.record, index, node, source) for index, node in enumerate(holders)])
    segment = Segment(closed.record.segment_id, closed.record, encoding, network.key.public)
    segment.learn_holders(holders)
    await Fetcher(network).blocks(segment, [source.choice(closed.entries)])


async def prove_holding(network: Network, record: EncodingRecord, index: int, node: NodeID, source: random.Random) -> None:
    """Make `node` prove some leaves of fragment `index`. Raises UnavailableError after ATTEMPTS failures."""
    why = ""
    for attempt in range(ATTEMPTS):
        if attempt:
            await asyncio.sleep(PAUSE_S)
        why = await _ask_for_leaves(network, record, index, node, source)
        if not why:
            return
    raise UnavailableError(
        f"node {network.describe(node)} failed to prove that it stores fragment {index} after accepting it: {why}",
        hint="nothing has changed; run the same move again",
    )


async def _ask_for_leaves(network: Network, record: EncodingRecord, index: int, node: NodeID, source: random.Random) -> str:
    """Return the reason for a failure, or an empty string."""
    held = record.fragments_of(index)
    for _ in range(LEAVES_CHECKED):
        _, fragment = source.choice(held)
        leaf = source.randrange(fragment.leaf_count)
        try:
            reply = await leaves_of(network.client, node, fragment.root, leaf, 1, timeout_s=TIMEOUT_S)
        except DDSError as error:
            return error.message
        if not are_proven(reply, fragment, leaf, 1):
            return f"leaf {leaf} of fragment {fragment.root.hex()[:16]} does not match its root"
    return ""
