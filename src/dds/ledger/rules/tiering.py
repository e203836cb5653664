"""Tiering without the publisher: its consent and budget, the holders' votes, the lease, and the move.

    AllowMoves     the publisher names the segment's other encoding by its hashes, so no mover can substitute anything
    AllowWidening  the same for wider encodings, one way and in order, paid by the renewal budget
    BoostSegment   the same for one wider encoding, at once and back at a set epoch, without votes
    VoteMoves      holders vote for the other encoding, based on their read counts or the network's size
    BeginMove      with a majority of votes, the scheduled holder has new nodes selected
    FinishMove     it sends a receipt for every index; the encodings are swapped, and the budget pays

The segment keeps its contract, its sponsorship and the end of its term, so renewals and endowments continue as before.
ledger/tiering.py has the conditions. Source: docs/spec/ledger.md, "Tiering".
"""

from __future__ import annotations

from itertools import pairwise

from msgspec.structs import replace

from dds.ledger import money, rent
from dds.ledger.awaited import members
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.headroom import CONTENT_HEADROOM_PPM
from dds.ledger.heirs import is_frozen, working_key
from dds.ledger.records import (
    ENDOWMENTS,
    MOVE_BUDGETS,
    RENEWAL_BUDGETS,
    SEGMENTS,
    Contract,
    Lease,
    MoveBudget,
    MoveVote,
    Reservation,
    Segment,
    SponsorEntry,
    Tiering,
)
from dds.ledger.rules import renewal_budget
from dds.ledger.rules.funding import book_rent, cost_of, count_sponsored, find_contract, living_contract, own_contract
from dds.ledger.rules.gaps import asks_above, return_aid
from dds.ledger.rules.holding import FREED, release_holders, touch_living
from dds.ledger.rules.market import wide_ask_max
from dds.ledger.rules.node_selection import Draws
from dds.ledger.rules.rates import keep
from dds.ledger.rules.replaced import former_of, remember_replaced, require_owner
from dds.ledger.rules.reservations import numbers_of
from dds.ledger.rules.room_widening import is_widening
from dds.ledger.rules.segments import assign
from dds.ledger.rules.weights import Wanted
from dds.ledger.state import State
from dds.ledger.tiering import (
    Obstacle,
    WideningFunds,
    budget_obstacle,
    has_lapsed,
    lacking_rent,
    loss_tolerance,
    mover_pay,
    obstacle,
    open_lease,
    sponsorship_obstacle,
    total_bytes,
    voted,
    voters,
    votes_needed,
    widening_obstacle,
)
from dds.ledger.turns import repairer
from dds.placement.explain import Drawing
from dds.placement.roles import ASN, storage_role
from dds.primitives.hashing import tagged_hash
from dds.primitives.money import format_tokens
from dds.primitives.units import N_MAX, STRIPES_PER_SEGMENT_MAX
from dds.wire.ledger import (
    AllowMoves,
    AllowWidening,
    BeginMove,
    BoostSegment,
    Encoding,
    FinishMove,
    ForbidMoves,
    SegmentEntry,
    SetMoveBudget,
    Tx,
    VoteMoves,
)

# -- the publisher ----------------------------------------------------------------------------------------------------------


def set_move_budget(state: State, tx: Tx, body: SetMoveBudget) -> None:
    """The difference from the old budget is taken from the account, or refunded to it."""
    before = state.find(MOVE_BUDGETS, tx.sender) or MoveBudget()
    money.debit(state, tx.sender, max(0, body.amount - before.pool), "move-budget")
    money.credit(state, tx.sender, max(0, before.pool - body.amount), "move-budget-returned")
    state.put(MOVE_BUDGETS, tx.sender, replace(before, pool=body.amount, archive_rent_ppm=body.archive_rent_ppm))


