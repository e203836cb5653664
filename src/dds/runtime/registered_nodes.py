"""Which nodes the ledger lists as active: the yardstick for how much of its network a node or client knows."""

from __future__ import annotations

import random
from typing import Final

from dds.ledger.records import CHAIN, NODES, NodeStatus, number_key
from dds.primitives.ids import NodeID
from dds.runtime.ledger_client import LedgerClient

SAMPLE_MAX: Final = 64


async def registered_nodes(ledger: LedgerClient) -> list[NodeID]:
    """All of them, or a random sample in a large network.

    Raises:
        DDSError: the ledger cannot be read.
    """
    chain = await ledger.find(CHAIN)
    count = 0 if chain is None else chain.nodes
    nodes = await ledger.find_many([(NODES, number_key(each)) for each in random.sample(range(count), min(count, SAMPLE_MAX))])
    return [NodeID(node.node_id) for node in nodes if node is not None and node.status == NodeStatus.ACTIVE]
