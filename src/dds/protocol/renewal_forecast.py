"""Forecasts how long the ledger will renew content from escrows, endowments and the publisher's renewal budget.

The result is an estimate and must be presented as one: it assumes today's price, the present segments, and no other payments.
It counts whole terms in the order in which they fall due, up to the first that the money does not cover. Segments that the
caller does not know are assumed to fall due at the worst time, so the forecast errs on the short side.
Source: docs/spec/lifetime.md, "Stored until".
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from msgspec.structs import replace as replace_fields

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import Chain, Contract, Course, Segment, SponsorEntry
from dds.ledger.rent import quote_rent
from dds.ledger.rules import renewal_budget
from dds.ledger.rules.renewal import SPREAD, renewal_epochs
from dds.placement.roles import storage_role
from dds.primitives.ids import SegmentID
from dds.protocol.terms import Budget, LedgerSnapshot
from dds.wire.ledger import EPOCH_MAX

ROUNDING_UNITS: Final = 4  # the most by which rounding raises one renewal's cost
SHORTFALL_STEPS: Final = 60  # in which a shortfall is searched for; it is dated to the start of its step
_Known = tuple[bytes, Segment, SponsorEntry]  # a contract's segment, and its sponsor entry there


@dataclass(frozen=True, slots=True)
class Due:
    """A sponsorship that the ledger renews automatically. Money in base units."""

    segment_id: bytes
    end_epoch: int
    epochs: int  # per renewal
    next_cost: int
    later_cost: int  # of each later renewal, which needs no new repair reserve

    def renewals(self, before: int) -> int:
        """The number of renewals that fall due before that epoch."""
        return max(0, -(-(before - self.end_epoch) // self.epochs))

    def cost(self, renewals: int) -> int:
        return renewals and self.next_cost + (renewals - 1) * self.later_cost


@dataclass(frozen=True, slots=True)
class _Bill:
    """The cost of one contract's renewals from epoch `now` on."""

    dues: Sequence[Due]
    now: int
    term_epochs: int
    unknown: rent.Quote  # one term of the segments that are not among the dues

    def unknown_cost(self, epochs: int) -> int:
        """The most that the unknown segments cost in any span of `epochs`."""
        term, each = self.term_epochs, self.unknown.rent + self.unknown.fee
        bought = term + term // SPREAD + (epochs if epochs > term else 0)
        return -(-(each * bought + self.unknown.reserve * (term + term // SPREAD)) // term) if epochs > 0 else 0

    def cost(self, before: int) -> int:
        return sum(due.cost(due.renewals(before)) for due in self.dues) + self.unknown_cost(before - self.now)

    def ends(self, before: int) -> dict[bytes, int]:
        return {due.segment_id: min(EPOCH_MAX, due.end_epoch + due.renewals(before) * due.epochs) for due in self.dues}


@dataclass(frozen=True, slots=True)
class Outlook:
    """The forecast for a contract's content after its current terms."""

    ends: Mapping[bytes, int]  # by segment: roughly the first unpaid epoch
    lacks: int  # the escrow's shortfall for renewing everything once more

    @property
    def first_end(self) -> int | None:
        """The earliest end; None if the contract has no renewable segments."""
        return min(self.ends.values(), default=None)


def outlook(
    params: Params,
    chain: Chain,
    contract: Contract,
    identifier: bytes,
    segments: Iterable[tuple[bytes, Segment | None]],
    pool: int = 0,
) -> Outlook:
    """Forecast a contract. `segments`: by id, with ends in epochs. `pool`: the balance of the contract's endowment."""
    known = _known(identifier, segments)
    price = chain.lane(storage_role(contract.class_name)).price
    is_renewing = contract.renews and contract.cancelled_epoch < 0 and price <= contract.price_max
    free = max(0, contract.escrow - contract.reserved)
    bill = _bill(params, chain, contract, known, contract.term_epochs, chain.epoch)
    lacks = sum(due.next_cost for due in bill.dues) + bill.unknown_cost(1) - free
    for money in (free if is_renewing else 0, pool):
        ends = bill.ends(_horizon([bill], money))
        bill = replace(bill, dues=[replace(due, end_epoch=ends[due.segment_id]) for due in bill.dues])
    return Outlook(bill.ends(0), max(0, lacks))


def _known(contract: bytes, segments: Iterable[tuple[bytes, Segment | None]]) -> list[_Known]:
    return [
        (segment_id, segment, entry)
        for segment_id, segment in segments
        if segment is not None
        for entry in segment.sponsors
        if entry.contract == contract
    ]


def _bill(params: Params, chain: Chain, contract: Contract, known: Sequence[_Known], term_epochs: int, now: int) -> _Bill:
    dues, unknown_bytes = [], contract.rent_bytes
    unknown_leaving = contract.leaving_bytes
    for segment_id, segment, entry in known:
        size, price = rent.sponsored_bytes(segment.stripes, entry.stripes), chain.lane(segment.role).price
        unknown_bytes -= size
        unknown_leaving -= size if entry.has_notice else 0
        if entry.course != Course.LEAVING:
            epochs = renewal_epochs(segment_id, term_epochs)
            cost = quote_rent(params, rent.rent(size, rent.price_of(segment, entry, price), epochs))
            later = cost.rent + cost.fee
            dues.append(Due(segment_id, entry.end_epoch, epochs, later + max(0, cost.reserve - entry.reserve), later))
    unknown_bytes -= max(0, unknown_leaving)
    unknown = rent.rent(max(0, unknown_bytes), chain.lane(storage_role(contract.class_name)).price, term_epochs)
    rounding = max(0, contract.staying_segments - sum(not entry.has_notice for _, _, entry in known)) * ROUNDING_UNITS
    return _Bill(dues, now, term_epochs, quote_rent(params, unknown + rounding))


def _horizon(bills: Sequence[_Bill], money: int) -> int:
    """The epoch before which the money pays for every renewal."""
    if money <= 0:
        return 0
    return bisect_right(range(1, EPOCH_MAX), money, key=lambda before: sum(bill.cost(before) for bill in bills))


def epochs_renewed(params: Params, contract: Contract, price: int, money: int) -> int | None:
    """How many epochs `money` renews everything that a contract pays for; None if it pays for nothing."""
    cost = quote_rent(params, rent.rent(contract.staying_bytes, price, contract.term_epochs))
    return money * contract.term_epochs // (cost.rent + cost.fee) if cost.rent else None


# -- the renewal budget -----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class BudgetOutlook:
    """Money in base units."""

    limit_needed: int  # with a lower limit some renewal may be refused, so nothing is forecast
    horizon: int  # the balance pays for every renewal before this epoch
    ends: Mapping[bytes, Mapping[bytes, int]]  # by contract and segment, as in Outlook


def held_back(books: LedgerSnapshot, budget: Budget) -> int:
    """The part of the balance that renews only addresses, logs and small segments. No forecast counts on it."""
    return 2 * renewal_budget.margin(books.params, budget.limit, max(lane.price for lane in books.chain.lanes))


def _budget_bills(books: LedgerSnapshot, budget: Budget) -> dict[bytes, _Bill]:
    params, chain = books.params, books.chain
    return {
        name: _bill(
            params, chain, each, _known(name, books.segments.items()), renewal_budget.term_epochs(params, each), books.epoch
        )
        for name, each in budget.contracts.items()
        if each.renews and each.cancelled_epoch < 0
    }


def budget_outlook(books: LedgerSnapshot, budget: Budget) -> BudgetOutlook:
    params, chain, window = books.params, books.chain, renewal_budget.window_epochs(books.params)
    bills = _budget_bills(books, budget)
    busiest = sum(
        sum(due.cost(-(-window // due.epochs)) for due in bill.dues) + bill.unknown_cost(window) for bill in bills.values()
    )
    price = max(lane.price for lane in chain.lanes)
    needed = busiest + 2 * renewal_budget.margin(params, max(budget.limit, 2 * busiest), price)
    money = budget.balance - held_back(books, budget)
    horizon = _horizon(list(bills.values()), money) if budget.limit >= max(1, needed) else 0
    return BudgetOutlook(needed, horizon, {name: bill.ends(horizon) for name, bill in bills.items()})


# -- objects ----------------------------------------------------------------------------------------------------------------


def after_renewals(books: LedgerSnapshot) -> LedgerSnapshot:
    """The ledger state after all affordable renewals; its `content_end` estimates how long an object is kept.

    An object's endowment counts like the publisher's own contracts, since nobody can cancel it.
    """
    payers, chain = {**books.contracts, **books.endowed}, replace_fields(books.chain, epoch=books.epoch)
    paid_by: dict[bytes, dict[bytes, Segment]] = {name: {} for name in payers}
    for segment_id, segment in books.segments.items():
        for entry in () if segment is None else segment.sponsors:
            if segment is not None and entry.contract in payers:
                paid_by[entry.contract][segment_id] = segment
    ends = {
        name: outlook(books.params, chain, each, name, paid_by[name].items(), books.endowments.get(name, 0)).ends
        for name, each in payers.items()
    }
    books = with_ends(replace(books, contracts=payers), ends)
    return books if books.budget is None else with_ends(books, budget_outlook(books, books.budget).ends)


def first_shortfall(books: LedgerSnapshot, income: int, epochs: int) -> int | None:
    """When a renewal of the publisher's first lacks money, if that is within `epochs`. The budget's limit is not considered.

    `income` reaches the account in each epoch, and only a budget can spend it.
    """
    ahead, now, budget = after_renewals(replace(books, budget=None)), books.epoch, books.budget
    if budget is None or not budget.limit:
        chain = replace_fields(books.chain, epoch=now)
        bills = [
            _bill(books.params, chain, each, _known(name, ahead.segments.items()), each.term_epochs, now)
            for name, each in books.contracts.items()
            if each.renews and each.cancelled_epoch < 0
        ]
        return min((due.end_epoch for bill in bills for due in bill.dues if due.end_epoch < now + epochs), default=None)
    bills = list(_budget_bills(ahead, budget).values())
    money, step = budget.balance - held_back(books, budget), max(1, epochs // SHORTFALL_STEPS)
    for epoch in range(now, now + epochs, step):
        if sum(bill.cost(epoch + step) for bill in bills) > max(0, money + income * (epoch - now)):
            return epoch
    return None


def with_ends(books: LedgerSnapshot, ends: Mapping[bytes, Mapping[bytes, int]]) -> LedgerSnapshot:
    segments = dict(books.segments)
    for contract, by_segment in ends.items():
        for segment_id, end in by_segment.items():
            segment = segments[SegmentID(segment_id)]
            assert segment is not None, "it has an end"
            sponsors = (replace_fields(each, end_epoch=end) if each.contract == contract else each for each in segment.sponsors)
            segments[SegmentID(segment_id)] = replace_fields(segment, sponsors=tuple(sponsors))
    return replace(books, segments=segments)


def in_grace(books: LedgerSnapshot, needs: Mapping[SegmentID, int]) -> bool:
    """Whether part of an object is now paid only from its repair reserve."""
    return any(
        entry.course == Course.GRACE and entry.contract in books.contracts and entry.stripes & stripes
        for segment_id, stripes in needs.items()
        if (segment := books.segments.get(segment_id)) is not None
        for entry in segment.sponsors
    )
