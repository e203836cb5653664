"""Segment registration from node receipts, late receipts, and losses that a node reports itself.

Defines what a receipt must contain to activate an assignment, and checks that a segment's sizes match its stripes. funding.py
charges for it, reservations.py selects its holders, and holding.py handles the rest of its life.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.awaited import awaited
from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.pins import first_pin, with_pins
from dds.ledger.records import (
    CONTRACTS,
    ENDED,
    SEGMENTS,
    Assignment,
    Contract,
    Holding,
    NodeStatus,
    Reservation,
    Segment,
    SponsorEntry,
    receipt_contract,
    room_of,
)
from dds.ledger.rules.funding import Buyer, count_sponsored, find_contract, own_contract, pay_rent, require_end, require_price
from dds.ledger.rules.holding import FREED, hold, promise, release, take_over, touch_living
from dds.ledger.rules.losses import settle_repair
from dds.ledger.rules.rates import keep, rent_of
from dds.ledger.rules.replaced import after_ended, old_encodings
from dds.ledger.rules.reservations import close_reservation, find_reservation
from dds.ledger.rules.rooms import with_room
from dds.ledger.segment_records import Pins, put_at
from dds.ledger.state import State
from dds.placement.roles import ASN, storage_role
from dds.primitives.errors import DDSError
from dds.primitives.ids import short_id
from dds.primitives.units import STRIPES_PER_SEGMENT_MAX
from dds.wire.ledger import AddReceipts, RegisterDrafts, RegisterSegments, ReportLoss, SegmentEntry, Tx, stripes_hash
from dds.wire.receipts import Receipt, open_receipt
from dds.wire.rooms import room_terms
from dds.wire.seal import plain_name


def register_segments(state: State, tx: Tx, body: RegisterSegments, buyer: Buyer | None = None) -> None:
    for entry in body.segments:
        _register(state, tx, entry, buyer, is_draft=isinstance(body, RegisterDrafts))


def _register(state: State, tx: Tx, entry: SegmentEntry, buyer: Buyer | None, *, is_draft: bool) -> None:
    """Pay for one segment and activate the assignments that have receipts; the others stay pending."""
    reservation = find_reservation(state, entry.reservation)
    contract = own_contract(state, reservation.contract, tx.sender)
    check_entry(state, entry, reservation)
    require_new(state, entry.segment_id)
    segment = begin_segment(state, entry, reservation, contract, buyer)
    segment = with_pins(segment, tx.sender, [first_pin(entry.reservation)])
    if is_draft and not _is_still_kept(state, entry.segment_id):
        segment = replace(segment, draft_of=tx.sender)
    total = rent.sponsored_bytes(segment.stripes, segment.sponsors[0].stripes)
    state.emit("segment-registered", contract=reservation.contract, segment=entry.segment_id, detail=f"{total} bytes in all")
    keep(state, entry.segment_id, after_ended(state, entry.segment_id, assign(state, entry, segment, reservation), tx.sender))


def _is_still_kept(state: State, segment_id: bytes) -> bool:
    """Whether nodes may keep an earlier segment with this ID for its owner. A draft's release must not cut that short."""
    ended = state.find(ENDED, segment_id)
    if ended is not None and (not ended.segment.lapses or any(each.until_epoch > state.epoch for each in ended.segment.lapses)):
        return True
    return bool(old_encodings(state, segment_id))


def require_new(state: State, segment_id: bytes) -> None:
    old = state.find(SEGMENTS, segment_id)
    if old is not None:
        until = "sponsor it instead" if old.sponsors else "it ends with this epoch; register it in the next"
        raise Refused("segment-exists", f"segment {segment_id.hex()[:16]} is already registered: {until}")


def check_entry(state: State, entry: SegmentEntry, reservation: Reservation) -> None:
    """Raise Refused if the reservation has expired or does not fit these stripes."""
    now = state.epoch
    require(now < reservation.expires_epoch, "reservation-expired", f"in epoch {reservation.expires_epoch}; it is epoch {now}")
    count, width = rent.stripe_count(entry.stripes), rent.width(entry.stripes)
    require(count <= STRIPES_PER_SEGMENT_MAX, "bad-geometry", f"{count} stripes; the limit is {STRIPES_PER_SEGMENT_MAX}")
    drawn = len(reservation.chosen)
    require(width == drawn, "bad-geometry", f"the stripes need {width} nodes, but {drawn} were selected")
    least = min(run.m for run in entry.stripes)
    wanted = reservation.loss_tolerance
    require(least >= wanted, "bad-geometry", f"a stripe survives {least} losses, but the nodes were selected for {wanted}")
    largest = rent.stripes_bytes(entry.stripes, 0)
    most = reservation.fragment_bytes_max
    require(largest <= most, "fragment-too-large", f"an index has {largest} bytes, {most} were reserved")


