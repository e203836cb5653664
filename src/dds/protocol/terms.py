"""Term arithmetic on ledger entries: until when content is paid for, and what extending it requires.

An object needs certain stripes of certain segments, and is paid for until the earliest of their ends. Decides which
sponsorships to extend, which stripes to sponsor first, and the maximum cost; client/payment/executor.py sends them.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.ledger import rent
from dds.ledger.months import month_price
from dds.ledger.params import Params
from dds.ledger.records import Chain, Contract, Course, Segment, SponsorEntry
from dds.ledger.rent import Quote, quote_rent
from dds.ledger.rules.rates import missing_rent
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.money import AMOUNT_MAX, MILLION, apportion, format_tokens, mul_div_ceil
from dds.primitives.units import GIB
from dds.protocol.ledger_words import ask_text

DAY_MS: Final = 86_400_000
MONTH_MS: Final = 30 * DAY_MS  # the period for which costs are shown
PRICE_SLACK_PPM: Final = 50_000  # the price may rise this much between the quote and the payment
PUT_AGAIN: Final = "if you have the files, store them again: dds put"

Needs = Mapping[SegmentID, int]  # the stripes that one object needs, by segment: bit s for stripe s


class TermOver(UnavailableError):
    """The ledger has ended the term, and no payment can extend it. The nodes may still have the data."""


@dataclass(frozen=True, slots=True)
class Budget:
    """An account's renewal budget and the contracts that it funds. Money in base units."""

    limit: int  # for any 30 days
    balance: int
    contracts: Mapping[bytes, Contract]


@dataclass(frozen=True, slots=True)
class LedgerSnapshot:
    """A snapshot of the ledger's entries for some segments, read at about the same time.

    `contracts` are the publisher's own. `epoch` is that of the next block, even if the last block is old. `endowments` has each
    contract's endowment balance.
    """

    params: Params
    chain: Chain
    epoch: int
    contracts: Mapping[bytes, Contract]
    segments: Mapping[SegmentID, Segment | None]
    endowments: Mapping[bytes, int] = field(default_factory=dict)
    endowed: Mapping[bytes, Contract] = field(default_factory=dict)  # the keyless contracts of objects' endowments
    budget: Budget | None = None  # the publisher's; None if it never set one
    rules_epoch: int = 0  # when the present rules began; earlier epochs have no record of pins, pauses or lapses
    clock: int = 0  # the rent clock in `epoch`
    notice_epochs: int = 0  # of a release by the publisher now


@dataclass(frozen=True, slots=True)
class Step:
    """The extension of one segment. `join`: a bitmap of the stripes that `contract` does not sponsor yet."""

    segment_id: SegmentID
    contract: bytes
    epochs: int  # to add; 0 when joining, since the number is known only afterwards
    join: int
    cost: Quote  # at most
    price: int = 0  # per MiB-epoch, at most


@dataclass(frozen=True, slots=True)
class Wish:
    """What all objects together need from a segment. `contract` joins if none of the publisher's contracts pays for it."""

    stripes: int
    end_epoch: int
    contract: bytes


def epoch_begins_ms(params: Params, epoch: int) -> int:
    """When an epoch begins, in Unix milliseconds."""
    return params.genesis_ms + epoch * params.epoch_ms


def paid_until_ms(params: Params, end_epoch: int) -> int:
    """When a term ends whose first unpaid epoch is `end_epoch`, in Unix milliseconds."""
    return epoch_begins_ms(params, end_epoch)


# -- ends of terms ----------------------------------------------------------------------------------------------------------


def end_of(books: LedgerSnapshot, entry: SponsorEntry) -> int:
    """A sponsor's first unpaid epoch. A cancelled contract's may end at once, until the ledger has given them notice."""
    contract = books.contracts.get(entry.contract)
    if contract is None or contract.cancelled_epoch < 0 or entry.is_cancelled or books.endowments.get(entry.contract):
        return entry.end_epoch
    return min(entry.end_epoch, max(entry.start_epoch, contract.cancelled_epoch) + 1)


def is_cancelled(books: LedgerSnapshot, entry: SponsorEntry) -> bool:
    """Whether the publisher has cancelled this sponsorship's contract, even if a later put has opened it again."""
    return entry.is_cancelled or (entry.contract in books.contracts and books.contracts[entry.contract].cancelled_epoch >= 0)


def content_end(books: LedgerSnapshot, needs: Needs) -> int | None:
    """The first epoch in which an object is not fully paid; None if part of it is no longer on the ledger."""
    ends = [_segment_end(books, books.segments.get(segment_id), stripes) for segment_id, stripes in needs.items()]
    known = [end for end in ends if end is not None]
    return min(known) if known and len(known) == len(ends) else None


