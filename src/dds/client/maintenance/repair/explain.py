"""Explains why a segment is or is not being repaired: the fragments that remain and, with a ledger, the scheduled repairer.

Uses the same queries as a repair (segment.py) and the same rules as the nodes (protocol/repair/health.py).
Source: docs/spec/repair.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.results import ExplainedSegment
from dds.client.maintenance.repair.segment import SegmentReport, check_segment
from dds.ledger.records import CHAIN, PARAMS, SEGMENTS
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.node_entries import node_entries
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.neighbours import row_of
from dds.protocol.repair.health import SegmentHealth, judge, member_of
from dds.protocol.repair.policy import Urgency, is_worth_it, levels

BY_HOME: Final = "its storage is unpaid, so only the publisher's daemon or 'dds repair' repairs it"


async def explain(
    network: Network, ledger: LedgerClient | None, segment_id: SegmentID, named: Sequence[NodeID] = (), *, encoding: bytes = b""
) -> ExplainedSegment:
    """Explain one segment. Errors are reported in `why` instead of being raised."""
    try:
        found = await check_segment(network, ledger, segment_id, named, encoding=encoding)
        turn = None if ledger is None else await _turn(ledger, segment_id)
    except DDSError as error:
        return ExplainedSegment(segment_id, "unknown", None, None, None, error.message)
    health = found.urgency.text
    if turn is None:
        why = BY_HOME if found.there < found.width else "nothing is missing"
        return ExplainedSegment(segment_id, health, found.there, found.k, found.width, why)
    lack, until_ms = turn
    why = _why(found, lack) + (f" ({'; '.join(found.failing)})" if found.failing else "")
    has_turn = Urgency.WHOLE < lack.urgency < Urgency.HOPELESS
    return ExplainedSegment(
        segment_id,
        health,
        found.there,
        found.k,
        found.width,
        why,
        lack.repairer if has_turn else None,
        until_ms if has_turn else None,
    )


async def _turn(ledger: LedgerClient, segment_id: SegmentID) -> tuple[SegmentHealth, int] | None:
    """Return the segment's health according to the ledger, and when the current repairer's turn ends."""
    entry, chain, params = await ledger.find_many([(SEGMENTS, segment_id), (CHAIN, b""), (PARAMS, b"")])
    row = row_of(segment_id, entry)
    if row is None or chain is None or params is None:
        return None
    entries = await node_entries(ledger, sorted(row.named))
    members = {number: member_of(node, standing, params) for number, (node, standing) in entries.items() if node}
    lack = judge(row, members, chain.epoch, params.repair_turn_epochs)
    return lack, params.genesis_ms + lack.until_epoch * params.epoch_ms


def _why(found: SegmentReport, lack: SegmentHealth) -> str:
    if found.there == found.width:
        return "nothing is missing"
    if found.is_hopeless:
        return f"{found.k} fragments are needed but only {found.there} are available: it will be repaired when holders return"
    if lack.there == lack.width:
        return "the ledger still lists all its holders; one that stays offline can be replaced"
    if lack.urgency == Urgency.HOPELESS:
        return f"only {lack.there} of its holders pass their audits, so nodes will not repair it: run dds repair"
    if not is_worth_it(lack.urgency, 0):
        due = levels(lack.k, lack.width - lack.k).due
        return (
            f"repair is deferred to save traffic: nodes start when {due} fragments are left, unless configured to start sooner"
        )
    return "repair is due now; its holders take turns until it is healthy"
