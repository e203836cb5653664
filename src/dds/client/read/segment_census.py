"""Counts the live fragments of many segments with few requests: the ledger names the holders, and each confirms its shares.

Source: docs/spec/deduplication.md, "Statistics".
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from dds.client.discovery.holders import ASKED_AT_ONCE, find_addresses
from dds.client.discovery.network import Network
from dds.client.discovery.queries import held_by
from dds.client.results import HolderStat, SegmentStat
from dds.ledger.records import Holding, Segment
from dds.ledger.rent import stripe_count
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.repair.policy import live_count
from dds.runtime.tasks import gather_all


async def take_census(
    network: Network, ledger: LedgerClient, entries: Mapping[SegmentID, Segment]
) -> dict[SegmentID, SegmentStat]:
    """Leaves out segments that seem unreadable, since other nodes may have them. Raises DDSError if the ledger is down."""
    numbers = sorted({number for entry in entries.values() for number in _holders(entry).values()})
    nodes = dict(zip(numbers, await ledger.node_ids(numbers), strict=True))
    await find_addresses(network, list(nodes.values()))
    asked: dict[NodeID, list[SegmentID]] = {}
    for segment_id, entry in entries.items():
        for number in _holders(entry).values():
            asked.setdefault(nodes[number], []).append(segment_id)
    room = asyncio.Semaphore(ASKED_AT_ONCE)

    async def ask(node: NodeID) -> dict[SegmentID, list[int]]:
        async with room:
            return await held_by(network.client, node, asked[node], network.capped)

    held = dict(zip(asked, await gather_all([ask(node) for node in asked]), strict=True))
    found = {}
    for segment_id, entry in entries.items():
        holders = []
        for index, number in _holders(entry).items():
            node = nodes[number]
            holders.append(HolderStat(index, node, *network.labels(node), index in held[node].get(segment_id, ())))
        k = max(run.k for run in entry.stripes)
        live = live_count({each.index: [each.node] for each in holders if each.live}, k)
        encoded_bytes = sum(run.count * (run.k + run.m) * run.slot_bytes for run in entry.stripes)
        if live >= k:
            stripes = stripe_count(entry.stripes)
            found[segment_id] = SegmentStat(segment_id, k, len(entry.assignments), live, stripes, encoded_bytes, holders)
    return found


def is_paid_alike(entry: Segment) -> bool:
    """Whether every sponsor pays for every stripe, so that an object's term does not depend on which of them it uses."""
    every = (1 << stripe_count(entry.stripes)) - 1
    return not entry.released and all(sponsor.stripes == every for sponsor in entry.sponsors)


def _holders(entry: Segment) -> dict[int, int]:
    return {index: each.node for index, each in enumerate(entry.assignments) if each.state == Holding.ACTIVE}
