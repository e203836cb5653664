"""Which nodes the ledger lists: the active ones, as a yardstick for how much of its network a node or client knows, and the
holders of a segment."""

from __future__ import annotations

import random
from typing import Final

from dds.ledger.records import CHAIN, NODES, SEGMENTS, Holding, NodeStatus, number_key
from dds.primitives.ids import NodeID, SegmentID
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


async def assigned_holders(ledger: LedgerClient, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
    """(fragment index, node) of the segment's receipted shares.

    Raises:
        DDSError: the ledger cannot be read.
    """
    entry = await ledger.find(SEGMENTS, segment_id)
    assignments = () if entry is None else entry.assignments
    numbers = {index: each.node for index, each in enumerate(assignments) if each.state == Holding.ACTIVE}
    return list(zip(numbers, await ledger.node_ids(list(numbers.values())), strict=True))
