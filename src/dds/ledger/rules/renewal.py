"""What happens when a sponsorship's paid time ends: renewal, a grace period, or expiry.

No transaction is needed: a segment is renewed one term at a time, at the current price, as long as its contract's escrow pays.
If the escrow or the price limit does not allow it, the endowment pays, and then the publisher's renewal budget. Failing
that, the reserve paid with the last term pays the holders for a while, and renewal is then tried once more.
Source: docs/spec/ledger.md, "Renewing".
"""

from __future__ import annotations

from dataclasses import replace as replace_fields
from typing import Final

from msgspec.structs import replace

from dds.erasure.geometry import SHARES_CONTRACT
from dds.ledger import rent, rules_11
from dds.ledger.heirs import heirs_contract, is_frozen
from dds.ledger.notice import staying
from dds.ledger.params import RATE_DIVISOR
from dds.ledger.records import CONTRACTS, ENDOWMENTS, Contract, Course, Segment, SponsorEntry
from dds.ledger.refunds import refund
from dds.ledger.rules import renewal_budget
from dds.ledger.rules.funding import Paid, book_rent, cost_of, pay_rent
from dds.ledger.rules.rates import calm_price, pay_part
from dds.ledger.state import State

SPREAD: Final = 8  # renewals of one day's puts are spread over an eighth of a term


def go_on(state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry) -> SponsorEntry | None:
    """Extend a sponsorship if possible; None means that it ends. The segment's sponsors must already be charged."""
    contract = state.find(CONTRACTS, entry.contract)
    if contract is not None and entry.is_cancelled and not entry.erased_by:
        return _endowed(state, segment_id, segment, staying(entry, entry.end_epoch), contract, is_cancelled=True)
    if contract is None or entry.course == Course.LEAVING:
        return None
    payer = heirs_contract(state, entry.contract)
    # An heir renews what a moved root has left behind, but not what a thief may have stored.
    if payer != entry.contract and contract.cancelled_epoch < 0 and not is_frozen(state, contract.publisher):
        longer = go_on(state, segment_id, segment, replace(entry, contract=payer))
        return None if longer is None else replace(longer, contract=entry.contract)
    if contract.cancelled_epoch >= 0:
        return _endowed(state, segment_id, segment, entry, contract, is_cancelled=True)
    return (
        _renewed(state, segment_id, segment, entry, contract)
        or _endowed(state, segment_id, segment, entry, contract)
        or _budgeted(state, segment_id, segment, entry, contract)
        or (None if ends_with_term(state, contract, segment) else _in_grace(state, segment_id, segment, entry))
    )


def ends_with_term(state: State, contract: Contract, segment: Segment) -> bool:
    """Whether a sponsorship has no grace period, and nodes keep nothing after it: a share's link must stop working.

    A room is never a share. A thief could move one to that contract, and no revocation undoes the move of a room.
    """
    is_share = contract.class_name == SHARES_CONTRACT and not contract.renews and segment.room is None
    return is_share and not rules_11.hold(state)


def _renewed(state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry, contract: Contract) -> SponsorEntry | None:
    price = state.chain.lane(segment.role).price
    if not contract.renews or price > contract.price_max:
        return None
    price = rent.price_of(segment, entry, price)
    epochs, amount = _term(segment_id, segment, entry, contract.term_epochs, price)
    if cost_of(state, amount, entry.reserve).total > contract.escrow - contract.reserved:
        return None
    paid = pay_rent(state, entry.contract, amount, segment_id, reserve=entry.reserve, is_told=False)
    return _longer(state, segment_id, segment, entry, paid, epochs, price)


