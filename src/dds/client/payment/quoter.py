"""Quotes many small puts from one reading of the ledger's price and the account's balance."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace

from dds.client.payment.offers import Offer
from dds.client.payment.put_payment import PutPayment
from dds.client.payment.put_terms import PutTerms
from dds.erasure.geometry import Geometry
from dds.protocol.quote import segments_of


@dataclass(frozen=True, slots=True)
class Prices:
    terms: PutTerms
    offer: Offer
    geometry: Geometry

    def quote(self, *sizes: int, more_epochs: int = 0) -> Offer:
        """Quote one segment for each size, paid for `more_epochs` beyond the term.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        segments = [segment for size in sizes for segment in segments_of(self.geometry, size)]
        longer = replace(self.terms, epochs=self.terms.epochs + more_epochs)
        offer = longer.offer(segments, sum(sizes), self.offer.balance)
        return replace(offer, quote=replace(offer.quote, term_epochs=self.terms.epochs))


class Quoter:
    """For puts that name no term and no price limit. `on_read` is called after each reading of the ledger."""

    def __init__(self, clock_ms: Callable[[], int], life_ms: int, on_read: Callable[[], None] = lambda: None) -> None:
        self._clock_ms, self._life_ms, self._on_read = clock_ms, life_ms, on_read
        self._known: dict[str, tuple[int, Prices]] = {}  # by contract
        self._reading: asyncio.Event | None = None

    async def prices(self, payment: PutPayment) -> Prices:
        """Raises as `PutPayment.offer`."""
        if self._reading is not None:  # only once, so that the waits for a dead ledger do not add up
            await self._reading.wait()
        known = self._known.get(payment.class_name)
        if known is None or abs(self._clock_ms() - known[0]) >= self._life_ms:
            reading = self._reading = asyncio.Event()
            try:
                offer = await payment.offer(0)
            finally:
                reading.set()
            known = self._known[payment.class_name] = self._clock_ms(), Prices(payment.terms, offer, payment.geometry)
            self._on_read()
        return known[1]
