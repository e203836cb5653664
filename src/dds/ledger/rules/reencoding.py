"""Re-encodes a stored segment: the same ID with new stripes, a new selection of nodes and a contract of its publisher.

The replacement is one atomic transaction: every index of the new encoding has a receipt before any old holder is released.
segments.py handles the cost and checks of registration, and holding.py ends assignments and sponsorships. The ledger cannot
tell whether both encodings contain the same bytes; readers verify that by the segment ID.
Source: docs/spec/ledger.md, "Re-encoding".
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.ledger.faults import require
from dds.ledger.heirs import working_key
from dds.ledger.records import Reservation, Segment
from dds.ledger.rules.funding import Buyer, find_contract, own_contract
from dds.ledger.rules.holding import end_encoding, release_holders, touch_living
from dds.ledger.rules.rates import keep
from dds.ledger.rules.replaced import former_of, remember_replaced, require_owner, take_remainder
from dds.ledger.rules.reservations import find_reservation
from dds.ledger.rules.segments import assign, begin_segment, check_entry
from dds.ledger.state import State
from dds.placement.roles import storage_role
from dds.wire.ledger import Reencode, SegmentEntry, Tx


def reencode(state: State, tx: Tx, body: Reencode, buyer: Buyer | None = None) -> None:
    """Replace the segment's encoding and holders by those of the target contract's reservation."""
    entry = body.segment
    reservation = find_reservation(state, entry.reservation)
    contract = own_contract(state, reservation.contract, tx.sender)
    check_entry(state, entry, reservation)
    old = touch_living(state, entry.segment_id)
    _check_replaceable(state, old, reservation.contract, tx.sender, may_stay=buyer is not None)
    _check_complete(entry, reservation)
    if buyer is not None and not (buyer.terms.term_epochs or buyer.terms.end_epoch):  # the segment keeps its end
        buyer.terms = replace(buyer.terms, end_epoch=max(each.end_epoch for each in old.sponsors))
    require_owner(state, entry.segment_id, tx.sender, old)
    reason = "the segment was re-encoded"
    held = None
    if working_key(state, tx.sender):  # it pays in full: with the old rent, repeated moves could burn that as fees
        held = take_remainder(state, release_holders(state, entry.segment_id, old, reason))
    else:
        end_encoding(state, entry.segment_id, old, reason)
    begun = replace(begin_segment(state, entry, reservation, contract, buyer), former=former_of(state, old), pins=old.pins)
    new = assign(state, entry, begun, reservation)
    keep(state, entry.segment_id, new)
    if held is not None:
        remember_replaced(state, entry.segment_id, old, new, held)
    _tell(state, entry.segment_id, old, reservation.contract)


def _check_replaceable(state: State, old: Segment, target: bytes, sender: bytes, *, may_stay: bool) -> None:
    now = state.epoch
    require(
        old.registered_epoch < now,
        "too-early",
        f"the segment was already encoded in epoch {now}; re-encode it in the next epoch",
    )
    require(
        all(find_contract(state, entry.contract).publisher == sender for entry in old.sponsors),
        "foreign-sponsor",
        "the segment cannot be re-encoded: another publisher also pays for it",
    )
    contract = find_contract(state, target)
    was_moved = old.role != storage_role(contract.class_name)  # by tiering
    was_moved |= old.former is not None and old.loss_tolerance > contract.m  # by widening
    was_moved |= old.loss_tolerance < contract.m  # or was stored narrower, during an outage
    require(
        may_stay or was_moved or all(entry.contract != target for entry in old.sponsors),
        "same-contract",
        "the contract already sponsors the segment: a different encoding needs a different contract",
    )
    require(not old.released, "stripe-released", "an unsponsored stripe was released: store the segment again")


def _check_complete(entry: SegmentEntry, reservation: Reservation) -> None:
    there, wanted = len(entry.receipts), len(reservation.chosen)
    require(there == wanted, "not-all-receipts", f"{there} of {wanted} receipts: every index must be stored before a release")


def _tell(state: State, segment_id: bytes, old: Segment, target: bytes) -> None:
    """Emit an event for each contract's history."""
    sources = [entry.contract for entry in old.sponsors]
    detail = f"from {_named(state, sources)} to {_named(state, [target])}"
    for contract in sources if target in sources else (*sources, target):
        state.emit("segment-reencoded", contract=contract, segment=segment_id, detail=detail)


def _named(state: State, contracts: list[bytes]) -> str:
    return ", ".join(f"{find_contract(state, each).class_name} (contract {each.hex()[:16]})" for each in contracts)
