"""Computes a paid segment's health and its scheduled repairer, from its holders and their absences.

Every holder gets the same result from the ledger's entries, so they need not coordinate. Turns follow the ledger's epochs. The
operators of failed holders get a turn only if nobody else can, and unpaid, so that nobody gains by losing a fragment.

absence.py decides which nodes are gone, and policy.py whether a repair is due.
Source: docs/spec/repair.md, "Automatic repair".
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from dds.ledger.danger import is_endangered
from dds.ledger.params import Params
from dds.ledger.records import Node, NodeStatus, Standing
from dds.placement.turns import order_of_turn, whose_turn
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.neighbours import NOBODY, Row
from dds.protocol.repair.policy import Urgency, risk, urgency


class Member(NamedTuple):
    """A holder's state on the ledger."""

    node_id: NodeID
    operator: bytes
    region: str
    subnet: str
    is_gone: bool = False  # replaceable
    is_silent: bool = False  # replaceable in an endangered segment


def member_of(node: Node, standing: Standing | None, params: Params) -> Member:
    missed = 0 if standing is None else standing.missed_in_row
    is_gone = node.status == NodeStatus.FAULTED or missed >= params.down_epochs
    return Member(NodeID(node.node_id), node.operator, node.region, node.subnet, is_gone, is_gone or missed > 0)


@dataclass(frozen=True, slots=True)
class SegmentHealth:
    """A segment's health. `there` counts the fragments, out of `width`, whose holders are not gone."""

    segment_id: SegmentID
    k: int
    width: int
    there: int
    urgency: Urgency
    risk: tuple[int, int]
    repairer: NodeID | None  # scheduled for this epoch; None if no holder is left
    until_epoch: int  # the start of the next turn
    stand_ins: tuple[NodeID, ...] = ()  # if the scheduled repairer is slow: those that are not, in the order of their turns


def judge(
    row: Row, members: Mapping[int, Member], epoch: int, turn_epochs: int, slow: Collection[NodeID] = ()
) -> SegmentHealth:
    """`members` must cover every node in the row. `turn_epochs` is the ledger's `repair_turn_epochs`."""
    holders = [members[number] for number in row.holders if number != NOBODY]
    left = [each for each in holders if not each.is_gone]
    heard = [each for each in left if not each.is_silent]
    is_hurried = not row.is_room and is_endangered(row.k, len(row.holders), len(heard))
    left = heard if is_hurried else left
    losers = {each.operator for each in holders if each.is_gone}
    able = [each.node_id for each in left if each.operator not in losers]
    unpaid = losers | {members[number].operator for number in row.losers}
    unpaid |= {each.operator for each in holders if is_hurried and each.is_silent}  # they are about to get successors
    paid = [each.node_id for each in left if each.operator not in unpaid]  # as in ledger/turns.py
    places = [place for each in left for place in ((0, each.region), (1, each.operator), (2, each.subnet))]
    takers = paid or able or [each.node_id for each in left]
    repairer = whose_turn(row.segment_id, 0, takers, epoch, turn_epochs)
    stand_ins: tuple[NodeID, ...] = ()
    if repairer is not None and repairer in slow:
        order = order_of_turn(row.segment_id, 0, takers)
        at = order.index(repairer)
        stand_ins = tuple(node for node in order[at:] + order[:at] if node not in slow)
    return SegmentHealth(
        segment_id=row.segment_id,
        k=row.k,
        width=len(row.holders),
        there=len(left),
        urgency=urgency(row.k, len(row.holders) - row.k, len(left)),
        risk=risk(row.k, len(left), places),
        repairer=repairer,
        until_epoch=(epoch // turn_epochs + 1) * turn_epochs,
        stand_ins=stand_ins,
    )
