"""Handing an index to a successor, and taking a lost one back.

Decides who may request a successor and who may take back a lost index. A successor is selected like any holder, but from the
leaving operator only if no other has a node.
Until its receipt arrives, the holder is audited and paid as before; holding.py then releases it. Only one
selection is open at a time, and the next is allowed after it expires, so nobody can repeat the selection until a favoured node
comes up. Anybody may request successors for the silent holders of an endangered segment (ledger/danger.py),
and for holders that crowd a subnet (ledger/locations.py).
Source: docs/spec/ledger.md, "Handover and repair".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.awaited import awaited, members
from dds.ledger.danger import replaceable_at_once
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.heirs import last_heir
from dds.ledger.records import CONTRACTS, OPERATORS, Assignment, Holding, Node, NodeStatus, Segment, Successor
from dds.ledger.rules.holding import could_have_passed, end_pending, hold, promise, touch_living
from dds.ledger.rules.locations import crowding_indices, require_spread
from dds.ledger.rules.losses import ask, find
from dds.ledger.rules.operators import require_free
from dds.ledger.rules.rates import keep
from dds.ledger.rules.reservations import reselect
from dds.ledger.rules.standing import standing_of
from dds.ledger.state import State
from dds.placement.explain import Drawing
from dds.wire.ledger import HandOver, Loss, TakeUp, Tx

ENDANGERED: Final = "the segment is close to its limit, and the last audit was missed"
CROWDED: Final = "too many holders share its subnet"


def hand_over(state: State, tx: Tx, body: HandOver) -> None:
    handed_over(state, tx, body)


def handed_over(state: State, tx: Tx, body: HandOver, *, explained: bool = False) -> Drawing:
    """Like `hand_over`, but returns the selection; with `explained`, including every node that was left out."""
    require_ascending(body.indices, "indices")
    segment = touch_living(state, body.segment_id)
    urgent = _urgent(state, segment).intersection(body.indices)
    crowded = _crowded(state, tx.sender, segment, body.indices)
    asked = [index for index in body.indices if index not in crowded]
    forced = {index: _is_forced(state, tx.sender, segment, index, is_urgent=index in urgent) for index in asked}
    leaving = {state.node(segment.assignments[index].node).operator for index in asked if index not in urgent}
    siblings = {number for operator in leaving if (found := state.find(OPERATORS, operator)) for number in found.nodes}
    holders = {segment.assignments[index].node for index in body.indices}
    select = partial(reselect, state, body.segment_id, segment, body.indices, leaving=body.indices, explained=explained)
    try:
        segment, drawing, drawn = select(barred=holders | siblings)
    except Refused:
        segment, drawing, drawn = select(barred=holders)
    new = [Successor(index, pending, forced.get(index, False)) for index, pending in drawn.items()]
    for index in body.indices:
        forced_by = ENDANGERED if index in urgent else "a sponsor wants it: the last audit was missed"
        why = CROWDED if index in crowded else forced_by if forced[index] else "as its holder wants"
        state.emit("handing-over", node=segment.assignments[index].node, segment=body.segment_id, index=index, detail=why)
    successors = tuple(sorted([*segment.successors, *new], key=lambda each: each.index))
    segment = replace(segment, successors=successors)
    if crowded:
        require_spread(state, segment, crowded)
    keep(state, body.segment_id, segment)
    return drawing


def _crowded(state: State, sender: bytes, segment: Segment, indices: Sequence[int]) -> set[int]:
    """The indices that the sender can move only because of their subnet. Other handovers must not need an emptier one."""
    found = {index: state.node(segment.assignments[index].node) for index in crowding_indices(state, segment) & {*indices}}
    return {
        index
        for index, node in found.items()
        if sender not in (last_heir(state, node.operator), node.node_id) and not standing_of(state, node.number).missed_in_row
    }


def _urgent(state: State, segment: Segment) -> set[int]:
    held = {index: each.node for index, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE}
    return replaceable_at_once(segment, {index: standing_of(state, node).missed_in_row for index, node in held.items()})


def _is_forced(state: State, sender: bytes, segment: Segment, index: int, *, is_urgent: bool) -> bool:
    """Whether the handover is requested by someone other than the holder.

    Raises:
        Refused: the index has no holder, a successor is already pending, or the sender may not request it.
    """
    require(index < len(segment.assignments), "no-such-index", f"the segment has {len(segment.assignments)} indices")
    holder = segment.assignments[index]
    require(holder.state == Holding.ACTIVE, "not-held", f"index {index} has no holder: select a new node for it")
    coming = awaited(segment).get(index)
    if coming is not None:
        until = f"until epoch {coming.expires_epoch}; another node can be selected after that"
        raise Refused("successor-awaited", f"node {coming.node} is scheduled to take over index {index}, {until}")
    node = state.node(holder.node)
    if sender in (last_heir(state, node.operator), node.node_id):
        return False
    require(
        is_urgent or _sponsors(state, sender, segment),
        "not-the-holder",
        f"index {index} is held by node {node.number}: only that node, its operator or a sponsor of the segment can request a "
        "successor",
    )
    missed = standing_of(state, node.number).missed_in_row
    require(missed > 0 and could_have_passed(state, holder), "holder-proves", f"node {node.number} passed its last audit")
    return True


def _sponsors(state: State, publisher: bytes, segment: Segment) -> bool:
    contracts = (state.find(CONTRACTS, entry.contract) for entry in segment.sponsors)
    return any(found is not None and found.cancelled_epoch < 0 and found.publisher == publisher for found in contracts)


# -- taking a lost index back -----------------------------------------------------------------------------------------------


def take_up(state: State, tx: Tx, body: TakeUp) -> None:
    """Sent by the last holder while no other has the index. Its withheld collateral is refunded once it proves a leaf."""
    require_ascending([(loss.segment_id, loss.index) for loss in body.losses], "losses")
    number = state.node_number(tx.sender)
    if number is None:
        raise Refused("not-a-node", "the sender is not a registered node")
    _require_fit(state, state.node(number))
    for loss in body.losses:
        _take_up(state, number, loss)


def _require_fit(state: State, node: Node) -> None:
    status = NodeStatus(node.status)
    require(status == NodeStatus.ACTIVE, "node-not-active", f"node {node.number} accepts no assignments: {status.name}")
    operator = state.get(OPERATORS, node.operator, "no-such-operator", "operator")
    require(operator.bond > 0, "bond-too-small", "its operator has no bond any more")
    require_free(state, operator)


def _take_up(state: State, number: int, loss: Loss) -> None:
    segment, index = touch_living(state, loss.segment_id), loss.index
    lost = find(segment, index)
    if lost is None or lost.node != number or lost.is_barred:
        raise Refused("not-its-loss", f"node {number} has no lost index {index} to take back")
    present = segment.assignments[index]
    require(present.state != Holding.ACTIVE, "index-held", f"node {number} already holds index {index} again")
    if present.state == Holding.PENDING:
        segment = end_pending(state, loss.segment_id, segment, index, "its last holder is back")
    require(number not in members(segment), "node-twice", f"node {number} holds or is assigned another index of this segment")
    size, node = rent.stripes_bytes(segment.stripes, index, segment.released), state.node(number)
    room = node.capacity_bytes - node.promised_bytes
    require(room >= size, "no-room", f"node {number} has room for {room} bytes, but index {index} needs {size}")
    promise(state, number, 1, size)
    leaves = rent.leaf_count(segment.stripes, index, segment.released)
    again = Assignment(number, int(Holding.PENDING), size, leaves, draw=lost.draw)
    segment = hold(state, loss.segment_id, segment, index, again)
    state.emit("taken-up", node=number, segment=loss.segment_id, index=index, detail="by its last holder")
    keep(state, loss.segment_id, ask(state, loss.segment_id, segment, index))
