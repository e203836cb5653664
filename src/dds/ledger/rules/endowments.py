"""Endowments: a pool of money that pays a contract's rent for as long as it lasts.

renewal.py spends the pool. If storage gets cheaper by d per year, a pool of one year's rent / d lasts forever. d is a
parameter, not a forecast: if it is too optimistic, the pool runs out.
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
from dds.primitives.errors import InputError
from dds.primitives.money import MILLION, mul_div_ceil
from dds.wire.ledger import Endow, SpendEndowment, Tx

YEAR_PPM: Final = EPOCHS_PER_YEAR * MILLION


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


# -- rules ------------------------------------------------------------------------------------------------------------------


def endow(state: State, tx: Tx, body: Endow) -> None:
    require(body.amount > 0, "nothing-to-move", "an endowment must be at least one base unit")
    _living_contract(state, body.contract)
    debit(state, tx.sender, body.amount, "endowed", contract=body.contract, detail="into the contract's endowment")
    pool = state.find(ENDOWMENTS, body.contract) or Endowment(spent_through=state.epoch)
    state.put(ENDOWMENTS, body.contract, replace(pool, pool=pool.pool + body.amount, given=pool.given + body.amount))


def spend_endowment(state: State, tx: Tx, body: SpendEndowment) -> None:
    """Always refused. It still consumes its nonce, so it belongs to the rules."""
    _living_contract(state, body.contract)
    raise Refused("pays-by-itself", "the endowment pays automatically when the escrow cannot; there is nothing to move")


def return_gift(state: State, contract_id: bytes, left: int) -> int:
    """Return the endowment's part of an ended sponsorship's remainder to its pool; returns that amount."""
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
