"""Turns what a put must store and extend into its quote. No I/O.

dependency_offers.py adds the address and the catalog. Source: docs/spec/quotes.md.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from dds.client.payment.offers import Offer
from dds.client.payment.put_terms import PRICE_SLACK_PPM, PutTerms
from dds.erasure.geometry import Geometry, stored_bytes
from dds.ledger.rent import quote_rent
from dds.primitives.ids import SegmentID
from dds.primitives.money import share_ppm
from dds.primitives.units import GIB
from dds.protocol.ask_price import own_rise_ppm
from dds.protocol.quote import PutQuote, reserved_shapes, segments_of
from dds.wire.segment import StripeShape


@dataclass(frozen=True, slots=True)
class Missing:
    """What is left to pay for when part of a source is stored already. Costs are in base units, at today's price."""

    packed_bytes: int  # of the blocks to store, including `copies`
    section_bytes: int  # of a manifest that is too large for its root
    repack_bytes: int  # that may be repacked when a site's old versions are removed
    extended: list[list[StripeShape]]  # the reused segments that need a payment
    reuse_cost: int  # if they were paid now
    reuse_cost_max: int  # if the put takes long
    copies: dict[SegmentID, dict[int, int]]  # for every segment priced here: the index rows to store again, with their sizes
    folded: tuple[SegmentID, ...] = ()  # those of `copies` whose copy later versions should use


class PutPlan(NamedTuple):
    terms: PutTerms  # at the highest price that the quote allows for
    offer: Offer
    missing: Missing | None  # None: the quote covers the whole source


@dataclass(frozen=True, slots=True)
class Demand:
    """What a put asks for."""

    geometry: Geometry
    data_bytes: int | None  # None: a stream
    segments: list[list[StripeShape]] | None  # if they are known exactly
    sealed: bool
    has_price_limit: bool  # its user has named what the price may rise to
    missing: Missing | None = None


def plan_put(asked: PutTerms, demand: Demand, balance: int, nodes: int, capacities: Collection[int]) -> PutPlan:
    """`capacities`: of the nodes, in bytes. Raises as `PutTerms.offer`."""
    terms = asked
    geometry = demand.geometry
    missing = demand.missing
    data_bytes = demand.data_bytes or 0
    whole = list(segments_of(geometry, data_bytes) if demand.segments is None else map(reserved_shapes, demand.segments))
    new = whole if missing is None else _segments(geometry, missing.packed_bytes, missing.section_bytes)
    rise_ppm = own_rise_ppm(sum(map(stored_bytes, new)), nodes, capacities)
    if rise_ppm or demand.data_bytes is None:
        terms = terms.allowing_rise(rise_ppm, up_to_limit=demand.has_price_limit)
    if missing is None:
        offer = terms.offer(whole, data_bytes, balance, sealed=demand.sealed)
        if demand.data_bytes is None:
            rate = terms.cost(_segments(geometry, GIB), terms.price, sealed=demand.sealed)
            offer = replace(offer, per_gib=rate.total)
        return PutPlan(terms, offer, None)

    cost = partial(terms.cost, price=terms.price, data_bytes=data_bytes, sealed=demand.sealed)
    storing = cost(new)
    saved = cost(whole).total - storing.total
    if saved <= 0:
        return plan_put(asked, replace(demand, missing=None), balance, nodes, capacities)
    extending = missing.reuse_cost_max * terms.price // max(1, terms.price_now)
    repacking = cost(_segments(geometry, missing.repack_bytes)).total
    bound = _adding(terms, storing, max(extending, min(saved, extending + repacking)))
    needed = terms.needed(new, sealed=demand.sealed) + missing.reuse_cost  # without allowances for what may not happen
    renewed_bytes = storing.stored_bytes + sum(map(stored_bytes, missing.extended))
    return PutPlan(terms, terms.offer_of(bound, needed, renewed_bytes, balance, sealed=demand.sealed), missing)


def extension_offer(terms: PutTerms, cost: int, cost_max: int, unspent: int, balance: int) -> Offer:
    """A running put's next quote. It replaces the accepted one, so it includes what is `unspent` of that."""
    amount = unspent + cost_max + share_ppm(cost_max, PRICE_SLACK_PPM)
    bound = _adding(terms, terms.cost([], terms.price, sealed=False), amount)
    return replace(terms.offer_of(bound, cost, 0, balance, sealed=False), is_extension=True)


def _segments(geometry: Geometry, *sizes: int) -> list[list[StripeShape]]:
    return [each for size in sizes if size for each in segments_of(geometry, size)]


def _adding(terms: PutTerms, quote: PutQuote, amount: int) -> PutQuote:
    """Add an amount, split into rent, fee and reserve as the ledger splits a payment."""
    parts = quote_rent(terms.params, amount)
    fee = amount * parts.fee // max(1, parts.total)
    reserve = amount * parts.reserve // max(1, parts.total)
    return replace(quote, rent=quote.rent + amount - fee - reserve, fee=quote.fee + fee, reserve=quote.reserve + reserve)
