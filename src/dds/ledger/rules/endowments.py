"""Endowments: a pool of money that pays a contract's rent for as long as it lasts.

Limits how fast a pool is spent. If storage gets cheaper by d per year, a pool of one year's rent / d lasts forever. At most a
multiple of d is spent per year, so that a wrong price or a shock cannot drain a pool at once. d is a parameter, not a forecast:
if it is too optimistic, the pool runs out.
Source: docs/spec/ledger.md, "Endowments".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import Refused, require
from dds.ledger.money import debit
from dds.ledger.params import EPOCHS_PER_YEAR, RATE_DIVISOR, Params
from dds.ledger.records import CONTRACTS, ENDOWMENTS, Contract, Endowment
from dds.ledger.state import State
from dds.ledger.versions import Rules
from dds.placement.roles import storage_role
from dds.primitives.errors import InputError
from dds.primitives.money import MILLION, mul_div_ceil
from dds.wire.ledger import Endow, SpendEndowment, Tx

BY_ITSELF: Final = Rules.V2  # released name
YEAR_PPM: Final = EPOCHS_PER_YEAR * MILLION
FRACTION_BITS: Final = 192  # of fixed-point numbers: errors stay far below a base unit for any pool and pause


# -- quotes for clients -----------------------------------------------------------------------------------------------------


def endowment_quote(bytes_all_fragments: int, reference: int, decline_ppm: int) -> int:
    """The pool that pays this rent forever if storage gets cheaper by `decline_ppm` per year: n b ref 8766 / d, rounded up.

    Raises:
        InputError: without a decline, no finite pool suffices.
    """
    if decline_ppm <= 0:
        raise InputError("no endowment lasts forever unless storage gets cheaper")
    return mul_div_ceil(bytes_all_fragments * reference, YEAR_PPM, decline_ppm * RATE_DIVISOR)


def coverage_ppm(pool: int, bytes_all_fragments: int, reference: int, decline_ppm: int) -> int:
    """The pool as a share of its quote, rounded down; a million if there is nothing to pay for."""
    quote = endowment_quote(bytes_all_fragments, reference, decline_ppm)
    return pool * MILLION // quote if quote else MILLION


def epoch_cost(params: Params, contract: Contract, reference: int) -> int:
    """The cost of extending all of a contract's sponsorships by one epoch: rent, fee and repair reserve, rounded up."""
    rent = mul_div_ceil(contract.rent_bytes, min(reference, contract.price_max), RATE_DIVISOR)
    return mul_div_ceil(rent, MILLION + params.fee_ppm + params.repair_reserve_ppm, MILLION)


# -- how fast a pool is spent -----------------------------------------------------------------------------------------------


def spendable(pool: int, cost: int, epochs: int, year_share_ppm: int) -> int:
    """The amount that `epochs` epochs take from a pool, each min(cost, the yearly share of the remainder / 8766), rounded down.

    Exact while the cost is the smaller term. After that the pool shrinks geometrically; that part is rounded down by at most
    one base unit per epoch plus two, and never exceeds an epoch-by-epoch computation.
    """
    share = min(year_share_ppm, YEAR_PPM)
    at_cost = min(epochs, _epochs_at_cost(pool, cost, share))
    spent = at_cost * cost
    left = pool - spent
    if at_cost < epochs:
        spent += max(0, left - _left_at_share(left, epochs - at_cost, share))
    return spent


def _epochs_at_cost(pool: int, cost: int, share: int) -> int:
    """The number of epochs in which the pool pays the full cost: those t with cost <= share (pool - t cost) / year."""
    if cost == 0:
        return 1 << 62
    room = share * pool - cost * YEAR_PPM
    return room // (share * cost) + 1 if room >= 0 and share else 0


def _left_at_share(pool: int, epochs: int, share: int) -> int:
    """An upper bound on the remainder after `epochs` that each take their share; each rounding leaves under one unit more."""
    one = 1 << FRACTION_BITS
    keep = _power_up(mul_div_ceil(YEAR_PPM - share, one, YEAR_PPM), epochs)
    return mul_div_ceil(pool, keep, one) + epochs


def _power_up(base: int, exponent: int) -> int:
    """base^exponent in fixed point, rounded up."""
    one = 1 << FRACTION_BITS
    result = one
    while exponent:
        if exponent & 1:
            result = mul_div_ceil(result, base, one)
        base = mul_div_ceil(base, base, one)
        exponent >>= 1
    return result


# -- rules ------------------------------------------------------------------------------------------------------------------


