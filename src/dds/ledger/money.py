"""Money transfers between balances. Only emission creates money, and only burning destroys it.

An account's balance changes only through `credit`, `credit_root` and `debit`, which emit an event. Any other is a record field
that its rule changes next to the call here. `PURSES` lists them all, and `held` sums them; the sum must equal genesis + minted
- burned (docs/spec/ledger.md, "Conservation").
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec.structs import replace

from dds.ledger.faults import require
from dds.ledger.heirs import last_heir, working_key
from dds.ledger.key_records import HeldRefunds
from dds.ledger.read_records import ReadOffers
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    CONTRACTS,
    DEPOSITS,
    ENDOWMENTS,
    HELD_REFUNDS,
    MOVE_BUDGETS,
    NODES,
    OPERATORS,
    READ_OFFERS,
    RENT,
    REPLACED,
    SEGMENTS,
    Account,
    Chain,
    Contract,
    DepositEntry,
    Endowment,
    MoveBudget,
    Node,
    Operator,
    Rent,
    Segment,
)
from dds.ledger.replaced_records import Replaced
from dds.ledger.state import State
from dds.primitives.money import format_tokens


def balance(state: State, account: bytes) -> int:
    found = state.find(ACCOUNTS, account)
    return found.balance if found else 0


def credit(state: State, account: bytes, amount: int, name: str, **fields: Any) -> None:
    """Add money to an account or its heir, creating it if necessary. `fields` go into the event."""
    _add(state, last_heir(state, account), amount, name, **fields)


def credit_root(state: State, account: bytes, amount: int, name: str, **fields: Any) -> None:
    """Like `credit`, for money that a thief must not get: a working key's goes to its root, and stays there."""
    key = working_key(state, account)
    _add(state, account if key is None else key.root, amount, name, **fields)


def _add(state: State, account: bytes, amount: int, name: str, **fields: Any) -> None:
    assert amount >= 0
    if amount:
        found = state.find(ACCOUNTS, account) or Account()
        state.put(ACCOUNTS, account, replace(found, balance=found.balance + amount))
        state.emit(name, account=account, delta=amount, **fields)


def debit(state: State, account: bytes, amount: int, name: str, **fields: Any) -> None:
    """Take money from an account; raises Refused if its balance is too low."""
    assert amount >= 0
    if amount:
        has = balance(state, account)
        require(
            has >= amount, "insufficient-balance", f"the account has {format_tokens(has)}, {format_tokens(amount)} are needed"
        )
        found = state.find(ACCOUNTS, account) or Account()
        state.put(ACCOUNTS, account, replace(found, balance=has - amount))
        state.emit(name, account=account, delta=-amount, **fields)


def burn(state: State, amount: int, name: str, **fields: Any) -> None:
    """Destroy money that the caller has taken from a balance."""
    if amount:
        state.set_chain(burned=state.chain.burned + amount)
        state.emit(name, amount=amount, **fields)


def mint(state: State, account: bytes, amount: int, name: str, **fields: Any) -> None:
    """Create money; the caller must keep `amount` within the emission budget."""
    chain = state.chain
    assert 0 <= amount <= chain.emission_budget
    if amount:
        state.set_chain(minted=chain.minted + amount, emission_budget=chain.emission_budget - amount)
        credit(state, account, amount, name, **fields)


def _operator(operator: Operator) -> int:
    return operator.bond + sum(part.amount for part in operator.unbonding)


def _segment(segment: Segment) -> int:
    """Includes the money withheld for the segment's repairs."""
    ahead = sum(sponsor.prepaid + sponsor.reserve + sponsor.aid for sponsor in segment.sponsors)
    return ahead + sum(lost.withheld for lost in segment.lost)


def _account(account: Account) -> int:
    return account.balance


def _node(node: Node) -> int:
    return node.pool_free + node.pool_locked


def _contract(contract: Contract) -> int:
    return contract.escrow


def _endowment(endowment: Endowment) -> int:
    return endowment.pool


def _move_budget(budget: MoveBudget) -> int:
    return budget.pool


def _deposit(deposit: DepositEntry) -> int:
    return deposit.amount + deposit.leaving


def _read_offers(entry: ReadOffers) -> int:
    return sum(offer.left for offer in entry.offers)


def _replaced(entry: Replaced) -> int:
    return sum(each.held for each in entry.encodings)


def _held_refunds(entry: HeldRefunds) -> int:
    return entry.total


def _chain(chain: Chain) -> int:
    return chain.treasury + chain.repair_reserve


def _rent(rent: Rent) -> int:
    return rent.between


PURSES: Final[dict[bytes, tuple[str, Callable[[Any], int]]]] = {
    ACCOUNTS.prefix: ("accounts", _account),
    OPERATORS.prefix: ("bonds", _operator),
    NODES.prefix: ("collateral pools", _node),
    CONTRACTS.prefix: ("escrow", _contract),
    SEGMENTS.prefix: ("prepaid rent", _segment),
    REPLACED.prefix: ("prepaid rent", _replaced),
    HELD_REFUNDS.prefix: ("held refunds", _held_refunds),
    ENDOWMENTS.prefix: ("endowments", _endowment),
    MOVE_BUDGETS.prefix: ("tiering budgets", _move_budget),
    DEPOSITS.prefix: ("retrieval deposits", _deposit),
    READ_OFFERS.prefix: ("sponsored reads", _read_offers),
    CHAIN.prefix: ("treasury and repair reserve", _chain),
    RENT.prefix: ("rent on its way", _rent),
}


def held(entries: Iterable[tuple[bytes, Any]]) -> dict[str, int]:
    """Sum the money by kind of balance, over all (key, record) pairs of a state."""
    sums = {name: 0 for name, _ in PURSES.values()}
    for key, record in entries:
        purse = PURSES.get(key[:1])
        if purse is not None:
            sums[purse[0]] += purse[1](record)
    return sums


def owed_to_all(chain: Chain) -> int:
    """The required sum of all balances."""
    return chain.genesis_supply + chain.minted - chain.burned
