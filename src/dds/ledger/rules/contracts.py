"""Opening, funding, changing and cancelling contracts.

Handles deposits into and refunds from an escrow; segments.py and sponsors.py spend it. A cancelled contract's sponsorships get
notice at the next touch of each segment. Source: docs/spec/ledger.md, "Contracts".
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.ledger import rules_11
from dds.ledger.faults import require
from dds.ledger.money import credit, debit
from dds.ledger.price_limit import NO_LIMIT, PRICE_HEADROOM
from dds.ledger.records import CONTRACTS, Contract, contract_id
from dds.ledger.refunds import refund
from dds.ledger.rules.endowments import give_back
from dds.ledger.rules.funding import find_contract, living_contract, own_contract, require_escrow
from dds.ledger.rules.reservations import sweep
from dds.ledger.state import State
from dds.placement.roles import storage_role
from dds.primitives.money import format_tokens
from dds.primitives.units import N_MAX
from dds.wire.ledger import CancelContract, OpenContract, SetContract, SetRenewing, TopUp, Tx, WithdrawEscrow


def open_contract(state: State, tx: Tx, body: OpenContract) -> None:
    """A publisher has one contract per class. Reopening a cancelled one takes back no notice that has begun."""
    identifier = contract_id(tx.sender, body.class_name)
    require(body.k + body.m <= N_MAX, "too-wide", f"k + m is {body.k + body.m}; the limit is {N_MAX}")
    old = state.find(CONTRACTS, identifier)
    if old is not None:
        require(old.cancelled_epoch >= 0, "contract-exists", f"a contract for class {body.class_name} already exists")
        if rules_11.hold(state):
            rules_11.require_reopenable(state, identifier, old)
        elif old.reserved:
            old = sweep(state, identifier, even_open=True)
            require(not old.reserved, "contract-in-use", "the cancelled contract still has reservations; cancel them")
    debit(state, tx.sender, body.deposit, "escrowed", contract=identifier, detail=f"contract of class {body.class_name} opened")
    opened = Contract(
        publisher=tx.sender,
        class_name=body.class_name,
        k=body.k,
        m=body.m,
        term_epochs=body.term_epochs,
        price_max=body.price_max,
        escrow=body.deposit,
        opened_epoch=state.epoch,
        reservations=old.reservations if old else 0,  # keeps counting, so that no reservation id repeats
        segments=old.segments if old else 0,
        rent_bytes=old.rent_bytes if old else 0,
        leaving_bytes=old.leaving_bytes if old else 0,
        leaving_segments=old.leaving_segments if old else 0,
        swept=old.swept if old else 0,
        renews=True,
    )
    # Exactly twice the price stands for no limit. A publisher who wants that limit sets it afterwards.
    price = state.chain.lane(storage_role(body.class_name)).price
    limit = NO_LIMIT if body.price_max == PRICE_HEADROOM * price else body.price_max
    state.put(CONTRACTS, identifier, replace(opened, price_max=limit))
    state.emit("contract-opened", contract=identifier, detail=body.class_name)


def set_contract(state: State, tx: Tx, body: SetContract) -> None:
    """The new terms apply to future reservations and extensions, not to time that is already paid."""
    contract = own_contract(state, body.contract, tx.sender)
    state.put(CONTRACTS, body.contract, replace(contract, term_epochs=body.term_epochs, price_max=body.price_max))
    limit = f"price at most {body.price_max} a MiB-epoch" if body.price_max != NO_LIMIT else "no price limit"
    detail = f"term {body.term_epochs} epochs, {limit}"
    state.emit("contract-changed", contract=body.contract, detail=detail)


def set_renewing(state: State, tx: Tx, body: SetRenewing) -> None:
    """Turn automatic renewal of the contract's sponsorships on or off."""
    contract = own_contract(state, body.contract, tx.sender)
    state.put(CONTRACTS, body.contract, replace(contract, renews=body.renews))
    state.emit("contract-changed", contract=body.contract, detail="renews itself" if body.renews else "does not renew itself")


def top_up(state: State, tx: Tx, body: TopUp) -> None:
    require(body.amount > 0, "nothing-to-move", "a top-up must be at least one base unit")
    contract = living_contract(state, body.contract)
    require(contract.publisher != body.contract, "no-escrow", "the endowment of a content has no escrow: endow it instead")
    debit(state, tx.sender, body.amount, "escrowed", contract=body.contract, detail="top-up")
    state.put(CONTRACTS, body.contract, replace(contract, escrow=contract.escrow + body.amount))


def withdraw_escrow(state: State, tx: Tx, body: WithdrawEscrow) -> None:
    """Money that is earmarked for reservations or came from an endowment cannot be withdrawn."""
    require(body.amount > 0, "nothing-to-move", "a withdrawal must be at least one base unit")
    contract = own_contract(state, body.contract, tx.sender)
    require_escrow(contract, body.amount)
    own = contract.escrow - contract.endowed
    require(
        body.amount <= own,
        "endowed",
        f"{format_tokens(contract.endowed)} of the escrow came from the endowment, for rent; {format_tokens(own)} are free",
    )
    state.put(CONTRACTS, body.contract, replace(contract, escrow=contract.escrow - body.amount))
    refund(state, tx.sender, body.amount, contract=body.contract, detail="withdrawn from escrow")


def cancel_contract(state: State, tx: Tx, body: CancelContract) -> None:
    """Refund the escrow at once; an endowment's part returns to its pool.

    Rent prepaid for later epochs is refunded at the end of each sponsorship's notice.
    """
    own_contract(state, body.contract, tx.sender)
    give_back(state, body.contract)
    contract = find_contract(state, body.contract)
    state.put(CONTRACTS, body.contract, replace(contract, escrow=0, cancelled_epoch=state.epoch))
    credit(state, tx.sender, contract.escrow, "refund", contract=body.contract, detail="contract cancelled")
    state.emit("contract-cancelled", contract=body.contract, detail=f"{contract.segments} segments will end")
