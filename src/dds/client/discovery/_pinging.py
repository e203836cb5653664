"""Finds out which nodes answer now. Peers and the ledger keep listing a dead node for hours."""

from __future__ import annotations

import asyncio
from typing import Final

from dds.client.discovery.connections import PING_REPLY_BYTES_MAX, PING_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.placement.policy import FALLBACK_CLASS
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.wire.discovery import NODE_PATH

STRAGGLERS_S: Final = 3.0  # a machine that is switched off refuses nothing


async def is_reachable(network: Network, node: NodeID) -> bool:
    try:
        timeout_s = network.connections.wait_s(PING_TIMEOUT_S)
        await network.client.get(node, NODE_PATH, max_bytes=PING_REPLY_BYTES_MAX, timeout_s=timeout_s)
    except DDSError:
        return False
    return True


async def count_reachable(network: Network, enough: int, least: int) -> int:
    """Count the nodes with free space that answer, up to `enough`. Once `least` have, the rest get STRAGGLERS_S each."""
    pending, count = (
        {asyncio.create_task(is_reachable(network, each.node_id)) for each in network.candidates(FALLBACK_CLASS)},
        0,
    )
    for task in pending:
        network.connections.detach(task)
    while pending and count < enough:
        timeout_s = network.connections.wait_s(STRAGGLERS_S) if count >= least else None
        done, pending = await asyncio.wait(pending, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if not done:
            break
        count += sum(task.result() for task in done)
    return min(count, enough)
