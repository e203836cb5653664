"""Indices that lost their holder through a fault: the collateral withheld, and who finally receives it.

Part of a slash stays with the segment, with three possible outcomes:

    the scheduled repairer repairs it       it gets the repair share, and the rest is burned
    another repairs it, or it is unneeded   the repair share goes to the repair reserve, and the rest is burned
    the failed holder takes it back         everything is refunded, once it has proven a leaf of it

So a repairer never earns more than part of the failed holder's forfeited collateral. holding.py decides when an index is lost
and when it is held again.
Source: docs/spec/ledger.md, "Handover and repair".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import inventory, money, rent
from dds.ledger.records import Assignment, Holding, Lost, NodeStatus, Segment
from dds.ledger.rules.gaps import aided
from dds.ledger.rules.rates import rent_of
from dds.ledger.rules.standing import passes_in, standing_of
from dds.ledger.state import State
from dds.ledger.turns import repairer
from dds.primitives.money import MILLION, share_ppm

SHOWN: Final = "it is back, and has shown it"
ANSWERED_AFTER: Final = 3  # judged epochs: the present one, the challenge's, and one for the reports


def remember(
    state: State, segment_id: bytes, segment: Segment, index: int, holder: Assignment, slash_ppm: int, withheld: int
) -> Segment:
    """Record a loss. `withheld` is the slash minus the reporters' reward; the segment holds it from now on."""
    repair = min(withheld, share_ppm(share_ppm(holder.collateral, slash_ppm), state.params.slash_repair_ppm))
    is_barred = slash_ppm >= MILLION
    if is_barred:
        _burn(state, segment_id, index, holder.node, withheld - repair)
        withheld = repair
    if segment.room is not None and state.node(holder.node).status != NodeStatus.FAULTED:
        is_barred |= slash_ppm >= state.params.loss_slash_ppm  # or dropping and retaking a log would cost nothing
    before = find(segment, index)  # the holder had taken it back, and lost it again before proving it
    if before is not None:
        withheld, repair, is_barred = withheld + before.withheld, repair + before.repair, is_barred or before.is_barred
    return _with(segment, index, Lost(index, holder.node, holder.draw, withheld, repair, is_barred))


def find(segment: Segment, index: int) -> Lost | None:
    return next((each for each in segment.lost if each.index == index), None)


def settle_repair(state: State, sender: bytes, segment_id: bytes, before: Segment, segment: Segment, index: int) -> Segment:
    """Settle the loss of an index that a receipt from `sender` has just activated. `before` is the segment until then."""
    lost = find(segment, index)
    if lost is None:
        return segment
    segment = aided(state, segment_id, segment, lost.withheld - lost.repair)
    turn = repairer(segment_id, before, state.epoch, state.params, state.node)
    return end_loss(state, segment_id, segment, index, state.node_number(sender) if sender == turn else None)


def end_loss(state: State, segment_id: bytes, segment: Segment, index: int, repairer: int | None = None) -> Segment:
    """Close a loss whose index has a new holder or is no longer needed. `repairer` is the node that earned the repair share."""
    lost = find(segment, index)
    if lost is None:
        return segment
    about = {"node": lost.node if repairer is None else repairer, "segment": segment_id, "index": index}
    if repairer is not None:
        money.credit(state, state.node(repairer).payout, lost.repair, "repair-pay", detail=f"lost by node {lost.node}", **about)
    elif lost.repair:
        state.set_chain(repair_reserve=state.chain.repair_reserve + lost.repair)
        state.emit("slash-to-repair", amount=lost.repair, detail="no holder repaired it in its turn", **about)
    _burn(state, segment_id, index, lost.node, lost.withheld - lost.repair)
    return _with(segment, index, None)


def end_unneeded(state: State, segment_id: bytes, segment: Segment, *, all_of_them: bool = False) -> Segment:
    """Close the losses of indices that are no longer paid for. A holder that took one back is refunded without a proof."""
    for lost in segment.lost:
        if all_of_them or not rent.stripes_bytes(segment.stripes, lost.index, segment.released):
            if _is_back(segment, lost):
                segment = _give_back(state, segment_id, segment, lost, "it is back, and not needed any more")
            else:
                segment = end_loss(state, segment_id, segment, lost.index)
    return segment


# -- returning holders ------------------------------------------------------------------------------------------------------


def ask(state: State, segment_id: bytes, segment: Segment, index: int) -> Segment:
    """Challenge a returning holder on a leaf of its share, and schedule the check of its answer.

    A node gets a limited number of such challenges per epoch; the rest are spread over the next epochs.
    """
    lost, held = find(segment, index), segment.assignments[index]
    assert lost is not None
    has_room = inventory.ask_as_new(state, held.node, segment_id, index, held.leaf_count, segment.released)
    busy_epochs = 2 * state.node(held.node).assignments // inventory.NEW_MAX
    wait = ANSWERED_AFTER + (0 if has_room else int.from_bytes(segment_id[:8], "big") % (1 + busy_epochs))
    asked_epoch = state.epoch + 1 if has_room else -1
    return _with(segment, index, replace(lost, asked_epoch=asked_epoch, due_clock=rent_of(state).clock + wait))


def check_challenges(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """Refund returning holders that passed the epoch of their challenge, and challenge the others again."""
    for lost in segment.lost:
        if _is_back(segment, lost) and lost.due_clock <= rent_of(state).clock:
            passed, _ = passes_in(standing_of(state, lost.node), lost.asked_epoch, lost.asked_epoch + 1)
            if passed:
                segment = _give_back(state, segment_id, segment, lost, SHOWN)
            else:
                segment = ask(state, segment_id, segment, lost.index)
    return segment


def _is_back(segment: Segment, lost: Lost) -> bool:
    held = segment.assignments[lost.index]
    return held.state == Holding.ACTIVE and held.node == lost.node


def _give_back(state: State, segment_id: bytes, segment: Segment, lost: Lost, reason: str) -> Segment:
    """Refund the withheld collateral to the node's free pool; a small share may have had none."""
    if lost.withheld:
        node = state.node(lost.node)
        state.put_node(replace(node, pool_free=node.pool_free + lost.withheld))
        about = {"node": lost.node, "segment": segment_id, "index": lost.index}
        state.emit("slash-returned", amount=lost.withheld, detail=reason, **about)
    return _with(segment, lost.index, None)


def _with(segment: Segment, index: int, lost: Lost | None) -> Segment:
    others = [each for each in segment.lost if each.index != index]
    return replace(segment, lost=tuple(sorted([*others, *([lost] if lost else [])], key=lambda each: each.index)))


def _burn(state: State, segment_id: bytes, index: int, node: int, amount: int) -> None:
    money.burn(state, amount, "slash-burned", node=node, segment=segment_id, index=index, detail="not given back")
