"""Rules 10: which of a publisher's contracts renews new data, and what that does to the dates of its other objects. No I/O.

A contract no longer decides a geometry. So all default geometries share one, and a new version or a moved segment stays with
the money that renewed the old one. Source: docs/spec/lifetime.md, "Which contract renews".
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dds.erasure.geometry import default_contracts
from dds.ledger.params import Params
from dds.ledger.records import Contract
from dds.protocol.renewal_forecast import epochs_renewed
from dds.protocol.terms import DAY_MS

DEFAULT_NAMES: Final = frozenset(default_contracts())
FORESEEABLE_DAYS: Final = 200 * 365  # listings show no date beyond this
DAYS_SHOWN_MAX: Final = 2 * 365  # longer times are given in years


@dataclass(frozen=True, slots=True)
class Funds:
    """The money that renews a publisher's objects, in base units."""

    params: Params = field(default_factory=Params)
    price: int = 0  # today's, per MiB-epoch
    contracts: Mapping[bytes, Contract] = field(default_factory=dict)  # not cancelled
    endowments: Mapping[bytes, int] = field(default_factory=dict)
    budgeted: int = 0  # the account's balance, if a renewal budget draws on it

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

    followed = [each for each in former if each in funds.contracts and funds.is_funded(each)]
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
    if funds.budgeted:
        sharing = [each for each in funds.contracts.values() if each.renews or each is contract]
    others = sum(each.rent_bytes for each in sharing)
    if not (stored_bytes and others and money + funds.budgeted):
        return ""

    def days(size: int, amount: int) -> int:
        epochs = epochs_renewed(funds.params, replace(sharing[0], rent_bytes=size), funds.price, amount)
        return (epochs or 0) * funds.params.epoch_ms // DAY_MS

    before = days(others, money + funds.budgeted)
    after = days(others + stored_bytes, money + max(0, funds.budgeted - cost))
    if after >= FORESEEABLE_DAYS:
        return ""
    change = "" if _span(before) == _span(after) else f": it then lasts about {_span(after)} instead of {_span(before)}"
    return f"other objects may end earlier, because the money that renews them will renew this one too{change}"


def _span(days: int) -> str:
    return f"{days // 365:,} years" if days > DAYS_SHOWN_MAX else "a day" if days == 1 else f"{days} days"