def allow_moves(state: State, tx: Tx, body: AllowMoves) -> None:
    """Replaces an earlier consent, with its votes and its lease."""
    segment = _own_segment(state, tx, body)
    is_across = storage_role(body.present.class_name) == segment.role != storage_role(body.other.class_name)
    require(is_across, "bad-geometry", "one of the two encodings must be of the archive class, and the other not")
    _check_size(body.other)
    consent = Tiering(body.contract, body.after_epochs, body.present, body.other)
    keep(state, body.segment_id, replace(segment, tiering=consent))
    detail = f"to the archive after {body.after_epochs} epochs without reads, and back"
    state.emit("moves-allowed", contract=body.contract, segment=body.segment_id, detail=detail)


def allow_widening(state: State, tx: Tx, body: AllowWidening) -> None:
    """Replaces an earlier consent of either kind."""
    segment = _own_segment(state, tx, body)
    _check_wider(segment, body.present, *body.wider)
    consent = Tiering(body.contract, 0, body.present, body.wider[0], later=tuple(body.wider[1:]))
    keep(state, body.segment_id, replace(segment, tiering=consent))
    detail = f"until it survives {_loss_tolerance(body.wider[-1])} losses, as the network grows"
    state.emit("moves-allowed", contract=body.contract, segment=body.segment_id, detail=detail)


def boost_segment(state: State, tx: Tx, body: BoostSegment) -> None:
    """Suspends an earlier consent of another kind. For a segment that has a boost, only the end changes."""
    segment = _own_segment(state, tx, body)
    before = segment.tiering if segment.tiering is not None and segment.tiering.contract == body.contract else None
    if before is not None and before.boost_until:
        require(body.other == before.other, "other-encoding", "the segment's boost names another encoding")
        boost = replace(before, boost_until=body.until_epoch)
    else:
        require(
            ASN not in (segment.role, storage_role(body.present.class_name)),
            "bad-geometry",
            "an archived segment cannot be boosted",
        )
        _check_wider(segment, body.present, body.other)
        boost = Tiering(body.contract, 0, body.present, body.other, boost_until=body.until_epoch)
        if before is not None:
            boost = replace(
                boost, after_epochs=before.after_epochs, returns=before.returns, later=(before.other, *before.later)
            )
    keep(state, body.segment_id, replace(segment, tiering=boost))
    state.emit(
        "moves-allowed", contract=body.contract, segment=body.segment_id, detail=f"a boost until epoch {body.until_epoch}"
    )


def _check_wider(segment: Segment, *encodings: Encoding) -> None:
    require(segment.room is None, "bad-geometry", "a room has no fragments to widen")
    for narrow, wide in pairwise(encodings):
        is_wider = storage_role(wide.class_name) == segment.role and _loss_tolerance(wide) > _loss_tolerance(narrow)
        require(is_wider, "bad-geometry", "each encoding must survive more losses than the one before, in the same lane")
        _check_size(wide)


def _own_segment(state: State, tx: Tx, body: AllowMoves | AllowWidening | BoostSegment) -> Segment:
    own_contract(state, body.contract, tx.sender)
    segment = touch_living(state, body.segment_id)
    _refuse(sponsorship_obstacle(segment, body.contract))
    named = body.present.segment_root, body.present.encoding_hash, tuple(body.present.stripes)
    is_present = named == (segment.segment_root, segment.encoding_hash, segment.stripes)
    require(is_present, "other-encoding", "the segment has another encoding than the consent names")
    return segment


def _check_size(encoding: Encoding) -> None:
    count, width = rent.stripe_count(encoding.stripes), rent.width(encoding.stripes)
    fits = count <= STRIPES_PER_SEGMENT_MAX and width <= N_MAX
    require(fits, "bad-geometry", f"a segment has at most {STRIPES_PER_SEGMENT_MAX} stripes of {N_MAX} fragments")


def forbid_moves(state: State, tx: Tx, body: ForbidMoves) -> None:
    """The segments keep their encoding, and a move in progress cannot finish; only a boosted one still returns, at once.
    Segments without a consent are skipped.
    """
    require_ascending(body.segments, "segments")
    for segment_id in body.segments:
        segment = state.find(SEGMENTS, segment_id)
        if segment is not None and segment.tiering is not None:
            contract = segment.tiering.contract
            is_own = find_contract(state, contract).publisher == tx.sender
            require(is_own, "not-the-publisher", f"another publisher has allowed moves of segment {segment_id.hex()[:16]}")
            state.put(SEGMENTS, segment_id, replace(segment, tiering=withdrawn(segment.tiering, state.epoch)))
            state.emit("moves-forbidden", contract=contract, segment=segment_id)


