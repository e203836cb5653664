"""Registers segments that nodes still hold: after their payment has ended, or the ledger was restored or replaced.

Anyone who could pick the holders could make an endowment pay its own nodes. So an ended segment gets only its last holders
back. A lost one can be registered only for `recovery_epochs` after operators with more than a third of the storage bond have
reported a rollback, and only within the spread rules. A single share can be claimed only after an outage, from a holder that
has not returned.
Source: docs/spec/ledger.md, "Recovery after a rollback" and "Reviving".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.awaited import awaited, members
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.outages import are_claims_open, was_lost_in_outage
from dds.ledger.records import (
    ENDED,
    NOBODY,
    OPERATORS,
    ROLLBACKS,
    SEGMENTS,
    VERDICTS,
    Contract,
    Holding,
    NumberOf,
    Reservation,
    Segment,
    is_recovery_open,
    recovery_id,
)
from dds.ledger.rules.funding import Buyer, on_terms, own_contract, require_price
from dds.ledger.rules.holding import hold, lock, resize, take_over, touch_living
from dds.ledger.rules.losses import end_loss
from dds.ledger.rules.node_selection import Draws
from dds.ledger.rules.rates import keep, rent_of
from dds.ledger.rules.replaced import after_ended, require_owner
from dds.ledger.rules.reservations import INDEX_BYTES_MAX
from dds.ledger.rules.rooms import with_room
from dds.ledger.rules.segments import check_entry, check_receipt, paid_segment, pending_at, receipt_of, require_new
from dds.ledger.rules.sponsors import check_stripes, join
from dds.ledger.rules.standing import is_gone, standing_of
from dds.ledger.rules.upgrade import operator_of
from dds.ledger.rules.weights import Wanted, bond_needs, candidate_of, refusal
from dds.ledger.segment_records import put_at
from dds.ledger.state import State
from dds.placement.explain import TEXTS
from dds.placement.roles import storage_role
from dds.placement.selection import RULES, SpreadLimits
from dds.primitives.units import N_MAX
from dds.wire.ledger import ClaimShare, RegisterHeld, ReportRollback, ReviveSegment, SegmentEntry, Sponsor, Tx
from dds.wire.receipts import Receipt

REPORTING_PART: Final = 3  # more than 1/3 of the bond must report
CLAIMED: Final = "rebuilt there during an outage"
CLOSED: Final = "no-rollback"


def report_rollback(state: State, tx: Tx, _body: ReportRollback) -> None:
    """Sent by an operator or one of its nodes. Opens or prolongs recovery if enough bond has reported recently."""
    operator, span = operator_of(state, tx.sender), state.params.recovery_epochs
    require(state.find(ROLLBACKS, operator) != NumberOf(state.epoch), "known-already", "the operator has just reported it")
    state.put(ROLLBACKS, operator, NumberOf(state.epoch))
    state.emit("rollback-reported", account=operator)
    total = reported = 0
    living = {node.operator for node, _, standing in state.members() if not is_gone(standing, state.params)}
    for each in living.intersection(bond_needs(state)):
        found, report = state.find(OPERATORS, each), state.find(ROLLBACKS, each)
        bond = found.bond if found else 0
        total += bond
        reported += bond if report is not None and state.epoch < report.number + span else 0
    if reported * REPORTING_PART > total:
        state.put(ROLLBACKS, b"", NumberOf(state.epoch + span))
        state.emit("recovery-open", detail=f"until epoch {state.epoch + span}")


def register_held(state: State, tx: Tx, body: RegisterHeld, buyer: Buyer | None = None) -> None:
    """Pay for a segment and make its holders active. An index without an acceptable holder is free, for repair to fill."""
    entry, until = body.segment, state.find(ROLLBACKS)
    require(is_recovery_open(until, state.epoch), CLOSED, "too few operators have recently reported a rollback of this ledger")
    contract, terms = _terms(state, tx, body, buyer)
    require_new(state, entry.segment_id)
    segment = paid_segment(state, entry, terms, contract, buyer=buyer)
    receipts = [receipt_of(state, raw) for raw in entry.receipts]
    segment = with_room(state, entry.segment_id, segment, receipts[0], is_held=True) if receipts else segment
    segment = after_ended(state, entry.segment_id, segment, tx.sender)
    keep(state, entry.segment_id, _assign(state, body, segment, _signers(state, entry, segment, receipts)))


def _terms(state: State, tx: Tx, body: RegisterHeld | ReviveSegment, buyer: Buyer | None) -> tuple[Contract, Reservation]:
    """The contract with the term that is paid now, and a stand-in for the reservation."""
    entry, now, contract = body.segment, state.epoch, on_terms(own_contract(state, body.contract, tx.sender), buyer)
    require(body.epoch <= now, "too-early", f"the receipts are of epoch {body.epoch}; it is epoch {now}")
    due = recovery_id(state.chain.network, body.contract, body.epoch, entry.segment_id, entry.encoding_hash)
    require(entry.reservation == due, "bad-receipt", "the receipts are for another ledger, contract, epoch or encoding")
    price = state.chain.lane(storage_role(contract.class_name)).price
    require_price(contract, price, buyer)
    expires, width = body.epoch + state.params.reservation_epochs, rent.width(entry.stripes)
    require(width <= N_MAX, "bad-geometry", f"the stripes need {width} nodes; the limit is {N_MAX}")
    tolerance = min(run.m for run in entry.stripes)
    terms = Reservation(body.contract, price, expires, INDEX_BYTES_MAX, (NOBODY,) * width, (), loss_tolerance=tolerance)
    check_entry(state, entry, terms)
    epochs = body.term_epochs if buyer is None else max(body.term_epochs, buyer.epochs(rent_of(state).clock + 1))
    return replace(contract, term_epochs=epochs), terms


def _signers(state: State, entry: SegmentEntry, segment: Segment, receipts: Sequence[Receipt]) -> dict[int, int]:
    """The signers' node numbers, by index. Nodes that this ledger does not know are omitted."""
    require_ascending([receipt.index for receipt in receipts], "receipts' indices")
    require(len({each.node_id for each in receipts}) == len(receipts), "node-twice", "a node has signed for two indices")
    for receipt in receipts:
        check_receipt(segment, entry.segment_id, receipt, entry.reservation)
    return {each.index: number for each in receipts if (number := state.node_number(each.node_id)) is not None}


