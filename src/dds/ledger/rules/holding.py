"""The life cycle of an assignment: locking, activation and release, and the work due when a segment is touched.

Decides who holds each index and what happens to its collateral. Updates are lazy: a transaction that names a segment first
brings it up to date (`touch`). Sponsorships of cancelled contracts get notice, proven epochs are paid, faulted nodes are
released, pending indices expire, and ended sponsors are refunded. The amounts do not depend on when that happens.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger import inventory, queues, rent, rules_11
from dds.ledger.danger import can_await_absent, needed_shape
from dds.ledger.ended import forget_ended, remember_ended
from dds.ledger.faults import require
from dds.ledger.heirs import heirs_contract
from dds.ledger.notice import kept_until, notice_epochs, unpaid_epochs, with_lapse, with_notice
from dds.ledger.records import (
    CONTRACTS,
    NOTICES,
    SEGMENTS,
    Assignment,
    Contract,
    Course,
    Holding,
    Lapse,
    NodeStatus,
    Segment,
    SponsorEntry,
    Successor,
)
from dds.ledger.refunds import refund
from dds.ledger.rules.endowments import return_gift
from dds.ledger.rules.funding import count_sponsored
from dds.ledger.rules.gaps import return_aid
from dds.ledger.rules.losses import check_challenges, end_unneeded, remember
from dds.ledger.rules.rates import charge, charge_open_epochs, closed_before, due_key, keep, pay_part, rent_of
from dds.ledger.rules.renewal import ends_with_term, go_on, is_pools_alone
from dds.ledger.rules.replaced import forget_replaced
from dds.ledger.rules.slashing import take_collateral
from dds.ledger.rules.standing import is_away, standing_of
from dds.ledger.seals import following_sponsors
from dds.ledger.segment_records import put_at
from dds.ledger.state import State
from dds.primitives.money import format_tokens, share_ppm

FREED = Assignment()
AWAY: Final = "replaced while it was away"
EXCUSED: Final = "replaced during an announced absence"


def touch(state: State, segment_id: bytes) -> Segment:
    """Bring a segment up to date; idempotent within an epoch. A segment without sponsors is deleted when the epoch ends.

    Raises:
        Refused: there is no such segment.
    """
    segment = state.get(SEGMENTS, segment_id, "no-such-segment", "segment")
    before = segment
    segment = charge(state, _end_cancelled(state, segment))
    segment = _end_late_successors(state, segment_id, segment)
    for index in range(len(segment.assignments)):
        segment = _free_if_due(state, segment_id, segment, index)
    segment = check_challenges(state, segment_id, segment)
    segment = _end_sponsors(state, segment_id, segment)
    return segment if segment == before else keep(state, segment_id, segment)


def end_due(state: State, clock: int) -> None:
    """Renew or end the sponsorships that are paid until `clock`, which the rent clock has reached."""
    for segment_id in list(queues.take(state, due_key(clock), 32)):
        if state.find(SEGMENTS, segment_id) is not None:
            touch(state, segment_id)
        forget_replaced(state, segment_id, clock)
    forget_ended(state, clock)


def end_erased(state: State, segment_id: bytes, epoch: int) -> None:
    """End the erased sponsorships whose date has come by `epoch`, wherever the rent clock stands."""
    segment = touch(state, segment_id)
    sponsors = tuple(
        replace(each, end_epoch=segment.charged) if 0 < each.erased_by <= epoch else each for each in segment.sponsors
    )
    if sponsors != segment.sponsors:
        keep(state, segment_id, _end_sponsors(state, segment_id, replace(segment, sponsors=sponsors)))


def touch_living(state: State, segment_id: bytes) -> Segment:
    """Like `touch`, but also raises Refused if the segment has no sponsors left."""
    segment = touch(state, segment_id)
    require(bool(segment.sponsors), "segment-ended", f"segment {segment_id.hex()[:16]} has no sponsors left")
    return segment


def release(
    state: State,
    segment_id: bytes,
    index: int,
    *,
    reason: str,
    slash_ppm: int = 0,
    reporters: Sequence[bytes] = (),
    evidence: bytes = b"",
) -> None:
    """Settle one assignment, slash `slash_ppm` of its collateral and free it, unless it is already freed.

    Epochs that are not closed yet are not paid.

    Raises:
        Refused: there is no such segment.
    """
    segment = state.get(SEGMENTS, segment_id, "no-such-segment", "segment")
    if segment.assignments[index].state != Holding.FREED:
        segment = charge(state, _end_cancelled(state, segment))
        segment = _free(state, segment_id, segment, index, reason, slash_ppm, reporters, evidence)
        keep(state, segment_id, segment)


def end_encoding(state: State, segment_id: bytes, segment: Segment, reason: str) -> None:
    """Like `release_holders`, and refund every sponsor's remainder."""
    segment = release_holders(state, segment_id, segment, reason)
    for entry in segment.sponsors:
        _return(state, segment_id, segment, entry)


