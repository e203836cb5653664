"""Term arithmetic on ledger entries: until when content is paid for, and what extending it requires.

An object needs certain stripes of certain segments, and is paid for until the earliest of their ends. Decides which
sponsorships to extend, which stripes to sponsor first, and the maximum cost; client/objects/renewal.py sends the transactions.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import Chain, Contract, Course, Holding, Segment, SponsorEntry
from dds.ledger.rent import Quote, quote_rent
from dds.ledger.rules.rates import is_rated
from dds.ledger.rules.settlement import carried
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.money import MILLION, mul_div_ceil

DAY_MS: Final = 86_400_000
MONTH_MS: Final = 30 * DAY_MS  # what costs are told for
PRICE_SLACK_PPM: Final = 50_000  # that the price may rise between the quote and the payment
PUT_AGAIN: Final = "if you have the files, store them again: dds put"

Needs = Mapping[SegmentID, int]  # of one content, by segment: bit s for stripe s


class TermOver(UnavailableError):
    """The ledger has ended it: no payment makes it longer. Its nodes may have all of it yet."""


@dataclass(frozen=True, slots=True)
class Budget:
    """An account's renewal budget, and what it has to pay for. Money in base units."""

    limit: int  # for any 30 days
    balance: int
    contracts: Mapping[bytes, Contract]


@dataclass(frozen=True, slots=True)
class Books:
    """What the ledger has of some segments, all about the same time. `contracts`: the publisher's own. `epoch`: the one that
    the next block will be in, also where the last one is long ago. `endowments`: by contract, what there is in its pool."""

    params: Params
    chain: Chain
    epoch: int
    contracts: Mapping[bytes, Contract]
    segments: Mapping[SegmentID, Segment | None]
    endowments: Mapping[bytes, int] = field(default_factory=dict)
    endowed: Mapping[bytes, Contract] = field(default_factory=dict)  # the keyless contracts of objects' endowments
    budget: Budget | None = None  # the publisher's; None: it has never set one


@dataclass(frozen=True, slots=True)
class Step:
    """One segment that is to be paid for longer. `join`: stripes (bits) that `contract` must sponsor before it is."""

    segment_id: SegmentID
    contract: bytes
    epochs: int  # more than now; 0 where it is joined: how many are missing then shows when that is done
    join: int
    cost: Quote  # at most
    term: int = 0  # that the contract must have while it joins, for it pays for its own; 0: as it is


@dataclass(frozen=True, slots=True)
class Wish:
    """What contents ask of a segment together. `contract` joins where none of the publisher's pays for it."""

    stripes: int
    end_epoch: int
    contract: bytes


def epoch_begins_ms(params: Params, epoch: int) -> int:
    """When an epoch begins, in milliseconds since 1970. What is paid until `end_epoch` is paid until that one begins."""
    return params.genesis_ms + epoch * params.epoch_ms


def paid_until_ms(params: Params, end_epoch: int) -> int:
    """The time until which something is paid whose first unpaid epoch is `end_epoch`."""
    return epoch_begins_ms(params, end_epoch)


# -- when something ends ----------------------------------------------------------------------------------------------------


def end_of(books: Books, entry: SponsorEntry) -> int:
    """The first epoch that a sponsor does not pay for; a cancelled contract ends all of its sponsorships, but those that its
    endowment goes on with."""
    contract = books.contracts.get(entry.contract)
    if contract is None or contract.cancelled_epoch < 0 or books.endowments.get(entry.contract):
        return entry.end_epoch
    return min(entry.end_epoch, max(entry.start_epoch, contract.cancelled_epoch) + 1)


def content_end(books: Books, needs: Needs) -> int | None:
    """The first epoch for which not all of a content is paid; None: part of it is on the ledger no more."""
    ends = [_segment_end(books, books.segments.get(segment_id), stripes) for segment_id, stripes in needs.items()]
    known = [end for end in ends if end is not None]
    return min(known) if known and len(known) == len(ends) else None


def own_end(books: Books, needs: Needs) -> int | None:
    """The same by what the publisher pays itself; None: for part of it only others pay."""
    ends = [_segment_end(books, books.segments.get(segment_id), stripes, others=False) for segment_id, stripes in needs.items()]
    known = [end for end in ends if end is not None]
    return min(known) if known and len(known) == len(ends) else None


def _segment_end(books: Books, segment: Segment | None, stripes: int, *, others: bool = True) -> int | None:
    """Of these stripes the earliest end. What the publisher pays itself counts before what others pay: they may leave. Who pays
    no longer counts last, and without `others` not at all."""
    if segment is None or stripes & segment.released:
        return None
    ends: list[int] = []
    payers = [(end_of(books, entry), entry.contract in books.contracts, entry.stripes) for entry in segment.sponsors]
    for end, is_own, paid in sorted(payers, key=lambda each: (each[0] <= books.epoch, not each[1], -each[0])):
        if stripes & paid and (others or (is_own and end > books.epoch)):
            ends.append(end)
            stripes &= ~paid
    return None if stripes or not ends else min(ends)


def is_unpaid(books: Books, segment_id: SegmentID) -> bool:
    """Whether nobody at all pays for a segment any more."""
    segment = books.segments.get(segment_id)
    return segment is None or all(end_of(books, entry) <= books.epoch for entry in segment.sponsors)


def is_released(books: Books, needs: Needs) -> bool:
    """Whether the publisher has ended its rent for a part of this."""
    return any(
        entry.course == Course.LEAVING and entry.contract in books.contracts
        for segment_id in needs
        if (segment := books.segments.get(segment_id)) is not None
        for entry in segment.sponsors
    )


