"""Forecasts how long the ledger will renew content automatically from a contract's escrow and endowment.

The result is an estimate and must be presented as one: it assumes today's price, the contract's current segments, and no
deposits or withdrawals. It counts whole terms, earliest end first, as the ledger buys them. Segments of the contract that the
caller does not know are assumed to be paid first, so the forecast errs on the short side.
Source: docs/spec/ledger.md, "Renewing".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from msgspec.structs import replace as replace_fields

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import Chain, Contract, Course, Segment, SponsorEntry
from dds.ledger.rent import quote_rent
from dds.ledger.rules.rates import is_rated
from dds.ledger.rules.renewal import SPREAD
from dds.placement.roles import storage_role
from dds.primitives.ids import SegmentID
from dds.protocol.terms import Books
from dds.wire.ledger import EPOCH_MAX

_Known = tuple[bytes, Segment, SponsorEntry]  # a segment of a contract's, and its part in it


@dataclass(frozen=True, slots=True)
class Due:
    """A sponsorship that the ledger renews by itself. Money in base units."""

    segment_id: bytes
    end_epoch: int
    epochs: int  # that each renewal buys
    next_cost: int
    later_cost: int  # of each one after the next: the repair reserve is there then


@dataclass(frozen=True, slots=True)
class Outlook:
    """What becomes of a contract's content when its terms are over."""

    ends: Mapping[bytes, int]  # by segment: about the first epoch that nobody will have paid for
    lacks: int  # of the escrow, to renew all of it once more

    @property
    def first_end(self) -> int | None:
        """When the first of it will end; None: nothing renews, or it pays for nothing."""
        return min(self.ends.values(), default=None)


def outlook(
    params: Params,
    chain: Chain,
    contract: Contract,
    identifier: bytes,
    segments: Iterable[tuple[bytes, Segment | None]],
    pool: int = 0,
) -> Outlook:
    """`segments`: by id, with ends that are told in epochs. `pool`: of the contract's endowment."""
    known = [
        (segment_id, segment, entry)
        for segment_id, segment in segments
        if segment is not None
        for entry in segment.sponsors
        if entry.contract == identifier
    ]
    dues = sorted(_dues(params, chain, contract, known), key=lambda due: due.end_epoch)
    price = chain.lane(storage_role(contract.class_name)).price
    size = sum(rent.sponsored_bytes(segment.stripes, entry.stripes) for _, segment, entry in known)
    unknown = quote_rent(params, rent.rent(max(0, contract.rent_bytes - size), price, contract.term_epochs))
    others = unknown.rent + unknown.fee
    renewals = dict.fromkeys((due.segment_id for due in dues), 0)
    is_renewing = contract.renews and contract.cancelled_epoch < 0 and price <= contract.price_max
    free = max(0, contract.escrow - contract.reserved)
    for money in (free if is_renewing else 0, pool):
        _spend(money, dues, others, renewals)
    ends = {due.segment_id: min(EPOCH_MAX, due.end_epoch + renewals[due.segment_id] * due.epochs) for due in dues}
    wanted = sum(due.next_cost for due in dues) + others
    return Outlook(ends, max(0, wanted - free))


def _dues(params: Params, chain: Chain, contract: Contract, known: Iterable[_Known]) -> Iterator[Due]:
    for segment_id, segment, entry in known:
        if not is_rated(segment) or entry.course == Course.LEAVING:
            continue
        epochs = contract.term_epochs + int.from_bytes(segment_id[:4], "big") % (contract.term_epochs // SPREAD + 1)
        size, price = rent.sponsored_bytes(segment.stripes, entry.stripes), chain.lane(segment.role).price
        cost = quote_rent(params, rent.rent(size, rent.price_of(segment, entry, price), epochs))
        later = cost.rent + cost.fee
        yield Due(segment_id, entry.end_epoch, epochs, later + max(0, cost.reserve - entry.reserve), later)


def _spend(money: int, dues: Sequence[Due], others: int, renewals: dict[bytes, int]) -> None:
    """Count what so much money renews: each once, then all of them as often as it is enough for, then the first of them."""
    money -= others
    before = dict(renewals)
    for due in dues:
        cost = due.later_cost if renewals[due.segment_id] else due.next_cost
        if cost <= money:
            money -= cost
            renewals[due.segment_id] += 1
    each = others + sum(due.later_cost for due in dues)
    if not each or any(renewals[name] == count for name, count in before.items()):
        return
    rounds, money = divmod(money, each)
    money -= others
    for due in dues:
        is_paid = due.later_cost <= money
        money -= due.later_cost if is_paid else 0
        renewals[due.segment_id] += rounds + is_paid


def epochs_renewed(params: Params, contract: Contract, price: int, money: int) -> int | None:
    """For how long so much renews everything that a contract pays for now; None: it pays for nothing."""
    cost = quote_rent(params, rent.rent(contract.rent_bytes, price, contract.term_epochs))
    return money * contract.term_epochs // (cost.rent + cost.fee) if cost.rent else None


# -- of contents ------------------------------------------------------------------------------------------------------------


def looking_ahead(books: Books) -> Books:
    """The books as they will be when the publisher's own contracts can renew nothing more: `content_end` of them is about until
    when a content is kept."""
    segments = dict(books.segments)
    for identifier, contract in books.contracts.items():
        pool = books.endowments.get(identifier, 0)
        found = outlook(books.params, books.chain, contract, identifier, books.segments.items(), pool)
        for segment_id, end in found.ends.items():
            segment = segments[SegmentID(segment_id)]
            assert segment is not None, "it has an end"
            sponsors = tuple(
                replace_fields(each, end_epoch=end) if each.contract == identifier else each for each in segment.sponsors
            )
            segments[SegmentID(segment_id)] = replace_fields(segment, sponsors=sponsors)
    return replace(books, segments=segments)


def in_grace(books: Books, needs: Mapping[SegmentID, int]) -> bool:
    """Whether part of a content is only kept out of its repair reserve now."""
    return any(
        entry.course == Course.GRACE and entry.contract in books.contracts and entry.stripes & stripes
        for segment_id, stripes in needs.items()
        if (segment := books.segments.get(segment_id)) is not None
        for entry in segment.sponsors
    )
