"""Prices what a put makes its dependencies cost: a site's address, the catalog, the log of posts. No I/O.

Source: docs/spec/quotes.md, "Dependencies".
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from dds.erasure.geometry import Geometry
from dds.ledger.params import Params
from dds.protocol.quote import PutQuote, packed_bytes_max, put_quote
from dds.protocol.terms import paid_until_ms


@dataclass(frozen=True, slots=True)
class Dependency:
    size_bytes: int
    blocks: int
    geometries: tuple[Geometry, ...]  # those that it may have; the quote assumes the dearest
    ends_ms: int = 0  # it costs nothing if this outlasts the put
    ahead_epochs: int = 0  # otherwise it is paid this long beyond the put's term
    is_extended: bool = False  # from `ends_ms`, and not by a whole term


def with_dependencies(params: Params, epoch: int, price: int, quote: PutQuote, needed: Iterable[Dependency]) -> PutQuote:
    """Add the most that it costs to keep `needed` for the term of `quote`, from `epoch` and at `price` per MiB-epoch."""
    end_epoch = epoch + quote.term_epochs
    for each in needed:
        if each.ends_ms >= paid_until_ms(params, end_epoch + 1):  # a term starts with the next epoch
            continue
        start = max(epoch, params.epoch_of(each.ends_ms)) if each.is_extended and each.ends_ms else epoch
        epochs = end_epoch + each.ahead_epochs - start
        costs = (
            put_quote(params, geometry, packed_bytes_max(geometry, each.size_bytes, each.blocks), price, epochs)
            for geometry in each.geometries
        )
        cost = max(costs, key=lambda one: one.total)
        quote = replace(
            quote,
            stored_bytes=quote.stored_bytes + cost.stored_bytes,
            rent=quote.rent + cost.rent,
            fee=quote.fee + cost.fee,
            reserve=quote.reserve + cost.reserve,
        )
    return quote