def _is_living(books: Books, entry: SponsorEntry) -> bool:
    """Whether the ledger would still make it longer: it ends a sponsor when the epoch after its last is closed."""
    return end_of(books, entry) >= books.epoch


# -- making it longer -------------------------------------------------------------------------------------------------------


def plan_segment(books: Books, segment_id: SegmentID, wish: Wish) -> Step | None:
    """How a segment comes to be paid for as wished; None: it is already.

    Raises:
        TermOver: it cannot be renewed any more. UnavailableError: not by this contract.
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
    if whole:
        entry = max(whole, key=lambda entry: entry.end_epoch)
        if entry.end_epoch >= wish.end_epoch:
            return None
        cost = _cost(books, segment, entry, entry.stripes, wish.end_epoch)
        return Step(segment_id, entry.contract, wish.end_epoch - entry.end_epoch, 0, cost)
    return _joining(books, segment_id, segment, own, wish)


def _pays(books: Books, contract_id: bytes) -> bool:
    contract = books.contracts.get(contract_id)
    return contract is not None and contract.cancelled_epoch < 0


def _joining(books: Books, segment_id: SegmentID, segment: Segment, own: Sequence[SponsorEntry], wish: Wish) -> Step:
    """Others pay for it, or this publisher for other stripes of it. Who joins pays for the term that his contract has then, so
    that one is made shorter for it where less is wished."""
    contract_id = own[0].contract if own else wish.contract
    if not _pays(books, contract_id):
        raise UnavailableError(
            "part of it is paid for only by other publishers, and you have no contract to sponsor it with", hint=PUT_AGAIN
        )
    begins = books.epoch + 2  # the next one, and an epoch may begin meanwhile
    usual, wanted = books.contracts[contract_id].term_epochs, max(1, wish.end_epoch - books.epoch)
    end = max(wish.end_epoch, begins + min(usual, wanted))
    entry = own[0] if own else SponsorEntry(contract_id, 0, segment.price, books.epoch, books.epoch, 0, 0)
    cost = _cost(books, segment, replace(entry, price=max(entry.price, segment.price)), entry.stripes | wish.stripes, end)
    return Step(segment_id, contract_id, 0, wish.stripes, cost, wanted if wanted < usual else 0)


def _cost(books: Books, segment: Segment, entry: SponsorEntry, stripes: int, end: int) -> Quote:
    """What the ledger takes at most to have `stripes` paid until `end`: as if every epoch since the last settlement was earned.

    Raises:
        UnavailableError: the price is above the contract's limit.
    """
    today = books.chain.lane(segment.role).price
    price = today if entry.sealed else max(entry.price, today)  # what seals cost comes on top of the limit
    limit = books.contracts[entry.contract].price_max
    if price > limit:
        raise UnavailableError(
            f"the price is {price:,} per MiB-epoch, but its contract pays at most {limit:,}",
            hint=f"dds contract set {books.contracts[entry.contract].class_name} --price-max {price * 2}",
        )
    price = min(limit, mul_div_ceil(price, MILLION + PRICE_SLACK_PPM, MILLION))
    if is_rated(segment):
        return quote_rent(books.params, rent.more_time(segment, entry, stripes, end, price)[0])
    size = rent.sponsored_bytes(segment.stripes, stripes)
    due = rent.rent(size, price, end - settled_before(segment, entry)) + carried(entry) - entry.prepaid
    return quote_rent(books.params, max(0, due))


def settled_before(segment: Segment, entry: SponsorEntry) -> int:
    """The first epoch that some holder has not been paid for yet."""
    if is_rated(segment):
        return segment.charged
    held = [each.settled_epoch for each in segment.assignments if each.state == Holding.ACTIVE]
    return max(entry.start_epoch, min(held, default=entry.start_epoch))


def wishes(contents: Iterable[tuple[Needs, int, bytes]]) -> dict[SegmentID, Wish]:
    """What contents, each with its (needs, wished end, contract), ask of every segment: the most that one of them does."""
    found: dict[SegmentID, Wish] = {}
    for needs, end, contract in contents:
        for segment_id, stripes in needs.items():
            other = found.get(segment_id, Wish(0, 0, contract))
            found[segment_id] = Wish(other.stripes | stripes, max(other.end_epoch, end), other.contract)
    return found


# -- what it costs, and what comes back -------------------------------------------------------------------------------------


def month_rents(books: Books, contents: Sequence[Needs]) -> list[int]:
    """What each content costs in 30 days, fee included, base units.

    A stripe that several need is split among them, and one that is paid but needed by none (a sponsorship never shrinks) among
    all that need its segment: the sum is what is paid.
    """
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
                for at in sharing:
                    costs[at] += cost // len(sharing)
    return [mul_div_ceil(cost, MILLION + books.params.fee_ppm, MILLION) for cost in costs]


def last_epoch_end(books: Books, entry: SponsorEntry) -> int:
    """Where a sponsorship that is ended now ends: with the present epoch, or its first one."""
    return min(entry.end_epoch, max(entry.start_epoch, books.epoch) + 1)


def refund(books: Books, segment: Segment, entry: SponsorEntry) -> int:
    """About what comes back of a sponsorship that is ended now, base units: what its last epochs cost is taken off in full."""
    size = rent.sponsored_bytes(segment.stripes, entry.stripes)
    due = rent.rent(size, entry.price, max(0, last_epoch_end(books, entry) - settled_before(segment, entry)))
    return max(0, entry.prepaid - due) + entry.reserve