def own_end(books: LedgerSnapshot, needs: Needs) -> int | None:
    """Like `content_end`, but counting only the publisher's payments; None if only others pay for some part."""
    ends = [_segment_end(books, books.segments.get(segment_id), stripes, others=False) for segment_id, stripes in needs.items()]
    known = [end for end in ends if end is not None]
    return min(known) if known and len(known) == len(ends) else None


def _segment_end(books: LedgerSnapshot, segment: Segment | None, stripes: int, *, others: bool = True) -> int | None:
    """The earliest end among these stripes.

    The publisher's own sponsorships take precedence, since others may leave. Ended ones count last, and only with `others`.
    """
    if segment is None or stripes & segment.released:
        return None
    ends: list[int] = []
    payers = [(end_of(books, entry), entry.contract in books.contracts, entry.stripes) for entry in segment.sponsors]
    for end, is_own, paid in sorted(payers, key=lambda each: (each[0] <= books.epoch, not each[1], -each[0])):
        if stripes & paid and (others or (is_own and end > books.epoch)):
            ends.append(end)
            stripes &= ~paid
    return None if stripes or not ends else min(ends)


def is_unpaid(books: LedgerSnapshot, segment_id: SegmentID) -> bool:
    """Whether no sponsor pays for the segment any more."""
    segment = books.segments.get(segment_id)
    return segment is None or all(end_of(books, entry) <= books.epoch for entry in segment.sponsors)


def is_released(books: LedgerSnapshot, needs: Needs) -> bool:
    """Whether the publisher has stopped paying for any of these segments."""
    return any(
        entry.course == Course.LEAVING and entry.contract in books.contracts
        for segment_id in needs
        if (segment := books.segments.get(segment_id)) is not None
        for entry in segment.sponsors
    )


def _is_living(books: LedgerSnapshot, entry: SponsorEntry) -> bool:
    """Whether the sponsorship can still be extended: the ledger ends it when the epoch after its last is closed."""
    return end_of(books, entry) >= books.epoch


# -- extending terms --------------------------------------------------------------------------------------------------------


def plan_segment(books: LedgerSnapshot, segment_id: SegmentID, wish: Wish) -> Step | None:
    """The step that pays for a segment as wished; None if it is already paid.

    Raises:
        TermOver: it can no longer be renewed.
        UnavailableError: this contract cannot renew it.
    """
    segment = books.segments.get(segment_id)
    living = [] if segment is None else [entry for entry in segment.sponsors if _is_living(books, entry)]
    covered = 0
    for entry in living:
        covered |= entry.stripes
    if segment is None or wish.stripes & (segment.released | ~covered):
        raise TermOver("its term has ended", hint=PUT_AGAIN)
    own = [entry for entry in living if _pays(books, entry.contract)]
    whole = [entry for entry in own if not wish.stripes & ~entry.stripes]
    return _prepaying(books, segment_id, segment, whole or own, wish)


def _pays(books: LedgerSnapshot, contract_id: bytes) -> bool:
    contract = books.contracts.get(contract_id)
    return contract is not None and contract.cancelled_epoch < 0


def _prepaying(
    books: LedgerSnapshot, segment_id: SegmentID, segment: Segment, own: Sequence[SponsorEntry], wish: Wish
) -> Step | None:
    """One payment adds the missing stripes and time to the publisher's longest sponsorship.

    A released one counts last, and is taken back even if its notice outlasts the wish: it would not be renewed.
    """
    begins = books.epoch + 1
    new = SponsorEntry(wish.contract, 0, 0, begins, begins, 0, 0)
    entry = max(own, key=lambda each: (each.course != Course.LEAVING, each.prepaid_end), default=new)
    missing = wish.stripes & ~entry.stripes
    if not missing and entry.end_epoch >= wish.end_epoch and entry.course != Course.LEAVING:
        return None
    _require_paying(books, entry.contract)
    end = max(wish.end_epoch, entry.end_epoch, entry.start_epoch + 1, begins)
    epochs = 0 if missing else end - entry.end_epoch
    if rent.is_prepaid(entry, wish.stripes, end):  # whatever the price has become
        cost = quote_rent(books.params, missing_rent(segment, entry, end))
        return Step(segment_id, entry.contract, epochs, 0, cost, price=entry.price)
    cost = _cost(books, segment, entry, entry.stripes | missing, end)
    return Step(segment_id, entry.contract, epochs, missing, cost, price=_price(books, segment, entry))


