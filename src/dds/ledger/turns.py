"""The repair schedule of a segment, as the ledger pays for it. Pure, so that nodes, clients and rules agree.

Chooses the candidates that `placement/turns.py` orders. rules/losses.py computes the payment.
Source: docs/spec/ledger.md, "Handover and repair".
"""

from __future__ import annotations

from collections.abc import Callable

from dds.ledger.params import Params
from dds.ledger.records import Holding, Node, Segment
from dds.placement.turns import whose_turn
from dds.primitives.ids import NodeID, SegmentID


def losers(segment: Segment) -> set[int]:
    """The nodes that lost an index or are handing one over. No node of their operators is paid for a repair."""
    return {each.node for each in segment.lost} | {segment.assignments[each.index].node for each in segment.successors}


def repairer(segment_id: bytes, segment: Segment, epoch: int, params: Params, node_of: Callable[[int], Node]) -> NodeID | None:
    """The holder that is paid for repairs of the segment in `epoch`; None if no holder is eligible.

    Turns depend only on the epoch, so a holder knows its turn before it selects any node. `node_of` is called for active and
    failed holders.
    """
    out = {node_of(number).operator for number in losers(segment)}
    held = (node_of(each.node) for each in segment.assignments if each.state == Holding.ACTIVE)
    holders = [NodeID(node.node_id) for node in held if node.operator not in out]
    return whose_turn(SegmentID(segment_id), 0, holders, epoch, params.repair_turn_epochs)
