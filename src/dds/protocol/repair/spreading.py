"""Which segments a node spreads over more subnets today. No I/O. Source: docs/spec/locations.md, "Spreading"."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from dds.ledger.location_records import Survey
from dds.ledger.locations import beyond_limit, subnet_limit
from dds.ledger.records import LANES, Node
from dds.placement.turns import whose_turn
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.neighbours import Row

TURN_EPOCHS: Final = 24  # also between a node's passes, so that it makes one in each turn


def to_spread(rows: Iterable[Row], nodes: Mapping[int, Node], survey: Survey, own: NodeID, epoch: int) -> Iterator[SegmentID]:
    """The complete segments that crowd a subnet, and whose turn is this node's. Holders that would be replaced get no turn."""
    for row in rows:
        holders = [nodes[number] for number in row.holders if number in nodes]
        if len(holders) < len(row.holders):
            continue
        lanes = [role for role in LANES if all(role in each.roles for each in holders)]  # a row does not name its lane
        limit = min((subnet_limit(survey, role, len(holders)) for role in lanes), default=len(holders))
        if beyond := beyond_limit([each.subnet for each in holders], limit):
            staying = [NodeID(each.node_id) for at, each in enumerate(holders) if at not in beyond]
            if whose_turn(row.segment_id, 0, staying, epoch, TURN_EPOCHS) == own:
                yield row.segment_id