def release_holders(state: State, segment_id: bytes, segment: Segment, reason: str) -> Segment:
    """Release all holders of a touched segment without slashing; the caller stores its replacement.

    Rent is due to the end of the present epoch, as when a sponsorship ends. Epochs without a verdict are paid in full, or a
    publisher that re-encoded often enough would never pay.
    """
    segment = charge_open_epochs(state, segment)
    for successor in segment.successors:
        segment = _end_successor(state, segment_id, segment, successor, reason)
    segment = end_unneeded(state, segment_id, segment, all_of_them=True)
    for index, assignment in enumerate(segment.assignments):
        if assignment.state != Holding.FREED:
            segment = _free(state, segment_id, segment, index, reason)
    return segment


def hold(state: State, segment_id: bytes, segment: Segment, index: int, assignment: Assignment) -> Segment:
    """Activate an assignment whose receipt has arrived, and lock its collateral. It is paid from the next epoch on.

    Raises:
        Refused: the node's pool does not cover the collateral.
    """
    node = state.node(assignment.node)
    need = rent.collateral(state.params, assignment.bytes, segment.price)
    lock(state, segment_id, index, node.number, need)
    inventory.set_leaves(state, node.number, segment_id, index, assignment.leaf_count, segment.released)
    begins = state.epoch + 1
    active = replace(
        assignment, state=Holding.ACTIVE, first_epoch=begins, settled_epoch=begins, collateral=need, expires_epoch=0
    )
    drawn = tuple(number for number in segment.drawn if number != node.number)
    return replace(segment, assignments=put_at(segment.assignments, index, active), drawn=drawn)


def lock(state: State, segment_id: bytes, index: int, number: int, need: int) -> None:
    """Lock collateral from a node's pool. Raises as `hold`."""
    node = state.node(number)
    require(
        node.pool_free >= need,
        "no-collateral",
        f"node {node.number} has {format_tokens(node.pool_free)} free for collateral, {format_tokens(need)} are needed",
    )
    state.put_node(replace(node, pool_free=node.pool_free - need, pool_locked=node.pool_locked + need))
    state.emit("locked", amount=need, node=node.number, segment=segment_id, index=index, detail="collateral of an assignment")


def take_over(state: State, segment_id: bytes, segment: Segment, index: int) -> Segment:
    """Release an index's holder now that its successor has the share; the successor becomes the pending assignment.

    The holder is not slashed, unless it has been offline long enough to be replaced for that.
    """
    is_gone = is_absent(state, segment.assignments[index]) and not is_excused(state, segment.assignments[index])
    slash, reason = (state.params.down_slash_ppm, AWAY) if is_gone else (0, "handed over")
    return _free(state, segment_id, segment, index, reason, slash)


def end_pending(state: State, segment_id: bytes, segment: Segment, index: int, reason: str) -> Segment:
    """Free a pending assignment."""
    return _free(state, segment_id, segment, index, reason)


def is_absent(state: State, holder: Assignment) -> bool:
    """Whether a holder has been offline long enough to be replaced."""
    return holder.state == Holding.ACTIVE and is_away(state, holder.node) and could_have_passed(state, holder)


def is_excused(state: State, holder: Assignment) -> bool:
    """Whether a holder is on an announced absence, in which it is replaced without a penalty."""
    return standing_of(state, holder.node).absence is not None


def release_unrebuilt(state: State, number: int, segment_id: bytes, index: int) -> None:
    """Free a share that a rebuilding node lacks, if it has passed other audits since its declaration.

    Such a node never counts as away, so no repairer could replace it.
    """
    absence = standing_of(state, number).absence
    assert absence is not None
    if closed_before(state) > absence.first_epoch + state.params.down_epochs and not is_away(state, number):
        release(state, segment_id, index, reason=EXCUSED)


def can_wait(state: State, segment: Segment) -> bool:
    """Whether enough holders pass their audits for the excused ones to keep their shares."""
    held = (each.node for each in segment.assignments if each.state == Holding.ACTIVE)
    return can_await_absent(*needed_shape(segment), sum(not standing_of(state, each).missed_in_row for each in held))


def could_have_passed(state: State, holder: Assignment) -> bool:
    """Whether an epoch has closed in which this share could be audited; earlier misses say nothing about it."""
    return holder.first_epoch + 1 < closed_before(state)


def promise(state: State, number: int, count: int, size: int) -> None:
    """Add to a node's counts of assignments and promised bytes; both may be negative."""
    node = state.node(number)
    state.put_node(replace(node, assignments=node.assignments + count, promised_bytes=node.promised_bytes + size))


# -- successors -------------------------------------------------------------------------------------------------------------