def withdrawn(consent: Tiering, epoch: int) -> Tiering | None:
    """All that stays of a consent is the return from a boost."""
    return replace(consent, after_epochs=0, later=(), boost_until=epoch) if consent.is_boosted else None


# -- the holders ------------------------------------------------------------------------------------------------------------


def vote_moves(state: State, tx: Tx, body: VoteMoves) -> None:
    """Segments that have moved or ended since the node read the ledger are skipped. A vote clears a lapsed boost."""
    require_ascending(body.segments, "segments")
    number, counted = _node_number(state, tx), 0
    for segment_id in body.segments:
        segment = state.find(SEGMENTS, segment_id)
        if segment is not None and segment.tiering is not None and number in (present := voters(segment)):
            others = (vote for vote in segment.tiering.votes if vote.node != number and vote.node in present)
            voted_on = replace(segment.tiering, votes=(*others, MoveVote(number, state.epoch)))
            tiering = _resumed(voted_on, voted_on.present) if has_lapsed(voted_on, state.epoch) else voted_on
            state.put(SEGMENTS, segment_id, replace(segment, tiering=tiering))
            counted += 1
    require(counted > 0, "not-a-voter", f"node {number} holds a data fragment of none of these segments that may move")


def begin_move(state: State, tx: Tx, body: BeginMove) -> None:
    """Select the new holders."""
    move_begun(state, tx, body)


def move_begun(state: State, tx: Tx, body: BeginMove, *, explained: bool = False) -> tuple[bytes, Drawing]:
    """Like `begin_move`, but returns the lease's id and the selection, for explanations."""
    segment, tiering, budget = _movable(state, body.segment_id)
    now, other = state.epoch, tiering.other
    require(open_lease(segment, now) is None, "move-leased", "another move of the segment is under way")
    has_failed = tiering.lease is not None and tiering.lease.mover == tx.sender
    is_its_turn = repairer(body.segment_id, segment, now, state.params, state.node) == tx.sender
    require(is_its_turn and not has_failed, "not-its-turn", "it is another holder's turn to move the segment")
    votes, needed = len(voted(segment, tiering, now)), votes_needed(segment)
    require(votes >= needed, "too-few-votes", f"{votes} holders have voted for the move, {needed} are needed")
    role = storage_role(other.class_name)
    price = state.chain.lane(role).price
    lacking = cost_of(state, lacking_rent(segment, other.stripes, price))
    _check_cost(state, segment, tiering, budget, mover_pay(state.params, tiering, budget) + lacking.total)
    return grant_lease(state, tx, body.segment_id, segment, tiering, f"on {votes} votes", explained=explained)


def grant_lease(
    state: State, tx: Tx, segment_id: bytes, segment: Segment, tiering: Tiering, why: str, *, explained: bool = False
) -> tuple[bytes, Drawing]:
    now, other, role = state.epoch, tiering.other, storage_role(tiering.other.class_name)
    price = state.chain.lane(role).price
    identifier = tagged_hash(b"dds/move/v1", segment_id, segment.reservation, now.to_bytes(8, "big"))
    ask_max = wide_ask_max(state.chain.lane(role), state.params)
    wanted = Wanted(role, rent.stripes_bytes(other.stripes, 0), price, 1, headroom_ppm=CONTENT_HEADROOM_PPM)
    # A node keeps one record for each root, so a present holder could not store the record that repairs will ask for.
    barred = members(segment) if other.segment_root == segment.segment_root else ()
    draws = Draws(state, wanted, barred=barred, ask_max=ask_max, explained=explained)
    drawing = draws.draw(rent.width(other.stripes), _loss_tolerance(other), identifier)
    chosen, spares = numbers_of(state, drawing.found.chosen), numbers_of(state, drawing.found.spares)
    asks = asks_above(state, price, chosen + spares)
    lease = Lease(identifier, segment_id, tx.sender, price, now + state.params.reservation_epochs, chosen, spares, asks)
    keep(state, segment_id, replace(segment, tiering=replace(tiering, lease=lease)))
    about = {"node": _node_number(state, tx), "contract": tiering.contract, "segment": segment_id}
    state.emit("move-begun", detail=f"to {other.class_name}, {why}", evidence=identifier, **about)
    return identifier, drawing