def _endowed(
    state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry, contract: Contract, *, is_cancelled: bool = False
) -> SponsorEntry | None:
    """Renew from the contract's endowment. If the publisher has cancelled the contract, its own money is refunded first."""
    endowment = state.find(ENDOWMENTS, entry.contract)
    if endowment is None or not endowment.pool:
        return None
    is_refunded = is_cancelled and not is_pools_alone(entry)
    own = entry
    if is_refunded:
        own = replace(entry, prepaid=min(entry.from_pool, entry.prepaid + entry.reserve - bool(entry.part)), reserve=0, part=0)
    price = min(state.chain.lane(segment.role).price, calm_price(state, segment.role))
    price = rent.price_of(segment, own, price)
    epochs, amount = _term(segment_id, segment, own, contract.term_epochs, price)
    cost = cost_of(state, amount, own.reserve)
    if cost.total > endowment.pool:
        return None
    if is_refunded:
        left = pay_part(state, entry) if entry.part else entry
        back, about = left.own_money, {"contract": entry.contract, "segment": segment_id}
        refund(state, contract.publisher, back, detail="the contract is cancelled, its endowment goes on", **about)
    rest = replace(endowment, pool=endowment.pool - cost.total, spent=endowment.spent + cost.total)
    state.put(ENDOWMENTS, entry.contract, rest)
    state.emit("endowment", amount=cost.total, contract=entry.contract, segment=segment_id, detail="for a renewal")
    paid = book_rent(state, entry.contract, cost, segment_id, is_told=False)
    longer = _longer(state, segment_id, segment, own, paid, epochs, price)
    return replace(longer, from_pool=own.pool_money + paid.prepaid + paid.reserve)


def _budgeted(
    state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry, contract: Contract
) -> SponsorEntry | None:
    """Renew from the publisher's account. The budget's limit replaces the contract's price limit."""
    if not contract.renews:
        return None
    price = rent.price_of(segment, entry, state.chain.lane(segment.role).price)
    epochs, amount = _term(segment_id, segment, entry, renewal_budget.term_epochs(state.params, contract), price)
    cost = cost_of(state, amount, entry.reserve)
    about = {"contract": entry.contract, "segment": segment_id}
    if not renewal_budget.draw(state, contract.publisher, cost.total, segment, entry.stripes, **about):
        return None
    paid = book_rent(state, entry.contract, cost, segment_id, is_told=False)
    paid = replace_fields(paid, from_account=paid.prepaid + paid.reserve)
    return _longer(state, segment_id, segment, entry, paid, epochs, price)


def is_pools_alone(entry: SponsorEntry) -> bool:
    """Whether all of the sponsorship's remaining money is an endowment's, so that a cancellation ends and refunds nothing."""
    return entry.from_pool > 0 and not entry.own_money


def renewal_epochs(segment_id: bytes, term_epochs: int) -> int:
    return term_epochs + int.from_bytes(segment_id[:4], "big") % (term_epochs // SPREAD + 1)


def _term(segment_id: bytes, segment: Segment, entry: SponsorEntry, term_epochs: int, price: int) -> tuple[int, int]:
    """The number of epochs of a renewal, and its rent."""
    epochs = renewal_epochs(segment_id, term_epochs)
    due = rent.rent(rent.sponsored_bytes(segment.stripes, entry.stripes), price, epochs) + (1 if entry.part else 0)
    return epochs, max(0, due - entry.prepaid)


def _longer(
    state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry, paid: Paid, epochs: int, price: int
) -> SponsorEntry:
    detail = f"for {epochs} epochs, at {price} a MiB-epoch; the fee comes on top"
    state.emit("renewed", amount=paid.prepaid + paid.reserve, contract=entry.contract, segment=segment_id, detail=detail)
    return replace(
        entry,
        price=price,
        end_epoch=segment.charged + epochs,
        prepaid=entry.prepaid + paid.prepaid,
        reserve=entry.reserve + paid.reserve,
        course=int(Course.PAID),
        from_pool=entry.pool_money,
        from_account=entry.account_money + paid.from_account,
    )


def _in_grace(state: State, segment_id: bytes, segment: Segment, entry: SponsorEntry) -> SponsorEntry | None:
    """Start a grace period, once per paid term, for as long as the reserve pays the holders."""
    each = rent.sponsored_bytes(segment.stripes, entry.stripes) * entry.price
    epochs = (entry.reserve + entry.prepaid - (1 if entry.part else 0)) * RATE_DIVISOR // each if each else 0
    if entry.course != Course.PAID or epochs <= 0:
        return None
    detail = f"not renewed: kept for {epochs} epochs out of its reserve, and renewed if the contract can pay by then"
    state.emit("grace", amount=entry.reserve, contract=entry.contract, segment=segment_id, detail=detail)
    return replace(
        entry,
        prepaid=entry.prepaid + entry.reserve,
        reserve=0,
        end_epoch=segment.charged + epochs,
        course=int(Course.GRACE),
    )