def begin_segment(
    state: State, entry: SegmentEntry, reservation: Reservation, contract: Contract, buyer: Buyer | None = None
) -> Segment:
    """Consume the reservation and pay for the term. The result has no holders yet, and is not stored.

    Raises:
        Refused: the money does not cover it.
    """
    close_reservation(state, entry.reservation, reservation)
    if buyer is not None:
        require_price(contract, reservation.price, buyer)
        contract = replace(contract, term_epochs=buyer.epochs(rent_of(state).clock + 1))
    return paid_segment(state, entry, reservation, contract, buyer=buyer)


def paid_segment(
    state: State,
    entry: SegmentEntry,
    reservation: Reservation,
    contract: Contract,
    released: int = 0,
    buyer: Buyer | None = None,
) -> Segment:
    """`begin_segment` on the terms of a reservation that is not in the state. `released`: stripes that are not paid for."""
    sponsored = (1 << rent.stripe_count(entry.stripes)) - 1 & ~released
    total = rent.sponsored_bytes(entry.stripes, sponsored)
    role = reservation.role or storage_role(contract.class_name)
    if buyer is not None:
        require_end(rent_of(state).clock + 1 + contract.term_epochs)
        if reservation.loss_tolerance > max(contract.m, contract.widest_m) and role != ASN:  # for `WidenRoom`
            widest = replace(find_contract(state, reservation.contract), widest_m=reservation.loss_tolerance)
            state.put(CONTRACTS, reservation.contract, widest)
    paid = pay_rent(
        state, reservation.contract, rent.rent(total, reservation.price, contract.term_epochs), entry.segment_id, buyer=buyer
    )
    count_sponsored(state, reservation.contract, 1, total)
    begins = rent_of(state).clock + 1
    sponsor = SponsorEntry(
        contract=reservation.contract,
        stripes=sponsored,
        price=reservation.price,
        start_epoch=begins,
        end_epoch=begins + contract.term_epochs,
        prepaid=paid.prepaid,
        reserve=paid.reserve,
        from_account=paid.from_account,
    )
    return Segment(
        segment_root=entry.segment_root,
        encoding_hash=entry.encoding_hash,
        reservation=entry.reservation,
        price=reservation.price,
        loss_tolerance=reservation.loss_tolerance,
        stripes=tuple(entry.stripes),
        released=released,
        assignments=(FREED,) * len(reservation.chosen),
        sponsors=(sponsor,),
        registered_epoch=state.epoch,
        role=role,
        charged=begins - 1,
        pins=(Pins(contract.publisher, ()),),
    )


def assign(state: State, entry: SegmentEntry, segment: Segment, reservation: Reservation) -> Segment:
    """Give indices with receipts to their signers. The rest stay pending, unless their node has taken another index."""
    allowed, segment = {*reservation.chosen, *reservation.spares}, replace(segment, asks=reservation.asks)
    receipts = [receipt_of(state, raw) for raw in entry.receipts]
    require_ascending([receipt.index for receipt in receipts], "receipts' indices")
    segment = with_room(state, entry.segment_id, segment, receipts[0]) if receipts else segment
    signers: dict[int, int] = {}
    for receipt in receipts:
        number = _signer(state, receipt)
        require(number in allowed, "foreign-node", f"node {number} was not selected for this segment")
        require(number not in signers.values(), "node-twice", f"node {number} holds another index of this segment")
        check_receipt(segment, entry.segment_id, receipt, entry.reservation)
        signers[receipt.index] = number
    for index, drawn in enumerate(reservation.chosen):
        signed = signers.get(index)
        if signed is None and drawn in signers.values():
            continue  # left free for a new selection
        pending = pending_at(state, segment, index, drawn if signed is None else signed, reservation.expires_epoch)
        if signed is None:
            segment = replace(segment, assignments=put_at(segment.assignments, index, pending))
        else:
            segment = hold(state, entry.segment_id, segment, index, pending)
    return segment


