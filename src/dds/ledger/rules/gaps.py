"""The gap between a replacement holder's ask and the price that the segment's sponsors pay, and who covers it.

A segment is repaired at today's asks, whatever its original price. The new holder's ask is stored with the segment, and each
sponsor pays the difference by rate, like rent, from these funds, spread over its remaining paid time:

    its own reserve      paid with the rent
    aid                  from the common repair reserve: at most half of what the failed holder's fault burned, so that a
                         deliberate loss never pays. Unused aid goes back; no publisher gets it

The same funds pay a segment's first holders that ask more than the market price. If the funds are too small, the sponsor's
`ceiling` limits the price that it pays, and the segment is still repaired.
Source: docs/spec/ledger.md, "Repairs above the price".
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from dds.ledger import rent, rules_11
from dds.ledger.awaited import members
from dds.ledger.months import month_epochs
from dds.ledger.records import HolderAsk, Holding, Segment, SponsorEntry
from dds.ledger.rent import SPLIT, UNIT
from dds.ledger.state import State
from dds.primitives.money import share_ppm
from dds.wire.ledger import StripeRun

AID_PPM: Final = 500_000  # of what a loss burned
GRACE_PPM: Final = 500_000  # of the reserve that comes with a month's rent: gaps never spend it
SPLITS_CACHED_MAX: Final = 16  # a transaction needs the same few, once per index

Claims = Sequence[tuple[int, int]]  # of one sponsor: (its part of an index in 1/840 byte, that holder's ask)


def parts(segment: Segment, index: int) -> list[int]:
    """By sponsor, the bytes of `index` that it pays for, in 840ths. A sponsor that starts next epoch pays for none yet."""
    sponsors = segment.sponsors
    if len(sponsors) == 1:
        if sponsors[0].start_epoch > segment.charged:
            return [0]
        return [SPLIT * rent.stripes_bytes(segment.stripes, index, ~sponsors[0].stripes)]
    paying = tuple(0 if entry.start_epoch > segment.charged else entry.stripes for entry in sponsors)
    rows = [row for width, row in _split(segment.stripes, paying) if index < width]
    return [sum(column) for column in zip(*rows, strict=True)] if rows else [0] * len(sponsors)


@lru_cache(maxsize=SPLITS_CACHED_MAX)
def _split(stripes: tuple[StripeRun, ...], paying: tuple[int, ...]) -> tuple[tuple[int, tuple[int, ...]], ...]:
    """For each stripe width: that width, and each sponsor's part of one fragment per stripe, in 840ths of a byte.

    If the number of a stripe's payers does not divide 840, the first ones pay one 840th more.
    """
    by_width: dict[int, list[int]] = {}
    for number, run in rent.shapes(stripes):
        paid = by_width.setdefault(run.k + run.m, [0] * len(paying))
        payers = [at for at, bits in enumerate(paying) if bits >> number & 1]
        each, rest = divmod(SPLIT, len(payers) or 1)
        for place, at in enumerate(payers):
            paid[at] += run.slot_bytes * (each + (place < rest))
    return tuple((width, tuple(paid)) for width, paid in by_width.items())


def price_for(segment: Segment, entry: SponsorEntry, node: int) -> int:
    """The price that this sponsor pays this holder, per MiB-epoch."""
    if not entry.ceiling:
        return entry.price
    ask = next((each.price for each in segment.asks if each.node == node), 0)
    return max(entry.price, min(ask, entry.ceiling))


def with_asks(state: State, segment: Segment, numbers: Collection[int]) -> Segment:
    """Record the asks of newly selected nodes. They can lower them later, but not raise them."""
    others = [each for each in segment.asks if each.node not in numbers]
    return replace(segment, asks=(*others, *(HolderAsk(number, state.node(number).ask_price) for number in numbers)))


def asks_above(state: State, price: int, numbers: Collection[int]) -> tuple[HolderAsk, ...]:
    """The nodes just selected for a new encoding that ask more than its price."""
    return tuple(HolderAsk(number, ask) for number in numbers if (ask := state.node(number).ask_price) > price)


def covered(state: State, segment: Segment) -> Segment:
    """Set a charged segment's ceilings to what its sponsors can afford from now on, and return unneeded aid."""
    if not segment.asks and not any(entry.ceiling or entry.aid for entry in segment.sponsors):
        return segment
    segment = replace(segment, asks=_open_asks(state, segment))
    sponsors = []
    for entry, claims in zip(segment.sponsors, _claims(segment), strict=True):
        own = _spendable(state, segment, entry)
        aid = min(entry.aid, _shortfall(segment, entry, claims, own))
        return_aid(state, entry.aid - aid)
        sponsors.append(replace(entry, aid=aid, ceiling=_ceiling(segment, entry, claims, own + aid)))
    return replace(segment, sponsors=tuple(sponsors))