def _assign(state: State, body: RegisterHeld, segment: Segment, signers: Mapping[int, int]) -> Segment:
    segment_id, taken = body.segment.segment_id, list[int]()
    limits, bends = _limits(state, segment, len(signers))
    used: Counter[tuple[str, str]] = Counter()
    for index, number in signers.items():
        labels = [(rule, getattr(candidate_of(state.node(number), 1), rule)) for rule in RULES]
        full = next((rule for rule, label in labels if used[rule, label] >= limits[rule]), None)
        why = f"its {full} holds {limits[full]} already" if full else _unfit(state, segment, index, number)
        if why:
            state.emit("holder-left-out", node=number, segment=segment_id, index=index, detail=why)
            continue
        used.update(labels)
        taken.append(index)
        segment = hold(state, segment_id, segment, index, pending_at(state, segment, index, number, 0))
    require_readable(segment)
    detail = "; ".join((f"{len(taken)} of {len(segment.assignments)} holders, not drawn", *bends))
    state.emit("segment-recovered", contract=body.contract, segment=segment_id, detail=detail)
    return segment


def require_readable(segment: Segment) -> None:
    for number, run in rent.shapes(segment.stripes):
        count = sum(each.state == Holding.ACTIVE for each in segment.assignments[: run.k + run.m])
        require(
            count >= run.k or bool(segment.released >> number & 1),
            "too-few-holders",
            f"only {count} holders are registered, eligible and within the spread limits; a stripe needs {run.k}",
        )