def _end_late_successors(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """End successors that timed out or were penalized, and forced ones whose holder passes its audits again."""
    for successor in segment.successors:
        taker, holder = successor.taker, segment.assignments[successor.index]
        if taker.expires_epoch <= state.epoch:
            segment = _end_successor(state, segment_id, segment, successor, "no receipt in time")
        elif state.node(taker.node).status == NodeStatus.FAULTED:
            segment = _end_successor(state, segment_id, segment, successor, "it was caught itself")
        elif successor.is_forced and not standing_of(state, holder.node).missed_in_row:
            segment = _end_successor(state, segment_id, segment, successor, "the holder passes its audits again")
    return segment


def _end_successor(state: State, segment_id: bytes, segment: Segment, successor: Successor, reason: str) -> Segment:
    promise(state, successor.taker.node, -1, -successor.taker.bytes)
    state.emit("successor-ended", node=successor.taker.node, segment=segment_id, index=successor.index, detail=reason)
    return replace(segment, successors=tuple(each for each in segment.successors if each != successor))


def _shrink_successors(state: State, segment_id: bytes, segment: Segment) -> Segment:
    for successor in segment.successors:
        taker = successor.taker
        size = rent.stripes_bytes(segment.stripes, successor.index, segment.released)
        if not size:
            segment = _end_successor(state, segment_id, segment, successor, "nobody sponsors it any more")
        elif size != taker.bytes:
            promise(state, taker.node, 0, size - taker.bytes)
            leaves = rent.leaf_count(segment.stripes, successor.index, segment.released)
            smaller = replace(successor, taker=replace(taker, bytes=size, leaf_count=leaves))
            successors = tuple(smaller if each == successor else each for each in segment.successors)
            segment = replace(segment, successors=successors)
    return segment


# -- releasing holders ------------------------------------------------------------------------------------------------------


def _free_if_due(state: State, segment_id: bytes, segment: Segment, index: int) -> Segment:
    assignment = segment.assignments[index]
    if assignment.state == Holding.FREED:
        return segment
    node = state.node(assignment.node)
    if node.status == NodeStatus.FAULTED:
        return _free(state, segment_id, segment, index, node.fault_reason, node.fault_ppm)
    if assignment.state == Holding.PENDING and assignment.expires_epoch <= state.epoch:
        return _free(state, segment_id, segment, index, "no receipt in time")
    return segment


def _free(
    state: State,
    segment_id: bytes,
    segment: Segment,
    index: int,
    reason: str,
    slash_ppm: int = 0,
    reporters: Sequence[bytes] = (),
    evidence: bytes = b"",
) -> Segment:
    """Free an assignment that has been settled. A successor, if there is one, becomes the index's pending assignment."""
    assignment = segment.assignments[index]
    number, slashed = assignment.node, share_ppm(assignment.collateral, slash_ppm)
    is_lost, withheld = (assignment.state == Holding.ACTIVE and slash_ppm > 0) or reason == EXCUSED, 0
    if slashed:
        withheld = take_collateral(
            state,
            number,
            slashed,
            reporters,
            reason=reason,
            evidence=evidence,
            segment=segment_id,
            index=index,
            is_withheld=is_lost,
        )
    kept = assignment.collateral - slashed
    node = state.node(number)
    state.put_node(replace(node, pool_free=node.pool_free + kept, pool_locked=node.pool_locked - kept))
    promise(state, number, -1, -assignment.bytes)
    if assignment.state == Holding.ACTIVE:
        inventory.set_leaves(state, number, segment_id, index, 0)
    state.emit("freed", amount=kept, node=number, segment=segment_id, index=index, detail=reason, evidence=evidence)
    if is_lost:
        segment = remember(state, segment_id, segment, index, assignment, slash_ppm, withheld)
    taker = next((each.taker for each in segment.successors if each.index == index), FREED)
    return replace(
        segment,
        assignments=put_at(segment.assignments, index, taker),
        successors=tuple(each for each in segment.successors if each.index != index),
    )


# -- sponsors that end ------------------------------------------------------------------------------------------------------


def _end_cancelled(state: State, segment: Segment) -> Segment:
    return replace(segment, sponsors=tuple(_if_cancelled(state, entry) for entry in segment.sponsors))


def _if_cancelled(state: State, entry: SponsorEntry) -> SponsorEntry:
    """The notice begins at the segment's next touch, which is now. It ends as an expiry, because nobody named the segment."""
    contract = _contract(state, entry)
    if contract.cancelled_epoch < 0 or is_pools_alone(entry):
        return entry
    if rules_11.hold(state):
        return rules_11.cancelled(entry, rent_of(state).clock)
    if entry.course == Course.LEAVING:
        return entry
    period = notice_epochs(state.params, state.find(NOTICES, contract.publisher), state.epoch)
    return replace(with_notice(entry, rent_of(state).clock, period), is_final=False, is_cancelled=True)


def _end_sponsors(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """Remove the sponsors whose last epoch is settled, in order of their ends, and release the unsponsored stripes."""
    until, segment = segment.charged, _renew(state, segment_id, segment)
    ended = sorted((entry for entry in segment.sponsors if entry.end_epoch <= until), key=lambda entry: entry.end_epoch)
    if not ended:
        return segment
    for entry in ended:
        _return(state, segment_id, segment, entry)
    segment = _with_lapses(state, segment, ended)
    sponsors = tuple(entry for entry in segment.sponsors if entry.end_epoch > until)
    if not sponsors:
        remember_ended(state, segment_id, segment)
    wanted = 0
    for entry in sponsors:
        wanted |= entry.stripes
    released = (1 << rent.stripe_count(segment.stripes)) - 1 & ~wanted
    segment = resize(state, segment_id, replace(segment, sponsors=sponsors, released=released))
    segment = following_sponsors(segment, state.epoch)
    if not sponsors:
        inventory.end_segment(state, segment_id)
        state.emit("segment-ended", segment=segment_id, detail="nobody sponsors it any more")
    return segment


def _with_lapses(state: State, segment: Segment, ended: Sequence[SponsorEntry]) -> Segment:
    """Record how long nodes keep the stripes of these sponsorships."""
    lapses = segment.lapses
    for entry in sorted(ended, key=lambda each: unpaid_epochs(state.params, each)):  # a publisher's last one counts
        contract = _contract(state, entry)
        is_share = ends_with_term(state, contract, segment)  # without a notice, a thief's must not shorten an earlier lapse
        last = replace(entry, is_final=True) if is_share else entry
        lapse = Lapse(contract.publisher, entry.stripes, kept_until(state.params, last, state.epoch), last.is_final)
        lapses = with_lapse(lapses, lapse, state.epoch, replaces_own=not is_share)
    return replace(segment, lapses=lapses)


def _renew(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """Renew expired sponsorships where possible. Collateral follows the price at renewal."""
    sponsors = tuple(
        (go_on(state, segment_id, segment, entry) or entry) if entry.end_epoch <= segment.charged else entry
        for entry in segment.sponsors
    )
    if sponsors != segment.sponsors:
        segment = replace(segment, price=state.chain.lane(segment.role).price)
    return replace(segment, sponsors=sponsors)


def _return(state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry) -> None:
    """Refund a sponsor's remainder to where it came from. A cancelled contract's part goes to its publisher."""
    count_sponsored(state, entry.contract, -1, -rent.sponsored_bytes(segment.stripes, entry.stripes))
    if entry.part:  # a fraction of a base unit, which cannot be refunded
        entry = pay_part(state, entry)
    return_aid(state, entry.aid)
    entry = replace(entry, contract=heirs_contract(state, entry.contract))
    contract, left = _contract(state, entry), entry.prepaid + entry.reserve
    detail = f"unearned rent {entry.prepaid}, repair reserve {entry.reserve}"
    own = entry.account_money
    refund(state, contract.publisher, own, contract=entry.contract, segment=segment_id, detail=detail)
    left -= own
    left -= return_gift(state, entry.contract, left)
    if contract.cancelled_epoch < 0 and (left or not own):
        state.put(CONTRACTS, entry.contract, replace(contract, escrow=contract.escrow + left))
        state.emit("returned", amount=left, contract=entry.contract, segment=segment_id, detail=detail)
    else:
        refund(state, contract.publisher, left, contract=entry.contract, segment=segment_id, detail=detail)


def resize(state: State, segment_id: bytes, segment: Segment) -> Segment:
    """Resize every assignment to the unreleased stripes. Its collateral stays locked while it has any."""
    segment = end_unneeded(state, segment_id, _shrink_successors(state, segment_id, segment))
    for index, assignment in enumerate(segment.assignments):
        size = rent.stripes_bytes(segment.stripes, index, segment.released)
        if assignment.state == Holding.FREED or size == assignment.bytes:
            continue
        if size == 0:
            segment = _free(state, segment_id, segment, index, "nobody sponsors it any more")
            continue
        leaves = rent.leaf_count(segment.stripes, index, segment.released)
        promise(state, assignment.node, 0, size - assignment.bytes)
        if assignment.state == Holding.ACTIVE:
            inventory.set_leaves(state, assignment.node, segment_id, index, leaves, segment.released)
        resized = replace(assignment, bytes=size, leaf_count=leaves)
        segment = replace(segment, assignments=put_at(segment.assignments, index, resized))
    return segment


def _contract(state: State, entry: SponsorEntry) -> Contract:
    return state.get(CONTRACTS, entry.contract, "no-such-contract", "contract")
