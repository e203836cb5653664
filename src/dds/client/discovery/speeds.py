"""Asks nodes how fast the others upload. protocol/speeds.py combines the answers. Source: docs/spec/repair.md, "Speeds"."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.client.discovery.network import Network
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.protocol.speeds import HELD_BYTES_MIN, Speeds, agreed_speeds, repair_speed
from dds.runtime.tasks import gather_all
from dds.wire.codec import decode
from dds.wire.speeds import SPEEDS_MAX, SPEEDS_PATH, SPEEDS_REPLY_BYTES_MAX, SpeedsReply

REPORTERS_MAX: Final = 8
ASK_TIMEOUT_S: Final = 2.0
REUSED_MS: Final = 600_000  # by a session


async def ask_speeds(network: Network, nodes: Sequence[NodeID]) -> Speeds:
    """The speeds on which the first few of `nodes` agree. A node that is down reports none."""

    async def ask(node: NodeID) -> Speeds:
        try:  # not `fetch`, whose failures make a lookup inconclusive
            raw = await network.client.get(node, SPEEDS_PATH, max_bytes=SPEEDS_REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
            reply = decode(raw, SpeedsReply, max_bytes=SPEEDS_REPLY_BYTES_MAX)
        except DDSError:
            return {}
        return {NodeID(each.node_id): each.bytes_per_s for each in reply.speeds}

    asked = nodes[:REPORTERS_MAX]
    return agreed_speeds(dict(zip(asked, await gather_all([ask(node) for node in asked]), strict=True)))


async def measured_repair_speed(network: Network, held_bytes: int) -> int | None:
    """The upload speed for the durability model; None if it is not known. `held_bytes`: by a node, on average."""
    if held_bytes < HELD_BYTES_MIN:
        return None
    nodes = network.storing_nodes()
    speeds = await ask_speeds(network, nodes)
    return repair_speed({node: speeds[node] for node in nodes if node in speeds}, min(len(nodes), SPEEDS_MAX))