def finish_move(state: State, tx: Tx, body: FinishMove) -> None:
    """Consent, sponsors and budget are checked again: each may have changed during the lease."""
    old, tiering, budget = _movable(state, body.segment_id)
    lease, other = completed_lease(state, tx, body, old), tiering.other
    emptied = release_holders(state, body.segment_id, old, "the segment moved to another class")
    lacking = cost_of(state, lacking_rent(emptied, other.stripes, lease.price))
    pay = mover_pay(state.params, tiering, budget)
    cost = pay + lacking.total
    _check_cost(state, old, tiering, budget, cost)
    _spend(state, body.segment_id, old, tiering, budget, cost)
    mover, about = state.node(_node_number(state, tx)), {"contract": tiering.contract, "segment": body.segment_id}
    money.credit(state, mover.payout, pay, "move-pay", node=mover.number, **about)
    book_rent(state, tiering.contract, lacking, body.segment_id, is_told=False)
    (entry,) = emptied.sponsors
    funded = replace(
        entry,
        price=lease.price,
        prepaid=entry.prepaid + lacking.rent,
        reserve=entry.reserve + lacking.reserve,
        from_pool=entry.pool_money,
        from_account=entry.account_money + lacking.rent + lacking.reserve,  # both budgets are the account's money
    )
    new = switch_encoding(state, body, replace(emptied, sponsors=(funded,)), tiering, lease)
    if working_key(state, find_contract(state, tiering.contract).publisher):
        remember_replaced(state, body.segment_id, old, new)
    detail = (
        f"from {tiering.present.class_name} to {other.class_name}; {format_tokens(pay)} of it to the mover, the rest is rent"
    )
    state.emit("segment-moved", amount=cost, detail=detail, **about)


def completed_lease(state: State, tx: Tx, body: FinishMove, old: Segment) -> Lease:
    lease = open_lease(old, state.epoch)
    if lease is None or lease.mover != tx.sender:
        raise Refused("not-leased", "the sender has no open lease on the segment")
    there, wanted = len(body.receipts), len(lease.chosen)
    require(there == wanted, "not-all-receipts", f"{there} of {wanted} receipts: every index must be stored before a release")
    return lease


def switch_encoding(state: State, body: FinishMove, old: Segment, tiering: Tiering, lease: Lease) -> Segment:
    """Store the segment with its new holders. `old` has none left, and its sponsors have their new prices."""
    other = tiering.other
    begun = Segment(
        segment_root=other.segment_root,
        encoding_hash=other.encoding_hash,
        reservation=lease.identifier,
        price=lease.price,
        loss_tolerance=_loss_tolerance(other),
        stripes=tuple(other.stripes),
        released=0,
        assignments=(FREED,) * len(lease.chosen),
        sponsors=tuple(_sponsorship(state, old, entry, other) for entry in old.sponsors),
        registered_epoch=state.epoch,
        role=storage_role(other.class_name),
        former=former_of(state, old),
        charged=old.charged,
        tiering=_turned(old, tiering),
        pins=old.pins,
    )
    entry = SegmentEntry(
        lease.identifier, body.segment_id, other.segment_root, other.encoding_hash, other.stripes, body.receipts
    )
    drawn = Reservation(tiering.contract, lease.price, lease.expires_epoch, 0, lease.chosen, lease.spares, asks=lease.asks)
    return keep(state, body.segment_id, assign(state, entry, begun, drawn))


