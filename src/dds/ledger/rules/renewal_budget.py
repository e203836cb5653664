"""An account's standing order to renew whatever its contracts sponsor, within a limit for any 30 days.

The budget holds no money. When neither escrow nor endowment renews a sponsorship, renewal.py asks whether the account pays.
Large segments leave a little of the balance and of the limit untouched, so that the heads, logs and indexes through which
content is found outlive it when money runs out. Source: docs/spec/lifetime.md, "The renewal budget".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import money
from dds.ledger.months import month_epochs, month_price, recent
from dds.ledger.params import Params
from dds.ledger.records import RENEWAL_BUDGETS, Contract, RenewalBudget, Segment
from dds.ledger.rent import sponsored_bytes
from dds.ledger.state import State
from dds.primitives.money import format_tokens
from dds.primitives.units import GIB, MIB
from dds.wire.ledger import SetRenewalBudget, Tx

DAYS: Final = 30  # of the window; payments of one day are recorded together
SMALL_BYTES_MAX: Final = 16 * MIB  # of fragments: a segment this small may be part of a catalog or an index
MARGIN_BYTES: Final = GIB  # a month's rent for this much is kept for rooms, and as much again for small segments
MARGIN_PART: Final = 16  # but each margin is at most 1/16 of the limit


def set_renewal_budget(state: State, tx: Tx, body: SetRenewalBudget) -> None:
    """Payments of the last 30 days count against the new limit too."""
    before = state.find(RENEWAL_BUDGETS, tx.sender) or RenewalBudget()
    state.put(RENEWAL_BUDGETS, tx.sender, replace(before, limit=body.limit))
    detail = f"at most {format_tokens(body.limit)} in 30 days" if body.limit else "off"
    state.emit("renewal-budget", account=tx.sender, detail=detail)


def term_epochs(params: Params, contract: Contract) -> int:
    """The term that the budget buys per renewal. A longer one would not fit a monthly limit."""
    return min(contract.term_epochs, window_epochs(params))


def window_epochs(params: Params) -> int:
    """The longest that a payment counts against the limit."""
    return month_epochs(params) + _day_epochs(params)


def margin(params: Params, limit: int, price: int) -> int:
    return min(month_price(price, MARGIN_BYTES, params), limit // MARGIN_PART)


def draw(state: State, account: bytes, amount: int, segment: Segment, stripes: int, /, **about: bytes) -> bool:
    """Take `amount` from the account if its budget allows that for these stripes. The caller distributes the money."""
    budget, params, now = state.find(RENEWAL_BUDGETS, account), state.params, state.epoch
    if budget is None or not budget.limit:
        return False
    paid = recent(params, budget, now)
    available = min(money.balance(state, account), budget.limit - sum(each for _, each in paid))
    margins = 0 if segment.room else 1 if sponsored_bytes(segment.stripes, stripes) <= SMALL_BYTES_MAX else 2
    if amount + margins * margin(params, budget.limit, state.chain.lane(segment.role).price) > available:
        return False
    money.debit(state, account, amount, "budget-renewal", **about)
    is_same_day = bool(paid) and paid[-1][0] // _day_epochs(params) == now // _day_epochs(params)
    today = now, amount + (paid.pop()[1] if is_same_day else 0)
    state.put(RENEWAL_BUDGETS, account, replace(budget, paid=(*paid, today)))
    return True


def _day_epochs(params: Params) -> int:
    return max(1, month_epochs(params) // DAYS)
