"""Indices that lost their holder through a fault (rules 3): the collateral withheld, and who finally receives it.

Decides how much of a slash stays with the segment, and its three possible outcomes:

    a holder repairs it in its turn      it has the repair's part, the rest is burned
    somebody else does, or nobody will   the repair's part goes into the repair reserve, the rest is burned
    the last holder has it again         everything comes back, once it has shown a leaf of it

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
from dds.ledger.rules.rates import is_rated, rent_of
from dds.ledger.rules.standing import passes_in, standing_of
from dds.ledger.state import State
from dds.ledger.turns import repairer
from dds.ledger.versions import Rules
from dds.primitives.money import MILLION, share_ppm

MENDED: Final = Rules.V3  # released name
SHOWN: Final = "it is back, and has shown it"
ANSWERED_AFTER: Final = 3  # epochs that count: the present one, the next in which it is asked, and one more to report on that


def is_remembered(state: State, segment: Segment, assignment: Assignment, slash_ppm: int) -> bool:
    """Whether a holder that is let go with such a slash leaves something behind. What rules 1 keep has no place for it."""
    return state.rules >= Rules.V3 and is_rated(segment) and assignment.state == Holding.ACTIVE and slash_ppm > 0


def remember(
    state: State, segment_id: bytes, segment: Segment, index: int, holder: Assignment, slash_ppm: int, withheld: int
) -> Segment:
    """`withheld`: what the slash left after its reporters were paid; it is the segment's from now on."""
    repair = min(withheld, share_ppm(share_ppm(holder.collateral, slash_ppm), state.params.slash_repair_ppm))
    is_barred = slash_ppm >= MILLION
    if is_barred:
        _burn(state, segment_id, index, holder.node, withheld - repair)
        withheld = repair
    if segment.room is not None and state.node(holder.node).status != NodeStatus.FAULTED:
        is_barred |= slash_ppm >= state.params.loss_slash_ppm  # who dropped a log could take its empty room up for nothing
    before = find(segment, index)  # it had come back, and lost it again before it had proven anything
    if before is not None:
        withheld, repair, is_barred = withheld + before.withheld, repair + before.repair, is_barred or before.is_barred
    return _with(segment, index, Lost(index, holder.node, holder.draw, withheld, repair, is_barred))


def find(segment: Segment, index: int) -> Lost | None:
    return next((each for each in segment.lost if each.index == index), None)


def settle_repair(state: State, sender: bytes, segment_id: bytes, before: Segment, segment: Segment, index: int) -> Segment:
    """An index that was awaited `before` is held now, by a receipt that `sender` brought: who loses and who is paid."""
    lost = find(segment, index)
    if lost is None:
        return segment
    segment = aided(state, segment_id, segment, lost.withheld - lost.repair)
    turn = repairer(segment_id, before, state.epoch, state.params, state.node)
    return end_loss(state, segment_id, segment, index, state.node_number(sender) if sender == turn else None)


def end_loss(state: State, segment_id: bytes, segment: Segment, index: int, repairer: int | None = None) -> Segment:
    """Somebody else has the index, or nobody needs it any more. `repairer`: the node that has earned the repair's part."""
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
    """Forget the losses of indices that nobody pays for any more. Who has one again needs to show no more for its money."""
    for lost in segment.lost:
        if all_of_them or not rent.stripes_bytes(segment.stripes, lost.index, segment.released):
            if _is_back(segment, lost):
                segment = _give_back(state, segment_id, segment, lost, "it is back, and not needed any more")
            else:
                segment = end_loss(state, segment_id, segment, lost.index)
    return segment


# -- who comes back ---------------------------------------------------------------------------------------------------------


def ask(state: State, segment_id: bytes, segment: Segment, index: int) -> Segment:
    """The last holder has it again: have it asked for a leaf of it, and remember when to see what it answered.

    An epoch asks a node for so many and no more; the others' turns are spread, so that each is asked soon.
    """
    lost, held = find(segment, index), segment.assignments[index]
    assert lost is not None
    has_room = inventory.ask_as_new(state, held.node, segment_id, index, held.leaf_count, segment.released)
    busy_epochs = 2 * state.node(held.node).assignments // inventory.NEW_MAX
    wait = ANSWERED_AFTER + (0 if has_room else int.from_bytes(segment_id[:8], "big") % (1 + busy_epochs))
    asked_epoch = state.epoch + 1 if has_room else -1
    return _with(segment, index, replace(lost, asked_epoch=asked_epoch, due_clock=rent_of(state).clock + wait))


def see_answers(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """Who came back and has passed the epoch in which it was asked for it has its money again; who has not is asked anew."""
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
    """Into its free pool; a small share may have had no collateral to lose."""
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