def pending_at(state: State, segment: Segment, index: int, number: int, expires_epoch: int) -> Assignment:
    node, size = state.node(number), rent.stripes_bytes(segment.stripes, index, segment.released)
    room = node.capacity_bytes - node.promised_bytes
    require(room >= size, "no-room", f"node {number} has room for {room} bytes, but index {index} needs {size}")
    promise(state, number, 1, size)
    return Assignment(
        node=number,
        state=int(Holding.PENDING),
        bytes=size,
        leaf_count=rent.leaf_count(segment.stripes, index, segment.released),
        expires_epoch=expires_epoch,
    )


# -- receipts ---------------------------------------------------------------------------------------------------------------


def add_receipts(state: State, tx: Tx, body: AddReceipts) -> None:
    """Activate pending assignments; each receipt must come from the pending node and name its draw."""
    segment = touch_living(state, body.segment_id)
    receipts = [receipt_of(state, raw) for raw in body.receipts]
    require_ascending([receipt.index for receipt in receipts], "receipts' indices")
    waiting, before = awaited(segment), segment
    for receipt in receipts:
        number = _signer(state, receipt)
        require(receipt.index < len(segment.assignments), "bad-receipt", f"there is no index {receipt.index}")
        assignment = waiting.get(receipt.index)
        if assignment is None:
            raise Refused("not-pending", f"index {receipt.index} is not waiting for a receipt")
        require(
            assignment.node == number,
            "foreign-node",
            f"index {receipt.index} is assigned to node {assignment.node}, not node {number}",
        )
        check_receipt(segment, body.segment_id, receipt, receipt_contract(segment.reservation, assignment.draw))
        if segment.assignments[receipt.index].state == Holding.ACTIVE:
            segment = take_over(state, body.segment_id, segment, receipt.index)
        segment = hold(state, body.segment_id, segment, receipt.index, assignment)
        segment = settle_repair(state, tx.sender, body.segment_id, before, segment, receipt.index)
    keep(state, body.segment_id, segment)


def receipt_of(state: State, raw: bytes) -> Receipt:
    try:
        return open_receipt(raw, plain_name(state.chain.network))
    except DDSError as error:
        raise Refused("bad-receipt", f"invalid receipt: {error}") from None


def _signer(state: State, receipt: Receipt) -> int:
    number = state.node_number(receipt.node_id)
    if number is None:
        raise Refused("foreign-node", f"a receipt is signed by {short_id(receipt.node_id)}, which is not a registered node")
    status = state.node(number).status
    require(status == NodeStatus.ACTIVE, "node-not-active", f"node {number} accepts no assignments: {NodeStatus(status).name}")
    return number


def check_receipt(segment: Segment, segment_id: bytes, receipt: Receipt, contract: bytes) -> None:
    """Check that every field of a receipt matches the segment."""
    due = contract + stripes_hash(segment.stripes) + room_terms(room_of(segment))
    require(receipt.contract == due, "bad-receipt", f"receipt {receipt.index} is for another reservation, draw or stripes")
    same = (receipt.segment_id, receipt.segment_root) == (segment_id, segment.segment_root)
    require(same, "bad-receipt", f"receipt {receipt.index} is for another segment or root")
    require(receipt.index < len(segment.assignments), "bad-receipt", f"there is no index {receipt.index}")
    said = receipt.fragment_bytes, receipt.leaf_count
    # A receipt may still include stripes that have since been released, so accept both sizes.
    implied = [
        (rent.stripes_bytes(segment.stripes, receipt.index, out), rent.leaf_count(segment.stripes, receipt.index, out))
        for out in (0, segment.released)
    ]
    require(
        said in implied,
        "bad-receipt",
        f"receipt {receipt.index} says {said[0]} bytes and {said[1]} leaves, the stripes imply {implied[-1]}",
    )


# -- losses -----------------------------------------------------------------------------------------------------------------


def report_loss(state: State, tx: Tx, body: ReportLoss) -> None:
    """A node reports its own losses, which costs less than being caught."""
    require_ascending([(loss.segment_id, loss.index) for loss in body.losses], "losses")
    number = state.node_number(tx.sender)
    if number is None:
        raise Refused("not-a-node", "the sender is not a registered node")
    for loss in body.losses:
        segment = state.get(SEGMENTS, loss.segment_id, "no-such-segment", "segment")
        _check_holder(segment.assignments, loss.index, number)
        slash = state.params.self_reported_slash_ppm
        release(state, loss.segment_id, loss.index, reason="loss reported by the node itself", slash_ppm=slash)


def _check_holder(assignments: Sequence[Assignment], index: int, number: int) -> None:
    held = index < len(assignments) and assignments[index].node == number and assignments[index].state == Holding.ACTIVE
    require(held, "not-held", f"node {number} does not hold index {index}")
