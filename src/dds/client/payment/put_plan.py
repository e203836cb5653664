"""Turns what a put must store and extend into its quote. No I/O.

dependency_offers.py adds the address and the catalog. Source: docs/spec/quotes.md.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import NamedTuple

from dds.client.payment.offers import Offer
from dds.client.payment.put_terms import PutTerms
from dds.erasure.geometry import Geometry, stored_bytes
from dds.primitives.units import GIB
from dds.protocol.ask_price import own_rise_ppm
from dds.protocol.quote import reserved_shapes, segments_of
from dds.wire.segment import StripeShape


@dataclass(frozen=True, slots=True)
class Demand:
    """What a put asks for."""

    geometry: Geometry
    data_bytes: int | None  # None: a stream
    segments: list[list[StripeShape]] | None  # if they are known exactly
    sealed: bool
    has_price_limit: bool  # its user has named what the price may rise to


class Means(NamedTuple):
    """The money that a put may use, in base units."""

    escrow: int
    balance: int


def plan_put(terms: PutTerms, demand: Demand, means: Means, nodes: int, capacities: Collection[int]) -> tuple[PutTerms, Offer]:
    """Return the quote, and the terms at the highest price that it allows for. Raises as `PutTerms.offer`."""
    data_bytes = demand.data_bytes or 0
    shapes = [*(segments_of(demand.geometry, data_bytes) if demand.segments is None else map(reserved_shapes, demand.segments))]
    rise_ppm = own_rise_ppm(sum(map(stored_bytes, shapes)), nodes, capacities)
    if terms.funds is not None and (rise_ppm or demand.data_bytes is None):
        terms = terms.allowing_rise(rise_ppm, up_to_limit=demand.has_price_limit)
    offer = terms.offer(shapes, data_bytes, *means, sealed=demand.sealed)
    if demand.data_bytes is None:
        rate = terms.cost(list(segments_of(demand.geometry, GIB)), terms.price, sealed=demand.sealed)
        offer = replace(offer, per_gib=rate.total)
    return terms, offer