def endow(state: State, tx: Tx, body: Endow) -> None:
    """Add to a contract's pool. Past epochs are paid first, so that new money pays only for future ones."""
    require(body.amount > 0, "nothing-to-move", "an endowment must be at least one base unit")
    _living_contract(state, body.contract)
    if state.find(ENDOWMENTS, body.contract):
        spend_due(state, body.contract)
    debit(state, tx.sender, body.amount, "endowed", contract=body.contract, detail="into the contract's endowment")
    pool = state.find(ENDOWMENTS, body.contract) or Endowment(spent_through=state.epoch)
    state.put(ENDOWMENTS, body.contract, replace(pool, pool=pool.pool + body.amount, given=pool.given + body.amount))


def spend_endowment(state: State, tx: Tx, body: SpendEndowment) -> None:
    """An epoch in which nothing was spent is still used up: its allowance does not carry over."""
    _living_contract(state, body.contract)
    require(
        state.rules < Rules.V2,
        "pays-by-itself",
        "the endowment pays automatically when the escrow cannot; there is nothing to move",
    )
    endowment = state.get(ENDOWMENTS, body.contract, "no-endowment", "endowment of contract")
    require(
        endowment.spent_through < state.epoch,
        "too-early",
        f"the endowment has already paid for every epoch before {state.epoch}; wait for that epoch to end",
    )
    spend_due(state, body.contract)


def spend_due(state: State, contract_id: bytes) -> None:
    """Move the allowance of the elapsed epochs from a contract's pool, if it has one, into its escrow.

    A cancelled contract gets nothing, since its escrow belongs to its publisher. Call this before a contract's `rent_bytes`
    change, so that each epoch is paid at its own cost.
    """
    endowment = state.find(ENDOWMENTS, contract_id)
    if endowment is None or endowment.spent_through >= state.epoch or state.rules >= Rules.V2:
        return
    contract = state.get(CONTRACTS, contract_id, "no-such-contract", "contract")
    if contract.cancelled_epoch >= 0:
        return
    epochs = state.epoch - endowment.spent_through
    cost = epoch_cost(state.params, contract, state.chain.lane(storage_role(contract.class_name)).reference)
    amount = spendable(endowment.pool, cost, epochs, state.params.spend_multiple * state.params.cost_decline_ppm)
    left = replace(endowment, pool=endowment.pool - amount, spent=endowment.spent + amount, spent_through=state.epoch)
    state.put(ENDOWMENTS, contract_id, left)
    paid_in = replace(contract, escrow=contract.escrow + amount, endowed=contract.endowed + amount)
    state.put(CONTRACTS, contract_id, paid_in)
    if amount:
        state.emit("endowment", contract=contract_id, amount=amount, detail=f"rent of {epochs} epochs, from the pool to escrow")


def return_gift(state: State, contract_id: bytes, left: int) -> int:
    """Under rules 2, return the endowment's part of an ended sponsorship's remainder to its pool; returns that amount."""
    pool, contract = state.find(ENDOWMENTS, contract_id), state.find(CONTRACTS, contract_id)
    if pool is None or contract is None:
        return 0
    amount = min(left, pool.spent - contract.endowed)  # money still in the escrow never reached the segment
    if amount:
        state.put(ENDOWMENTS, contract_id, replace(pool, pool=pool.pool + amount, spent=pool.spent - amount))
        state.emit("endowment-returned", contract=contract_id, amount=amount, detail="not used by the segment that it was for")
    return amount


def give_back(state: State, contract_id: bytes) -> None:
    """Return an ending contract's unused endowment money to the pool, since it does not belong to the publisher."""
    contract, pool = state.find(CONTRACTS, contract_id), state.find(ENDOWMENTS, contract_id)
    if contract is None or pool is None or not contract.endowed:
        return
    amount = contract.endowed
    state.put(CONTRACTS, contract_id, replace(contract, escrow=contract.escrow - amount, endowed=0))
    state.put(ENDOWMENTS, contract_id, replace(pool, pool=pool.pool + amount, spent=pool.spent - amount))
    state.emit("endowment-returned", contract=contract_id, amount=amount, detail="not used when the contract was cancelled")


def _living_contract(state: State, contract_id: bytes) -> None:
    contract = state.get(CONTRACTS, contract_id, "no-such-contract", "contract")
    if contract.cancelled_epoch >= 0:
        raise Refused("contract-cancelled", f"the contract was cancelled in epoch {contract.cancelled_epoch}")