def _require_paying(books: LedgerSnapshot, contract_id: bytes) -> None:
    if not _pays(books, contract_id):
        raise UnavailableError(
            "part of it is paid for only by other publishers, and you have no contract to sponsor it with", hint=PUT_AGAIN
        )


def _price(books: LedgerSnapshot, segment: Segment, entry: SponsorEntry) -> int:
    """The highest price that an extension may be charged.

    Raises:
        UnavailableError: the price is above the contract's limit.
    """
    price = books.chain.lane(segment.role).price
    limit = books.contracts[entry.contract].price_max
    if segment.room is not None:  # it costs little, and objects are lost without it
        limit = AMOUNT_MAX
    if price > limit:
        raise above_limit(books.params, books.contracts[entry.contract], price)
    return min(limit, mul_div_ceil(price, MILLION + PRICE_SLACK_PPM, MILLION))


def above_limit(params: Params, contract: Contract, price: int) -> UnavailableError:
    """For a price that the contract does not pay."""
    suggested = format_tokens(month_price(2 * price, GIB << 10, params))
    return UnavailableError(
        f"the price is {ask_text(price, params)}, above your limit for renewals of {ask_text(contract.price_max, params)}",
        hint=f"dds contract set {contract.class_name} --price-max '{suggested}'",
    )


def _cost(books: LedgerSnapshot, segment: Segment, entry: SponsorEntry, stripes: int, end: int) -> Quote:
    """The most that the ledger charges to pay `stripes` until `end`, assuming holders earned every unsettled epoch."""
    price = _price(books, segment, entry)
    return quote_rent(books.params, rent.more_time(segment, entry, stripes, end, price)[0])


def wishes(contents: Iterable[tuple[Needs, int, bytes]]) -> dict[SegmentID, Wish]:
    """Combine the objects' (needs, wanted end, contract) per segment: the union of the stripes and the latest end."""
    found: dict[SegmentID, Wish] = {}
    for needs, end, contract in contents:
        for segment_id, stripes in needs.items():
            other = found.get(segment_id, Wish(0, 0, contract))
            found[segment_id] = Wish(other.stripes | stripes, max(other.end_epoch, end), other.contract)
    return found


# -- costs and refunds ------------------------------------------------------------------------------------------------------


def month_rents(books: LedgerSnapshot, contents: Sequence[Needs], sizes: Sequence[int] = ()) -> list[int]:
    """Each object's cost for 30 days, in base units and including the fee.

    A shared stripe is split among its objects, by their mean bytes in a stripe if `sizes` are given. A paid stripe that none
    needs (a sponsorship never shrinks) is split among all objects in its segment, so the costs add up to what is paid.
    """
    spans = [max(1, sum(stripes.bit_count() for stripes in needs.values())) for needs in contents]
    weights = [size // span for size, span in zip(sizes or [0] * len(spans), spans, strict=True)]
    users: dict[SegmentID, list[int]] = {}
    for at, needs in enumerate(contents):
        for segment_id in needs:
            users.setdefault(segment_id, []).append(at)
    costs = [0] * len(contents)
    epochs = max(1, MONTH_MS // books.params.epoch_ms)
    for segment_id, all_users in users.items():
        segment = books.segments.get(segment_id)
        own = [] if segment is None else [entry for entry in segment.sponsors if entry.contract in books.contracts]
        if segment is None or not own:
            continue
        price = max(entry.price for entry in own)
        for stripe, run in rent.shapes(segment.stripes):
            if any(entry.stripes >> stripe & 1 for entry in own):
                cost = rent.rent(run.slot_bytes * (run.k + run.m), price, epochs)
                sharing = [at for at in all_users if contents[at][segment_id] >> stripe & 1] or all_users
                for at, share in zip(sharing, apportion(cost, [weights[at] for at in sharing]), strict=True):
                    costs[at] += share
    return [mul_div_ceil(cost, MILLION + books.params.fee_ppm, MILLION) for cost in costs]


def last_epoch_end(books: LedgerSnapshot, entry: SponsorEntry) -> int:
    """The end epoch of a sponsorship that is released now: it pays for the present epoch or its first one, and the notice."""
    if entry.has_notice:
        return entry.end_epoch
    return min(end_of(books, entry), max(entry.start_epoch, books.epoch) + 1 + books.notice_epochs)


def refund(books: LedgerSnapshot, segment: Segment, entry: SponsorEntry) -> int:
    """The estimated refund for releasing a sponsorship now, in base units; its last epochs are charged in full."""
    size = rent.sponsored_bytes(segment.stripes, entry.stripes)
    due = rent.rent(size, entry.price, max(0, last_epoch_end(books, entry) - segment.charged))
    return max(0, entry.prepaid - due) + entry.reserve
