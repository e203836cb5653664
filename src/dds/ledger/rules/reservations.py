"""Reserves nodes for new segments and for indices that lost their holder.

`node_selection.py` picks the nodes. Space and funds are held until the segment is registered or the reservation expires. The
funds stay in the escrow and are only earmarked, so a failed put only has to release its earmark. A buyer's funds come from
its account and return there, so the escrow's free part never changes.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger import money, rent
from dds.ledger.danger import is_awaited, is_in_danger, needed_shape
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.headroom import REPAIR_HEADROOM_PPM, reserved_headroom_ppm
from dds.ledger.records import (
    CONTRACTS,
    RESERVATIONS,
    SEGMENTS,
    Assignment,
    Contract,
    Holding,
    Reservation,
    Segment,
    reservation_id,
)
from dds.ledger.rules.funding import Buyer, find_contract, on_terms, own_contract, require_escrow, require_price
from dds.ledger.rules.gaps import asks_above, with_asks
from dds.ledger.rules.holding import AWAY, EXCUSED, can_wait, is_absent, is_excused, promise, release, touch_living
from dds.ledger.rules.market import wide_ask_max
from dds.ledger.rules.node_selection import Draws
from dds.ledger.rules.rates import keep, rent_of
from dds.ledger.rules.skipped_nodes import has_tried_all, skip_offline, with_drawn
from dds.ledger.rules.standing import is_vetted, standing_of
from dds.ledger.rules.weights import Wanted
from dds.ledger.segment_records import put_at
from dds.ledger.state import State
from dds.placement.explain import Drawing
from dds.placement.roles import storage_role
from dds.placement.selection import RULES, Draw
from dds.primitives.hashing import tagged_hash
from dds.primitives.units import SLOT_BYTES_MAX, STRIPES_PER_SEGMENT_MAX
from dds.wire.ledger import BATCH_MAX, CancelReservations, Redraw, Reserve, Tx

SWEPT_MAX: Final = 2 * BATCH_MAX  # more than one transaction can create, so that the backlog shrinks
INDEX_BYTES_MAX: Final = STRIPES_PER_SEGMENT_MAX * SLOT_BYTES_MAX  # no more space is reserved than a segment can use
DEMAND_BYTES_MAX: Final = 1 << 62  # capacities are unverified, and their sum must still fit an entry


# -- reservations -----------------------------------------------------------------------------------------------------------


def reserve(state: State, tx: Tx, body: Reserve) -> None:
    """Select nodes for `count` segments at the last clearing price, which is fixed until the reservation expires."""
    reservations_drawn(state, tx, body)


def reservations_drawn(
    state: State, tx: Tx, body: Reserve, *, explained: bool = False, buyer: Buyer | None = None
) -> dict[bytes, Drawing]:
    """Like `reserve`, but returns each reservation's selection; with `explained`, including every node that was left out."""
    own_contract(state, body.contract, tx.sender)
    contract = on_terms(sweep(state, body.contract), buyer)
    role = storage_role(contract.class_name)
    price = state.chain.lane(role).price
    require(body.loss_tolerance < body.width, "bad-geometry", f"{body.width} nodes, of which {body.loss_tolerance} may be lost")
    size = body.fragment_bytes_max
    require(0 < size <= INDEX_BYTES_MAX, "bad-geometry", f"an index must have 1 to {INDEX_BYTES_MAX} bytes, not {size}")
    require_price(contract, price, buyer)
    epochs = contract.term_epochs
    if buyer is None:
        require_escrow(contract, rent.quote(state.params, [size] * body.width, price, epochs).total * body.count)
    else:
        epochs = buyer.epochs(rent_of(state).clock + 1)
    wanted = Wanted(role, size, price, epochs, headroom_ppm=reserved_headroom_ppm(body))
    draws = Draws(state, wanted, ask_max=wide_ask_max(state.chain.lane(role), state.params), explained=explained)
    drawing = draws.draw(body.width, body.loss_tolerance, reservation_id(body.contract, contract.reservations))
    each = rent.quote(state.params, [size] * body.width, price, epochs).total
    if buyer is not None:
        money.debit(state, buyer.account, each * body.count, "held", contract=body.contract)
        state.put(
            CONTRACTS, body.contract, replace(find_contract(state, body.contract), escrow=contract.escrow + each * body.count)
        )
    drawings: dict[bytes, Drawing] = {}
    for counter in range(contract.reservations, contract.reservations + body.count):
        identifier = reservation_id(body.contract, counter)
        if drawings:
            drawing = draws.draw(body.width, body.loss_tolerance, identifier)
        drawings[identifier] = drawing
        made = _reservation(state, body, price, drawing.found, each)
        state.put(RESERVATIONS, identifier, made if buyer is None else replace(made, role=role))
        for number in made.chosen:
            promise(state, number, 0, body.fragment_bytes_max)
        draws.count(made.chosen)
        bends = (bend.describe(body.loss_tolerance) for bend in drawing.found.bends)
        detail = "; ".join((*bends, *_unvetted(state, made.chosen))) or "every spread rule holds"
        state.emit("reserved", amount=each, contract=body.contract, detail=detail, evidence=identifier)
    _note(state, body, contract, each * body.count)
    return drawings