def funded(state: State, segment: Segment, epochs: int) -> Segment:
    """Move the cost of the gaps for `epochs` into the prepaid rent, from which holders are paid."""
    if not segment.asks:
        return segment
    sponsors = []
    for entry, claims in zip(segment.sponsors, _claims(segment), strict=True):
        cost = _cost(entry, claims, entry.ceiling, epochs)
        spendable = entry.reserve if rules_11.hold(state) else _spendable(state, segment, entry)
        own = min(cost, entry.reserve, max(spendable, cost - entry.aid))
        assert cost - own <= entry.aid, "a ceiling is what can be afforded until the paid time ends"
        sponsors.append(replace(entry, prepaid=entry.prepaid + cost, reserve=entry.reserve - own, aid=entry.aid - cost + own))
    return replace(segment, sponsors=tuple(sponsors))


def aided(state: State, segment_id: bytes, segment: Segment, burned: int) -> Segment:
    """Grant aid to sponsors whose reserves are short, after a repair for which `burned` of collateral was burned."""
    if not segment.asks:
        return segment
    allowed = left = min(state.chain.repair_reserve, share_ppm(burned, AID_PPM))
    sponsors = []
    for entry, claims in zip(segment.sponsors, _claims(segment), strict=True):
        more = min(left, max(0, _shortfall(segment, entry, claims, _spendable(state, segment, entry)) - entry.aid))
        sponsors.append(replace(entry, aid=entry.aid + more))
        left -= more
    if left < allowed:
        state.set_chain(repair_reserve=state.chain.repair_reserve - (allowed - left))
        state.emit("repair-aid", amount=allowed - left, segment=segment_id, detail="its own reserve is too small")
    return replace(segment, sponsors=tuple(sponsors))


def return_aid(state: State, amount: int) -> None:
    if amount:
        state.set_chain(repair_reserve=state.chain.repair_reserve + amount)


def _open_asks(state: State, segment: Segment) -> tuple[HolderAsk, ...]:
    """The asks of nodes that still belong to the segment and still ask more than some sponsor pays."""
    present, least = members(segment), min((entry.price for entry in segment.sponsors), default=0)
    asks = (HolderAsk(each.node, min(each.price, state.node(each.node).ask_price)) for each in segment.asks)
    return tuple(each for each in asks if each.node in present and each.price > least)


def _claims(segment: Segment) -> list[Claims]:
    """Each sponsor's claims from holders that ask more than it pays."""
    asks = {each.node: each.price for each in segment.asks}
    held = [
        (parts(segment, index), asks[each.node])
        for index, each in enumerate(segment.assignments)
        if each.state == Holding.ACTIVE and each.node in asks
    ]
    return [[(sizes[at], ask) for sizes, ask in held if ask > entry.price] for at, entry in enumerate(segment.sponsors)]


def _cost(entry: SponsorEntry, claims: Claims, ceiling: int, epochs: int) -> int:
    """In base units, rounded up."""
    return -(-sum(size * max(0, min(ask, ceiling) - entry.price) for size, ask in claims) * epochs // UNIT)


def _spendable(state: State, segment: Segment, entry: SponsorEntry) -> int:
    """The part of the reserve that may pay gaps. Gaps are common, and must leave money for a grace period."""
    epochs = min(month_epochs(state.params), max(0, entry.end_epoch - entry.start_epoch))
    paid = rent.rent(rent.sponsored_bytes(segment.stripes, entry.stripes), entry.price, epochs)
    return max(0, entry.reserve - share_ppm(rent.quote_rent(state.params, paid).reserve, GRACE_PPM))


def _shortfall(segment: Segment, entry: SponsorEntry, claims: Claims, own: int) -> int:
    """The amount that the sponsor's `own` money lacks to pay every ask in full until its paid time ends."""
    highest = max((ask for _, ask in claims), default=0)
    return max(0, _cost(entry, claims, highest, max(0, entry.end_epoch - segment.charged)) - own)


def _ceiling(segment: Segment, entry: SponsorEntry, claims: Claims, funds: int) -> int:
    """The highest price that `funds` pay until the paid time ends; 0 if that is not above the sponsor's own price."""
    epochs = entry.end_epoch - segment.charged
    if epochs <= 0 or not claims:
        return 0
    prices = range(entry.price + 1, max(ask for _, ask in claims) + 1)
    affordable = bisect_right(prices, funds, key=lambda price: _cost(entry, claims, price, epochs))
    return prices[affordable - 1] if affordable else 0
