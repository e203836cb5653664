"""Rebalancing: a node that is about as full as the network, or fuller, hands a share to one that is much emptier.

Only the holder can ask, and the ledger selects the successor. The move costs the sponsors nothing and never narrows the spread.
A segment moves one share in three weeks at most, so new nodes cannot take over old data much faster than repairs give it to
them. Source: docs/spec/ledger.md, "Rebalancing".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from fractions import Fraction
from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import Refused, require
from dds.ledger.params import Params
from dds.ledger.records import Holding, Node, NodeStatus, Segment, Successor
from dds.ledger.rules.holding import touch_living
from dds.ledger.rules.rates import keep
from dds.ledger.rules.reservations import reselect
from dds.ledger.rules.standing import is_unavailable, is_vetted, standing_of
from dds.ledger.rules.weights import bond_needs
from dds.ledger.state import State
from dds.ledger.tiering import open_lease
from dds.placement.explain import Drawing
from dds.placement.selection import SpreadLimits
from dds.placement.subnet import UNOBSERVED
from dds.primitives.money import MILLION
from dds.wire.ledger import Rebalance, Tx

REST_EPOCHS: Final = 21 * 24  # since a segment's last new holder
RAMP_EPOCHS: Final = 30 * 24  # after vetting, until a node may be filled to LEVEL_PART
LEVEL_PART: Final = Fraction(3, 4)  # of the network's level
GIVING_PART: Final = Fraction(7, 8)  # of it, from which a node gives; the gap keeps shares from moving back and forth
BALANCED: Final = "balanced"  # the refusal that holds for all of the sender's shares in that lane
REBALANCED: Final = "to an emptier node"


def is_at_rest(segment: Segment, epoch: int) -> bool:
    """Whether the segment is complete, and none of its shares has moved lately or is about to."""
    is_moving = open_lease(segment, epoch) is not None or any(epoch < each.taker.expires_epoch for each in segment.successors)
    is_settled = all(each.state == Holding.ACTIVE and each.first_epoch + REST_EPOCHS <= epoch for each in segment.assignments)
    return is_settled and not is_moving and segment.room is None


def rebalance(state: State, tx: Tx, body: Rebalance) -> None:
    rebalanced(state, tx, body)


def rebalanced(state: State, tx: Tx, body: Rebalance, *, explained: bool = False) -> Drawing:
    """Like `rebalance`, but returns the selection."""
    segment, index = touch_living(state, body.segment_id), body.index
    is_held = index < len(segment.assignments) and segment.assignments[index].node == state.node_number(tx.sender)
    require(is_held, "not-the-holder", f"the sender does not hold index {index}")
    require(is_at_rest(segment, state.epoch), "not-at-rest", "the segment is incomplete, or has a recent holder")
    holders, price = [state.node(each.node) for each in segment.assignments], min(each.price for each in segment.sponsors)
    is_healthy = not any(standing_of(state, each.number).missed_in_row for each in holders)
    require(is_healthy, "not-at-rest", "a holder of the segment missed its last audit")
    emptier = _emptier(state, holders[index], segment.role, segment.assignments[index].bytes)
    takers = _keeping_spread([each for each in emptier if each.ask_price <= price], holders, index, segment.loss_tolerance)
    barred = set(range(state.chain.nodes)) - {each.number for each in takers}
    segment, drawing, drawn = reselect(
        state, body.segment_id, segment, [index], leaving=[index], barred=barred, explained=explained
    )
    state.emit("handing-over", node=holders[index].number, segment=body.segment_id, index=index, detail=REBALANCED)
    keep(state, body.segment_id, replace(segment, successors=(Successor(index, drawn[index]),)))
    return drawing


def _emptier(state: State, giver: Node, role: str, size: int) -> list[Node]:
    """The nodes that may take `size` bytes from `giver`. Capacity counts as far as a bond covers it, as in selection."""
    params, epoch, needs = state.params, state.epoch, bond_needs(state)
    nodes, space, unvetted = list[Node](), dict[int, int](), set[int]()
    for node, operator, standing in state.members():
        is_open = node.status == NodeStatus.ACTIVE and node.term_epochs_max and not is_unavailable(standing, params)
        if is_open and role in node.roles and operator is not None and not standing.missed_in_row:
            need = max(1, needs[node.operator])
            space[node.number] = max(1, min(node.capacity_bytes, params.weight_cap_bytes) * min(operator.bond, need) // need)
            nodes.append(node)
            unvetted |= set() if is_vetted(node, standing, params, epoch) else {node.number}

    def fill(node: Node, more: int = 0) -> Fraction:
        return Fraction(node.promised_bytes + more, space[node.number])

    require(giver.number in space, BALANCED, f"node {giver.number} takes no part in rebalancing now")
    total, with_unvetted = sum(each.promised_bytes for each in nodes), sum(state.node(each).promised_bytes for each in unvetted)
    level = max(Fraction(total, sum(space.values())), sorted(map(fill, nodes))[len(nodes) // 2])  # one giant lowers the mean
    if with_unvetted * MILLION >= total * params.unvetted_share_ppm:
        nodes = [each for each in nodes if each.number not in unvetted]
    below = [each for each in nodes if fill(each) < level * _part_allowed(each, each.number in unvetted, params, epoch)]
    if fill(giver) < level * GIVING_PART or not below:
        raise Refused(BALANCED, f"node {giver.number} is emptier than most, or no other is much emptier")
    return [each for each in below if fill(each, size) <= fill(giver, -size)]


def _part_allowed(node: Node, is_unvetted: bool, params: Params, epoch: int) -> Fraction:
    """A new node gets enough to be audited, and then fills up over a month, which a home's line can bear."""
    ramp = Fraction(0 if is_unvetted else min(RAMP_EPOCHS, epoch - node.registered_epoch - params.vetted_epochs), RAMP_EPOCHS)
    return max(Fraction(params.unvetted_share_ppm, MILLION), LEVEL_PART * ramp)


def _keeping_spread(takers: list[Node], holders: Sequence[Node], index: int, loss_tolerance: int) -> list[Node]:
    """Those whose subnet, operator and region would then hold no more than the giver's does, or than is allowed and usual."""
    takers = [each for each in takers if each.subnet != UNOBSERVED or holders[index].subnet == UNOBSERVED]
    for rule, limit in SpreadLimits.for_loss_tolerance(loss_tolerance).by_rule().items():
        used, own = Counter(getattr(each, rule) for each in holders), getattr(holders[index], rule)
        most = max(used[own], min(limit, max(used.values())))
        takers = [each for each in takers if getattr(each, rule) == own or used[getattr(each, rule)] < most]
    return takers
