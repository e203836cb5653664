"""Paying rent from a contract's escrow or from the account.

Adds the fee and the repair reserve, and distributes the fee; its burned part backs subsidies. The callers
(segments.py, sponsors.py) decide which rent is due.
Source: docs/spec/ledger.md, "Contracts" and "Storage pay, fees, emission".
"""

from __future__ import annotations

from dataclasses import dataclass
from dataclasses import replace as replace_fields

from msgspec.structs import replace

from dds.ledger import money
from dds.ledger.faults import require
from dds.ledger.records import CONTRACTS, Contract
from dds.ledger.rent import Quote, fee_burned, quote_rent
from dds.ledger.state import State
from dds.primitives.money import format_tokens
from dds.wire.ledger import EPOCH_MAX, Pay


@dataclass(frozen=True, slots=True)
class Paid:
    """A sponsor's balances from one payment, in base units."""

    prepaid: int
    reserve: int
    from_account: int = 0  # the part of prepaid and reserve that returns there


@dataclass(slots=True)
class Buyer:
    """The sender of a `Pay`. Rules that are given none use the contract's escrow, term and price limit."""

    account: bytes
    terms: Pay
    spent: int = 0

    def epochs(self, begins: int) -> int:
        """The length of a term that begins at this value of the rent clock."""
        return max(1, self.terms.term_epochs, self.terms.end_epoch - begins)


def on_terms(contract: Contract, buyer: Buyer | None) -> Contract:
    """The contract with the buyer's price limit and class, for one purchase. It must not be stored."""
    if buyer is None:
        return contract
    return replace(contract, price_max=buyer.terms.price_max, class_name=buyer.terms.class_name or contract.class_name)


def find_contract(state: State, contract_id: bytes) -> Contract:
    """Raises Refused if there is no such contract."""
    return state.get(CONTRACTS, contract_id, "no-such-contract", "contract")


def living_contract(state: State, contract_id: bytes) -> Contract:
    """Raises Refused if the contract does not exist or is cancelled."""
    contract = find_contract(state, contract_id)
    cancelled = contract.cancelled_epoch
    require(cancelled < 0, "contract-cancelled", f"the contract was cancelled in epoch {cancelled}")
    return contract


def own_contract(state: State, contract_id: bytes, sender: bytes) -> Contract:
    """Raises Refused if the contract does not exist, is cancelled, or belongs to another publisher."""
    contract = living_contract(state, contract_id)
    require(
        contract.publisher == sender, "not-the-publisher", f"contract {contract_id.hex()[:16]} belongs to another publisher"
    )
    return contract


def require_escrow(contract: Contract, amount: int) -> None:
    """Raise Refused unless the escrow has `amount` that is not earmarked for reservations."""
    free = contract.escrow - contract.reserved
    missing = format_tokens(max(0, amount - free))
    text = f"the escrow has {format_tokens(free)} free, {format_tokens(amount)} are needed: {missing} are missing"
    require(free >= amount, "insufficient-escrow", text)


def require_price(contract: Contract, price: int, buyer: Buyer | None = None) -> None:
    """Raise Refused if `price` is above the buyer's limit or, without a buyer, the contract's."""
    limit = on_terms(contract, buyer).price_max
    text = f"the price is {price} per MiB-epoch, above the {'payment' if buyer else 'contract'}'s limit of {limit}"
    require(price <= limit, "price-above-limit", text)


def require_end(end_epoch: int) -> None:
    require(end_epoch <= EPOCH_MAX, "too-long", f"a term cannot extend beyond epoch {EPOCH_MAX}")


def pay_rent(
    state: State,
    contract_id: bytes,
    amount: int,
    segment_id: bytes,
    *,
    reserve: int = 0,
    is_told: bool = True,
    buyer: Buyer | None = None,
) -> Paid:
    """Take rent, fee and repair reserve from the buyer or the escrow; the existing `reserve` counts toward the last.

    Raises:
        Refused: the money or the buyer's limit does not cover it.
    """
    contract, cost = find_contract(state, contract_id), cost_of(state, amount, reserve)
    if buyer is not None:
        buyer.spent += cost.total
        text = f"this costs at least {format_tokens(buyer.spent)}, above the limit of {format_tokens(buyer.terms.cost_max)}"
        require(buyer.spent <= buyer.terms.cost_max, "cost-above-limit", text)
        money.debit(state, buyer.account, cost.total, "paid", contract=contract_id, segment=segment_id)
        return replace_fields(book_rent(state, contract_id, cost, segment_id), from_account=cost.rent + cost.reserve)
    require_escrow(contract, cost.total)
    endowed = max(0, contract.endowed - cost.total)  # spend endowed money first, since it is only for rent
    state.put(CONTRACTS, contract_id, replace(contract, escrow=contract.escrow - cost.total, endowed=endowed))
    return book_rent(state, contract_id, cost, segment_id, is_told=is_told)


def cost_of(state: State, amount: int, reserve: int = 0) -> Quote:
    """The quote for `amount` of rent, with the existing `reserve` deducted from its repair reserve."""
    cost = quote_rent(state.params, amount)
    return replace_fields(cost, reserve=max(0, cost.reserve - reserve))


def book_rent(state: State, contract_id: bytes, cost: Quote, segment_id: bytes, *, is_told: bool = True) -> Paid:
    """Distribute a payment that the caller has taken from a balance. Without `is_told`, the caller emits one summary event."""
    burned = fee_burned(state.params, cost.fee)
    about = {"contract": contract_id, "segment": segment_id}
    if is_told:
        state.emit("rent", amount=cost.rent, detail="paid in advance", **about)
        state.emit("repair-reserve", amount=cost.reserve, detail="comes back if it is not spent", **about)
        state.emit("fee", amount=cost.fee - burned, detail="to the treasury", **about)
    state.set_chain(
        treasury=state.chain.treasury + cost.fee - burned, burned_for_subsidy=state.chain.burned_for_subsidy + burned
    )
    if is_told:
        money.burn(state, burned, "fee-burned", detail="half of the fee" if 2 * burned == cost.fee else "of the fee", **about)
    else:
        money.burn(state, burned, "fee-burned")
    return Paid(cost.rent, cost.reserve)


def count_sponsored(state: State, contract_id: bytes, segments: int, rent_bytes: int) -> None:
    """Add to a contract's counts of segments and bytes. Both may be negative."""
    contract = find_contract(state, contract_id)
    changed = replace(contract, segments=contract.segments + segments, rent_bytes=contract.rent_bytes + rent_bytes)
    state.put(CONTRACTS, contract_id, changed)
