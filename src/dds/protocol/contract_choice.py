"""Which of a publisher's contracts renews new data, and what that does to the dates of its other objects. No I/O.

A contract does not decide a geometry. So all default geometries share one, and a new version or a moved segment stays with
the money that renewed the old one. Source: docs/spec/lifetime.md, "Which contract renews".
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dds.erasure.geometry import SHARES_CONTRACT, default_contracts
from dds.ledger.params import Params
from dds.ledger.records import Contract
from dds.primitives.money import short_tokens
from dds.protocol.renewal_forecast import budget_outlook, epochs_renewed, held_back, with_ends
from dds.protocol.terms import DAY_MS, LedgerSnapshot

DEFAULT_NAMES: Final = frozenset(default_contracts())
FORESEEABLE_DAYS: Final = 200 * 365  # listings show no date beyond this
NOTICED_PART: Final = 50  # a payment is said to shorten renewals if it takes more than 1/N of their time
DAYS_SHOWN_MAX: Final = 2 * 365  # longer times are given in years


@dataclass(frozen=True, slots=True)
class Funds:
    """The money that renews a publisher's objects, in base units."""

    params: Params = field(default_factory=Params)
    price: int = 0  # today's, per MiB-epoch
    contracts: Mapping[bytes, Contract] = field(default_factory=dict)  # not cancelled
    endowments: Mapping[bytes, int] = field(default_factory=dict)
    budgeted: LedgerSnapshot | None = None  # with the renewal budget, if that is on; it has no segments

    def money(self, identifier: bytes) -> int:
        contract = self.contracts[identifier]
        is_renewing = contract.renews and self.price <= contract.price_max
        return (contract.escrow - contract.reserved if is_renewing else 0) + self.endowments.get(identifier, 0)

    def is_funded(self, identifier: bytes) -> bool:
        """Whether it renews all its content at least once. What earlier puts have left in an escrow does not."""
        contract = self.contracts[identifier]
        epochs = epochs_renewed(self.params, contract, self.price, self.money(identifier))
        return self.money(identifier) > 0 and (epochs is None or epochs >= contract.term_epochs)

    def alike(self, class_name: str) -> list[bytes]:
        names = DEFAULT_NAMES if class_name in DEFAULT_NAMES else {class_name}
        return [identifier for identifier, each in self.contracts.items() if each.class_name in names]


def choose_contract(funds: Funds, class_name: str, former: Collection[bytes] = ()) -> bytes | None:
    """The contract for data of this class; None if one must be opened. `former`: those that pay for what it replaces."""

    def preference(identifier: bytes) -> tuple[bool, bool, bool, int, int]:
        contract = funds.contracts[identifier]
        is_named = contract.class_name == class_name
        return funds.is_funded(identifier), identifier in former, is_named, funds.money(identifier), contract.rent_bytes

    paying = [each for each in former if each in funds.contracts]
    if shares := [each for each in paying if funds.contracts[each].class_name == SHARES_CONTRACT]:
        return shares[0]  # any other would renew it
    followed = [each for each in paying if funds.is_funded(each)]
    return max([*funds.alike(class_name), *followed], key=preference, default=None)


def as_good(funds: Funds, chosen: bytes) -> list[bytes]:
    """The contracts whose sponsorship of reused data is extended, instead of paying for it again under `chosen`."""
    if chosen not in funds.contracts:
        return []
    alike = funds.alike(funds.contracts[chosen].class_name)
    return [each for each in alike if funds.is_funded(each) or not funds.is_funded(chosen)]


def shortening(funds: Funds, chosen: bytes, stored_bytes: int, cost: int) -> str:
    """A sentence for the quote if a put may make other objects end earlier, because the same money will renew it too."""
    contract = funds.contracts.get(chosen)
    money = 0 if contract is None else funds.money(chosen)
    sharing = [] if contract is None else [contract]
    balance = 0
    if (books := funds.budgeted) is not None and books.budget is not None:
        if stored_bytes and (excess := _outgrowing(books, chosen, stored_bytes)):
            return excess
        balance = max(0, books.budget.balance - held_back(books, books.budget))
    if balance:
        sharing = [each for each in funds.contracts.values() if each.renews or each is contract]
    others = sum(each.staying_bytes for each in sharing)
    if not (stored_bytes and others and money + balance):
        return ""

    def days(size: int, amount: int) -> int:
        epochs = epochs_renewed(funds.params, replace(sharing[0], rent_bytes=size, leaving_bytes=0), funds.price, amount)
        return (epochs or 0) * funds.params.epoch_ms // DAY_MS

    before = days(others, money + balance)
    after = days(others + stored_bytes, money + max(0, balance - cost))
    if after >= FORESEEABLE_DAYS:
        return ""
    return f"other objects may end earlier, because the money that renews them will renew this one too{_change(before, after)}"


def _outgrowing(books: LedgerSnapshot, chosen: bytes, stored_bytes: int) -> str:
    """A sentence if the budget's limit may not cover these bytes too: listings then count on none of its renewals."""
    assert books.budget is not None
    contracts = books.budget.contracts
    used = [each for each in contracts.values() if each.renews and each.staying_bytes]
    if not used:
        return ""
    contract = contracts.get(chosen) or replace(used[0], rent_bytes=0, leaving_bytes=0)
    grown = {**contracts, chosen: replace(contract, rent_bytes=contract.rent_bytes + stored_bytes)}
    needed = budget_outlook(books, dataclasses.replace(books.budget, contracts=grown)).limit_needed
    if needed <= books.budget.limit:
        return ""
    return (
        "other objects may end earlier, as soon as their prepaid terms do: with this one, renewals can exceed your monthly "
        f"limit; to prevent that, run: dds renew --auto '{short_tokens(2 * needed, up=True)}'"
    )


def draining(books: LedgerSnapshot, amount: int, prepaid: Mapping[bytes, Mapping[bytes, int]] | None = None) -> str:
    """A sentence if a payment leaves the renewal budget less time. `prepaid`: its new ends, by contract and segment."""
    if books.budget is None or not amount:
        return ""
    poorer = dataclasses.replace(books.budget, balance=books.budget.balance - amount)
    outlooks = budget_outlook(books, books.budget), budget_outlook(with_ends(books, prepaid or {}), poorer)
    before, after = (max(0, each.horizon - books.epoch) * books.params.epoch_ms // DAY_MS for each in outlooks)
    is_used = any(each.renews and each.staying_bytes for each in poorer.contracts.values())
    if not is_used or after >= min(FORESEEABLE_DAYS, before - before // NOTICED_PART):
        return ""
    return f"other objects may end earlier, because your account also pays for their renewals{_change(before, after)}"


def _change(before: int, after: int) -> str:
    return "" if _span(before) == _span(after) else f": it then lasts about {_span(after)} instead of {_span(before)}"


def _span(days: int) -> str:
    return f"{days // 365:,} years" if days > DAYS_SHOWN_MAX else "a day" if days == 1 else f"{days} days"
