"""Reads node lists from the ledger: a segment's holders, and the active nodes, against which peer discovery is measured."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from dds.ledger.records import CHAIN, NODES, NUMBERS, PARAMS, SEGMENTS, STANDINGS, Holding, Node, NodeStatus, number_key
from dds.ledger.rules.standing import is_gone, is_offline
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.regions import is_country, standard_region

SAMPLE_MAX: Final = 64


async def registered_nodes(ledger: LedgerClient, *, with_offline: bool = False) -> list[NodeID]:
    """Return all nodes that are not offline, or a random sample in a large network.

    `with_offline`: leave out only those that have been offline for so long that they count as gone.

    Raises:
        DDSError: the ledger cannot be read.
    """
    chain, params = await ledger.find_many([(CHAIN, b""), (PARAMS, b"")])
    count = 0 if chain is None else chain.nodes
    keys = [number_key(each) for each in random.SystemRandom().sample(range(count), min(count, SAMPLE_MAX))]
    found = await ledger.find_many([(table, key) for key in keys for table in (NODES, STANDINGS)])
    is_left_out = is_gone if with_offline else is_offline
    return [
        NodeID(node.node_id)
        for node, standing in zip(found[::2], found[1::2], strict=True)
        if node is not None and node.status == NodeStatus.ACTIVE and not (standing and is_left_out(standing, params))
    ]


async def network_spelling(ledger: LedgerClient, region: str) -> str:
    """A country's code as the network's first nodes spell it, or else in its standard form. Raises DDSError."""
    if not is_country(region):
        return region
    wanted = standard_region(region)
    nodes = await ledger.find_many([(NODES, number_key(each)) for each in range(SAMPLE_MAX)])
    known = [str(each.region) for each in nodes if each is not None and standard_region(each.region) == wanted]
    return max(known, key=known.count, default=wanted)


async def departed_nodes(ledger: LedgerClient, nodes: Sequence[NodeID]) -> set[NodeID]:
    """Return the nodes that have retired or completed a graceful exit, which closes a node's offer.

    Raises:
        DDSError: the ledger cannot be read.
    """
    numbers = await ledger.find_many([(NUMBERS, node) for node in nodes])
    entries = await ledger.find_many([(NODES, number_key(each.number)) for each in numbers if each is not None])
    return {NodeID(each.node_id) for each in entries if each is not None and _has_left(each)}


def _has_left(node: Node) -> bool:
    is_closed = not node.term_epochs_max and any(role in STORAGE_ROLES for role in node.roles)
    return not node.assignments and (is_closed or node.status != NodeStatus.ACTIVE)


async def assigned_holders(ledger: LedgerClient, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
    """(fragment index, node) of the segment's receipted shares.

    Raises:
        DDSError: the ledger cannot be read.
    """
    entry = await ledger.find(SEGMENTS, segment_id)
    assignments = () if entry is None else entry.assignments
    numbers = {index: each.node for index, each in enumerate(assignments) if each.state == Holding.ACTIVE}
    return list(zip(numbers, await ledger.node_ids(list(numbers.values())), strict=True))