def _limits(state: State, segment: Segment, signers: int) -> tuple[dict[str, int], list[str]]:
    """The spread limits, relaxed as far as a selection would have to relax them now, and a description of each relaxation."""
    m, width = segment.loss_tolerance, len(segment.assignments)
    limits = SpreadLimits.for_loss_tolerance(m).by_rule()
    size = rent.stripes_bytes(segment.stripes, 0)
    draws = Draws(state, Wanted(segment.role, size, segment.price, 1, even_paused=True))
    for count in (width, signers):
        try:
            bends = draws.draw(count, m, segment.reservation).found.bends
        except Refused:
            continue
        return limits | {bend.rule: bend.worst for bend in bends}, [bend.describe(m) for bend in bends]
    return limits, []


def _unfit(state: State, segment: Segment, index: int, number: int) -> str:
    """Why a selection would reject this node; empty if it would not. Its ask is ignored: it signed at the lane's price."""
    (member,) = state.members_of([number])
    size = rent.stripes_bytes(segment.stripes, index, segment.released)
    # A pause stops new data, and this node has the share already.
    wanted = Wanted(segment.role, size, member[0].ask_price, 1, even_paused=True)
    reason = refusal(member, wanted, rent.collateral(state.params, size, segment.price), state.params, state.epoch)
    return "" if reason is None else TEXTS[reason]


# -- shares that were rebuilt during an outage --------------------------------------------------------------------------------


def claim_share(state: State, tx: Tx, body: ClaimShare) -> None:
    """As after a receipt, the node locks collateral and is paid only for the audits that it passes."""
    segment_id, index, number, verdicts = (
        body.share.segment_id,
        body.share.index,
        state.node_number(tx.sender),
        state.find(VERDICTS),
    )
    if number is None:
        raise Refused("not-a-node", "the sender is not a registered node")
    if verdicts is None or not are_claims_open(verdicts, state.epoch):
        raise Refused("no-outage", "the ledger has had no outage recently")
    segment = touch_living(state, segment_id)
    require(body.segment_root == segment.segment_root, "other-encoding", "the segment has another encoding")
    require(rent.stripes_bytes(segment.stripes, index, segment.released) > 0, "index-released", f"index {index} is not needed")
    require(number not in members(segment), "node-twice", f"node {number} holds or is assigned another index of this segment")
    held = {at: each.node for at, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE}
    staying = {
        at: node for at, node in held.items() if not was_lost_in_outage(standing_of(state, node), verdicts, state.params)
    }
    require(index not in staying and index not in awaited(segment), "index-held", f"index {index} is held or pending")
    is_failed = any(each.node == number for each in segment.lost)
    why = "it has lost a share of the segment" if is_failed else _unfit(state, segment, index, number)
    why = why or _crowding(state, segment, number, [*staying.values(), *(each.node for each in awaited(segment).values())])
    require(not why, "not-eligible", f"node {number} could not be selected: {why}")
    segment = take_over(state, segment_id, segment, index) if index in held else segment
    segment = replace(end_loss(state, segment_id, segment, index), redraws=segment.redraws + 1)
    pending = replace(pending_at(state, segment, index, number, 0), draw=segment.redraws)
    keep(state, segment_id, hold(state, segment_id, segment, index, pending))
    state.emit("taken-up", node=number, segment=segment_id, index=index, detail=CLAIMED)


def _crowding(state: State, segment: Segment, number: int, others: Sequence[int]) -> str:
    """The spread rule that this node would break beside the `others`; empty if none."""
    limits, _ = _limits(state, segment, len(others) + 1)
    own, *places = (candidate_of(state.node(each), 1) for each in (number, *others))
    full = (rule for rule in RULES if sum(getattr(each, rule) == getattr(own, rule) for each in places) >= limits[rule])
    return next((f"its {rule} holds {limits[rule]} already" for rule in full), "")


# -- reviving ---------------------------------------------------------------------------------------------------------------