def _movable(state: State, segment_id: bytes) -> tuple[Segment, Tiering, MoveBudget | WideningFunds]:
    segment = touch_living(state, segment_id)
    if segment.tiering is None or is_widening(segment):
        raise Refused("no-consent", "the publisher has not allowed moves of the segment")
    contract = living_contract(state, segment.tiering.contract)
    require(not is_frozen(state, contract.publisher), "no-consent", "the key that gave the consent was revoked")
    require_owner(state, segment_id, contract.publisher, segment)
    budget = _budget(state, segment.tiering, contract)
    _refuse(obstacle(segment, segment.tiering, contract, budget, state.chain, state.params))
    require(segment.sponsors[0].end_epoch > segment.charged + 1, "term-ends", "the segment's term is ending")
    return segment, segment.tiering, budget


def _budget(state: State, tiering: Tiering, contract: Contract) -> MoveBudget | WideningFunds:
    if not tiering.widens:
        return state.find(MOVE_BUDGETS, contract.publisher) or MoveBudget()
    endowment = state.find(ENDOWMENTS, tiering.contract)
    is_endowed = endowment is not None and endowment.pool > 0
    return WideningFunds(state.find(RENEWAL_BUDGETS, contract.publisher), money.balance(state, contract.publisher), is_endowed)


def _check_cost(state: State, segment: Segment, tiering: Tiering, budget: MoveBudget | WideningFunds, cost: int) -> None:
    if isinstance(budget, WideningFunds):
        contract = find_contract(state, tiering.contract)
        _refuse(widening_obstacle(segment, tiering, contract, budget, cost, state.chain, state.params))
    else:
        _refuse(budget_obstacle(budget, cost))


def _spend(
    state: State, segment_id: bytes, segment: Segment, tiering: Tiering, budget: MoveBudget | WideningFunds, cost: int
) -> None:
    publisher, about = find_contract(state, tiering.contract).publisher, {"contract": tiering.contract, "segment": segment_id}
    if isinstance(budget, WideningFunds):
        is_paid = renewal_budget.draw(state, publisher, cost, segment, segment.sponsors[0].stripes, **about)
        require(is_paid, "over-budget", "the rest of the renewal budget is kept for heads, logs and indexes")
    else:
        spent = replace(budget, pool=budget.pool - cost, spent=budget.spent + cost, moves=budget.moves + 1)
        state.put(MOVE_BUDGETS, publisher, spent)


def _sponsorship(state: State, emptied: Segment, entry: SponsorEntry, other: Encoding) -> SponsorEntry:
    """Carry a sponsorship over to the new stripes from the next epoch on. Any surplus rent stays prepaid."""
    count_sponsored(state, entry.contract, 0, total_bytes(other.stripes) - rent.sponsored_bytes(emptied.stripes, entry.stripes))
    return_aid(state, entry.aid)
    stripes = (1 << rent.stripe_count(other.stripes)) - 1
    return replace(entry, stripes=stripes, start_epoch=emptied.charged + 1, ceiling=0, aid=0)


def _turned(old: Segment, tiering: Tiering) -> Tiering | None:
    """The consent after a move: the way back, the next wider encoding, or the one that a boost had suspended."""
    if tiering.widens or tiering.is_boosted:
        return _resumed(tiering, tiering.other)
    if tiering.boost_until:
        return replace(tiering, present=tiering.other, other=tiering.present, votes=(), lease=None)
    return Tiering(tiering.contract, tiering.after_epochs, tiering.other, tiering.present, tiering.returns + (old.role == ASN))


def _resumed(tiering: Tiering, present: Encoding) -> Tiering | None:
    """The consent for the encodings in `later`, if any."""
    later = tiering.later
    return (
        Tiering(tiering.contract, tiering.after_epochs, present, later[0], tiering.returns, later=later[1:]) if later else None
    )


def _loss_tolerance(encoding: Encoding) -> int:
    return loss_tolerance(encoding.stripes)


def _node_number(state: State, tx: Tx) -> int:
    number = state.node_number(tx.sender)
    if number is None:
        raise Refused("not-a-node", "the sender is not a registered node")
    return number


def _refuse(found: Obstacle | None) -> None:
    if found is not None:
        raise Refused(*found)