def sweep(state: State, contract_id: bytes, *, even_open: bool = False) -> Contract:
    """Close the contract's expired reservations, since nobody else may.

    They expire in order and each is visited once, so this costs no more than creating them did.
    """
    contract = find_contract(state, contract_id)
    swept, end = contract.swept, min(contract.reservations, contract.swept + SWEPT_MAX)
    while swept < end:
        identifier = reservation_id(contract_id, swept)
        found = state.find(RESERVATIONS, identifier)
        if found is not None and found.expires_epoch > state.epoch and not even_open:
            break
        if found is not None:
            _end_unused(state, identifier, found)
        swept += 1
    swept_contract = replace(find_contract(state, contract_id), swept=swept)
    state.put(CONTRACTS, contract_id, swept_contract)
    return swept_contract


def _reservation(state: State, body: Reserve, price: int, found: Draw, earmarked: int) -> Reservation:
    chosen, spares = numbers_of(state, found.chosen), numbers_of(state, found.spares)
    return Reservation(
        contract=body.contract,
        price=price,
        expires_epoch=state.epoch + state.params.reservation_epochs,
        fragment_bytes_max=body.fragment_bytes_max,
        chosen=chosen,
        spares=spares,
        loss_tolerance=body.loss_tolerance,
        earmarked=earmarked,
        asks=asks_above(state, price, chosen + spares),
        relaxed=tuple((RULES.index(bend.rule), bend.limit, bend.worst) for bend in found.bends),
    )


def _unvetted(state: State, chosen: Sequence[int]) -> tuple[str, ...]:
    """A note if unvetted nodes were selected. They should be few, but are many if vetted nodes do not suffice."""
    params, now = state.params, state.epoch
    new = sum(not is_vetted(state.node(number), standing_of(state, number), params, now) for number in chosen)
    return (f"{new} of {len(chosen)} nodes are not vetted yet",) if new else ()


def _note(state: State, body: Reserve, terms: Contract, earmarked: int) -> None:
    """Record the reservations in the contract, and as this epoch's demand in its lane."""
    contract = find_contract(state, body.contract)
    role = storage_role(terms.class_name)
    lane = state.chain.lane(role)
    made, reserved = contract.reservations + body.count, contract.reserved + earmarked
    state.put(CONTRACTS, body.contract, replace(contract, reservations=made, reserved=reserved))
    state.set_lane(
        role,
        demand_bytes=min(DEMAND_BYTES_MAX, lane.demand_bytes + body.fragment_bytes_max * body.width * body.count),
        demand_price_max=max(lane.demand_price_max, terms.price_max),
    )


def cancel_reservations(state: State, tx: Tx, body: CancelReservations) -> None:
    """Sent by the contract's publisher, or by anyone if they have expired or the contract is cancelled."""
    require_ascending(body.reservations, "reservations")
    for identifier in body.reservations:
        found = find_reservation(state, identifier)
        contract = find_contract(state, found.contract)
        over = found.expires_epoch <= state.epoch or contract.cancelled_epoch >= 0
        require(
            over or contract.publisher == tx.sender,
            "reservation-open",
            f"reservation {identifier.hex()[:16]} belongs to another account until epoch {found.expires_epoch}; it is epoch "
            f"{state.epoch}",
        )
        _end_unused(state, identifier, found)