def revive_segment(state: State, tx: Tx, body: ReviveSegment, buyer: Buyer | None = None) -> None:
    """Pay again for stripes of an ended segment, or for released stripes of a live one."""
    entry, stripes = body.segment, int.from_bytes(body.stripes, "little")
    contract, terms = _terms(state, tx, body, buyer)
    is_living = state.find(SEGMENTS, entry.segment_id) is not None
    if is_living:
        last = touch_living(state, entry.segment_id)
    else:
        last = state.get(ENDED, entry.segment_id, "no-such-segment", "recently ended segment").segment
    is_same = (last.segment_root, last.stripes) == (entry.segment_root, tuple(entry.stripes))
    require(is_same, "bad-receipt", "the receipts are for another encoding than the segment's last")
    check_stripes(replace(last, released=0), stripes)
    require_owner(state, entry.segment_id, tx.sender)
    holders = [each for each in last.assignments if each.state == Holding.ACTIVE]
    willing = willing_holders(state, entry, last)
    if is_living:
        require(bool(stripes & last.released), "segment-exists", "none of these stripes was released: sponsor them instead")
        is_settled = not last.successors and all(each.state != Holding.PENDING for each in last.assignments)
        require(
            is_settled and len(willing) == len(holders), "holders-missing", "every holder must agree, and none be on its way"
        )
        segment = keep(state, entry.segment_id, _with_stripes(state, entry.segment_id, last, stripes))
        join(state, contract, Sponsor(body.contract, entry.segment_id, body.stripes), buyer)
    else:
        require(storage_role(contract.class_name) == last.role, "other-lane", f"the segment was stored with {last.role} nodes")
        paid = paid_segment(state, entry, terms, contract, (1 << rent.stripe_count(last.stripes)) - 1 & ~stripes, buyer)
        segment = keep(state, entry.segment_id, with_holders(state, entry.segment_id, paid, last, willing))
        state.delete(ENDED, entry.segment_id)
    require_readable(segment)
    state.emit("segment-recovered", contract=body.contract, segment=entry.segment_id, detail="revived after its end")


def willing_holders(state: State, entry: SegmentEntry, last: Segment) -> list[int]:
    """The indices for which their last holders have signed."""
    signers = _signers(state, entry, last, [receipt_of(state, raw) for raw in entry.receipts])
    holders = {index: each.node for index, each in enumerate(last.assignments) if each.state == Holding.ACTIVE}
    return [index for index, number in holders.items() if signers.get(index) == number]


def with_holders(state: State, segment_id: bytes, paid: Segment, last: Segment, willing: Sequence[int]) -> Segment:
    """Keep the draw numbers and a room's registration epoch, since its holders' votes are tied to them."""
    segment = replace(
        last,
        encoding_hash=paid.encoding_hash,
        price=paid.price,
        released=paid.released,
        assignments=paid.assignments,
        sponsors=paid.sponsors,
        charged=paid.charged,
        pins=paid.pins,
        registered_epoch=state.epoch if last.room is None else last.registered_epoch,
    )
    for index in [each for each in willing if rent.stripes_bytes(segment.stripes, each, segment.released)]:
        before = last.assignments[index]
        if why := _unfit(state, segment, index, before.node):
            state.emit("holder-left-out", node=before.node, segment=segment_id, index=index, detail=why)
        else:
            pending = pending_at(state, segment, index, before.node, 0)
            segment = hold(state, segment_id, segment, index, replace(pending, draw=before.draw))
    return segment


def _with_stripes(state: State, segment_id: bytes, segment: Segment, stripes: int) -> Segment:
    """Make the holders responsible for these stripes again, with space and collateral."""
    segment = resize(state, segment_id, replace(segment, released=segment.released & ~stripes))
    for index, each in enumerate(segment.assignments):
        if each.state == Holding.ACTIVE:
            node = state.node(each.node)
            require(node.promised_bytes <= node.capacity_bytes, "no-room", f"node {each.node} has no room for these stripes")
            if (more := rent.collateral(state.params, each.bytes, segment.price) - each.collateral) > 0:
                lock(state, segment_id, index, each.node, more)
                backed = replace(each, collateral=each.collateral + more)
                segment = replace(segment, assignments=put_at(segment.assignments, index, backed))
    return segment
