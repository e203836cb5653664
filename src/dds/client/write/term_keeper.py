"""Keeps the early segments of a slow put from expiring before its last is stored, and fails the put if they have.

Decides when they are extended; put_payment.py pays. A put that ends within half of its term causes no request here.
Source: docs/spec/transfers.md, "The term of a long put".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from dds.client.payment.put_payment import PutPayment
from dds.client.payment.reusing import Reused
from dds.client.write.put_segments import NewSegments
from dds.client.write.repeats import PlacedRun
from dds.client.write.reuse_paid import cached_segment, pay_for_reused
from dds.erasure.savings import rows_of
from dds.ledger.records import CHAIN, SEGMENTS
from dds.ledger_client.spending import separately, spendable
from dds.ledger_client.unattended import unattended
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.money import AMOUNT_MAX
from dds.runtime.logs import TOLD
from dds.wire.ledger import BATCH_MAX

LAPSED_HINT: Final = "run the put again, with a --term that outlasts the upload"

told = logging.getLogger(TOLD)


@dataclass(slots=True)
class TermKeeper:
    payment: PutPayment
    segments: NewSegments
    is_unattended: bool  # nobody can accept another quote, so the home's unattended limit applies instead
    _checked_epoch: int = 0
    _is_refused: bool = False  # the put may still finish in time, so it asks again only when the term is over

    @property
    def is_due(self) -> bool:
        """Whether to call `keep`: once an epoch, after the first segment."""
        has_begun = bool(self.payment.paid or self.segments.finishing)
        return has_begun and self._epoch() > max(self._checked_epoch, self.payment.terms.epoch)

    @property
    def has_lapsed(self) -> bool:
        return bool(self.payment.paid) and self._epoch() >= self.payment.paid_end_epoch

    async def keep(self, runs: Sequence[PlacedRun]) -> None:
        """Call while the packer waits. Raises as `require_live`."""
        self._checked_epoch = self._epoch()
        await self.require_live()
        if not self._is_refused and self.payment.terms.is_half_over(self._checked_epoch) and (why := await self._extend()):
            self._is_refused = True
            told.warning("the put's first segments are not extended, so it fails unless it ends within their term: %s", why)
        if ending := self._ending():
            owed = [run for run in runs if run.segment in ending]
            await pay_for_reused(self.payment, self.segments.catalog, self.segments.network.name, owed)

    async def require_live(self) -> None:
        """Raises UnavailableError if the date that the put would print has passed, and cannot be moved."""
        if self.has_lapsed and (why := await self._extend()):
            raise UnavailableError(f"the term of the put's first segments ended during the upload ({why})", hint=LAPSED_HINT)

    def _epoch(self) -> int:
        chain = self.payment.ledger.chain
        return max(0 if chain is None else chain.epoch, self.payment.terms.params.epoch_of(self.segments.network.now_ms()))

    def _ending(self) -> set[SegmentID]:
        """Reused segments are paid for last, when it is known what is copied instead. These have used half of their time."""
        ends = {
            at: max((each.end_epoch for each in stored.entry.sponsors), default=0)
            for at, (_, stored) in self.segments.stored.relied.items()
            if stored.entry is not None and at not in self.payment.paid
        }
        return {at for at, end in ends.items() if 2 * (end - self._checked_epoch) <= end - self.payment.terms.epoch}

    async def _extend(self) -> str:
        """Begin a new term for all that is paid. Returns why not, if it has changed nothing."""
        payment = self.payment
        await asyncio.gather(*self.segments.finishing.values())  # no registration may count for the new term
        if self.segments.short is not None:
            raise self.segments.short
        cost, cost_max = await self._costs()
        if cost >= AMOUNT_MAX:
            return "one has expired, or the price is above your limit"
        with ExitStack() as limits:
            if self.is_unattended:
                limits.enter_context(separately())
                limits.enter_context(unattended(self.segments.catalog.path, "extending a long put"))
            if cost:
                told.warning("over half of the term has passed during the put, so its stored segments need an extension")
                try:
                    await payment.agree_to_extend(cost, cost_max)
                except InputError as error:
                    return error.message
                if await spendable() < cost:
                    return "that would exceed the limit for unattended spending"
            payment.restart_term(self._epoch())
            async for part in self._paid():
                await payment.extend(part)
        self._is_refused = False
        if self.segments.job is not None:
            self.segments.job.end_epoch = payment.terms.end_epoch
        return ""

    async def _costs(self) -> tuple[int, int]:
        """Of a whole term from now, and from the next epoch."""
        cost = 0
        cost_max = 0
        async for part in self._paid():
            wanted = ((SEGMENTS, record.segment_id) for record, _ in part)
            chain, *entries = await self.payment.ledger.find_many([(CHAIN, b""), *wanted])
            for entry, each in zip(entries, part, strict=True):
                cost += self.payment.extension_cost(chain, entry, each, 0)
                cost_max += self.payment.extension_cost(chain, entry, each, 1)
        return cost, cost_max

    async def _paid(self) -> AsyncIterator[list[Reused]]:
        """In batches, because thousands of records would not fit into memory."""
        paid = list(self.payment.paid.items())
        for at in range(0, len(paid), BATCH_MAX):
            yield await asyncio.to_thread(self._load, paid[at : at + BATCH_MAX])

    def _load(self, paid: Sequence[tuple[SegmentID, int]]) -> list[Reused]:
        found = []
        for at, stripes in paid:
            if (segment := cached_segment(self.segments.catalog, self.segments.network.name, at)) is None:
                raise UnavailableError("another put has found a segment of this one unusable", hint="run it again")
            found.append((segment.record, set(rows_of(stripes))))
        return found