def find_reservation(state: State, identifier: bytes) -> Reservation:
    return state.get(RESERVATIONS, identifier, "no-such-reservation", "reservation")


def _end_unused(state: State, identifier: bytes, found: Reservation) -> None:
    close_reservation(state, identifier, found)
    state.emit("unreserved", amount=found.earmarked, contract=found.contract, detail=f"reservation {identifier.hex()}")


def close_reservation(state: State, identifier: bytes, found: Reservation) -> None:
    """Release the reservation's space and earmarked funds."""
    for number in found.chosen:
        promise(state, number, 0, -found.fragment_bytes_max)
    contract = find_contract(state, found.contract)
    # The publisher may have it back already, by a cancellation or a withdrawal that left only endowed money.
    held = min(found.earmarked, contract.escrow - contract.endowed) if found.role else 0
    state.put(
        CONTRACTS,
        found.contract,
        replace(contract, escrow=contract.escrow - held, reserved=contract.reserved - found.earmarked),
    )
    money.credit(state, contract.publisher, held, "unheld", contract=found.contract)
    state.delete(RESERVATIONS, identifier)


# -- new nodes for an existing segment --------------------------------------------------------------------------------------


def redraw(state: State, tx: Tx, body: Redraw) -> None:
    """Select pending nodes for indices without a holder; anyone may. Receipts name the draw (records.receipt_contract)."""
    redrawn(state, tx, body)


def redrawn(state: State, _tx: Tx, body: Redraw, *, explained: bool = False) -> Drawing:
    """Like `redraw`, but returns the selection; with `explained`, including every node that was left out."""
    require_ascending(body.indices, "indices")
    segment = _without_the_away(state, body.segment_id, touch_living(state, body.segment_id), body.indices)
    for index in body.indices:
        require(index < len(segment.assignments), "no-such-index", f"the segment has {len(segment.assignments)} indices")
        require(segment.assignments[index].state == Holding.FREED, "index-held", f"index {index} is held or pending")
        require(
            rent.stripes_bytes(segment.stripes, index, segment.released) > 0, "index-released", f"index {index} is not needed"
        )
    segment, drawing, drawn = reselect(state, body.segment_id, segment, body.indices, explained=explained)
    for index, pending in drawn.items():
        segment = replace(segment, assignments=put_at(segment.assignments, index, pending))
    keep(state, body.segment_id, segment)
    return drawing


def reselect(
    state: State,
    segment_id: bytes,
    segment: Segment,
    indices: Sequence[int],
    *,
    leaving: Collection[int] = (),
    barred: Collection[int] = (),
    explained: bool = False,
) -> tuple[Segment, Drawing, dict[int, Assignment]]:
    """Select new nodes for `indices`. Returns the segment, the selection, and pending assignments for the caller to place.

    The holders of the `leaving` indices count toward no limit, and `barred` nodes are excluded. A failed holder can take its
    index back itself, so it is selected only if it passes its audits and the others are too few or sent no receipts.
    """
    number = segment.redraws + 1
    # One index at a time, so that a paused node never takes the place of a willing one.
    may_use_paused = len(indices) == 1 and _is_in_danger(state, segment)
    try:
        drawing = _draw_next(state, segment, indices, leaving, barred, even_paused=False, explained=explained)
    except Refused:
        if not may_use_paused:
            raise
        drawing = _draw_next(state, segment, indices, leaving, barred, even_paused=True, explained=explained)
    bends = tuple(bend.describe(segment.loss_tolerance) for bend in drawing.found.bends)
    chosen = numbers_of(state, drawing.found.chosen)
    segment = with_asks(state, with_drawn(replace(segment, redraws=number), chosen), chosen)
    pending = {}
    for index, drawn in zip(indices, chosen, strict=True):
        pending[index] = _pending(state, segment, index, drawn)
        detail = "; ".join((f"draw {number}", *bends, *_unvetted(state, [drawn])))
        state.emit("redrawn", node=drawn, segment=segment_id, index=index, detail=detail)
    return segment, drawing, pending


def _is_in_danger(state: State, segment: Segment) -> bool:
    k, width = needed_shape(segment)
    holders = [each.node for each in segment.assignments[:width] if each.state == Holding.ACTIVE]
    left = sum(not standing_of(state, node).missed_in_row for node in holders)
    return is_in_danger(k, width, left)


def _draw_next(
    state: State,
    segment: Segment,
    indices: Sequence[int],
    leaving: Collection[int],
    barred: Collection[int],
    *,
    even_paused: bool,
    explained: bool,
) -> Drawing:
    """The segment's next selection."""
    number, losers = segment.redraws + 1, {lost.node for lost in segment.lost}
    seed_of = tagged_hash(b"dds/redraw/v1", segment.reservation, number.to_bytes(8, "big"))

    def draw_once(out: Collection[int]) -> Drawing:
        draws = _newcomers(state, segment, indices, leaving, out, even_paused=even_paused, explained=explained)
        return draws.draw(len(indices), segment.loss_tolerance, seed_of)

    def draw_without(out: Collection[int]) -> Drawing:
        return skip_offline(state, segment, draw_once(out), lambda absent: draw_once({*out, *absent}))

    silent = {each for each in losers if standing_of(state, each).missed_in_row}
    try:
        drawing = draw_without({*barred, *losers})
    except Refused:
        if silent == losers:
            raise
        drawing = draw_without({*barred, *silent})
    else:
        if silent != losers and has_tried_all(state, segment, drawing):
            drawing = draw_without({*barred, *silent})
    return drawing


def _without_the_away(state: State, segment_id: bytes, segment: Segment, indices: Sequence[int]) -> Segment:
    """Free the requested indices whose holders have long been offline; their slashed collateral pays for the repair."""
    for index in indices:
        holder = segment.assignments[index] if index < len(segment.assignments) else Assignment()
        if is_absent(state, holder):
            if not is_excused(state, holder):
                release(state, segment_id, index, reason=AWAY, slash_ppm=state.params.down_slash_ppm)
            elif not (is_awaited(standing_of(state, holder.node)) and can_wait(state, segment)):
                release(state, segment_id, index, reason=EXCUSED)
            segment = state.get(SEGMENTS, segment_id, "no-such-segment", "segment")
    return segment


def _newcomers(
    state: State,
    segment: Segment,
    indices: Sequence[int],
    leaving: Collection[int],
    barred: Collection[int],
    *,
    even_paused: bool,
    explained: bool,
) -> Draws:
    """Prepare a selection in which the present and pending holders count toward every limit."""
    staying = [each.node for at, each in enumerate(segment.assignments) if each.state != Holding.FREED and at not in leaving]
    holders = [*staying, *(each.taker.node for each in segment.successors)]
    lane = state.chain.lane(segment.role)
    wanted = Wanted(
        role=segment.role,
        fragment_bytes=max(rent.stripes_bytes(segment.stripes, index, segment.released) for index in indices),
        price=max(segment.price, lane.price),
        term_epochs=1,  # any but a leaving node's 0, since a segment may be paid for longer than any node offers
        even_paused=even_paused,
        headroom_ppm=0 if even_paused else REPAIR_HEADROOM_PPM,
    )
    return Draws(state, wanted, holders, barred, ask_max=wide_ask_max(lane, state.params), explained=explained)


def _pending(state: State, segment: Segment, index: int, number: int) -> Assignment:
    size = rent.stripes_bytes(segment.stripes, index, segment.released)
    promise(state, number, 1, size)
    return Assignment(
        node=number,
        state=int(Holding.PENDING),
        bytes=size,
        leaf_count=rent.leaf_count(segment.stripes, index, segment.released),
        draw=segment.redraws,
        expires_epoch=state.epoch + state.params.reservation_epochs,
    )


def numbers_of(state: State, node_ids: Sequence[bytes]) -> tuple[int, ...]:
    """The numbers of selected nodes."""
    numbers = tuple(state.node_number(node_id) for node_id in node_ids)
    assert None not in numbers, "candidates are registered"
    return tuple(number for number in numbers if number is not None)
