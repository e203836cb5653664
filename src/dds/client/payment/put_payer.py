"""Pays for the steps of one put from the account, and counts what the ledger has charged.

put_payment.py decides when, and executor.py builds the transactions.
Source: docs/spec/ledger.md, "Payments".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Coroutine, Sequence
from typing import Any, Final, TypeVar

from dds.client.payment.executor import FEES, Executor, Sealing
from dds.client.payment.headroom import Purpose
from dds.client.payment.offers import Spent
from dds.client.payment.put_terms import NO_TERMS, PutTerms
from dds.client.payment.reusing import Reused, plan_reuse, unpaid
from dds.client.payment.sealing import SEALED_ALREADY
from dds.erasure.geometry import (
    SIZED_CLASSES,
    WIDE_CLASS,
    Geometry,
    contract_class,
)
from dds.ledger.records import (
    CHAIN,
    RENT,
    SEGMENTS,
    Rent,
)
from dds.ledger.rent import quote
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.results import TxDone
from dds.platforms.shielding import shielded
from dds.primitives.errors import LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.contract_choice import DEFAULT_NAMES
from dds.protocol.terms import LedgerSnapshot
from dds.wire.ledger import (
    SegmentEntry,
)

T = TypeVar("T")

TOO_DEAR: Final = "price-above-limit"
OTHER_ENCODING: Final = "other-encoding"
PLAN_ATTEMPTS_MAX: Final = 3  # for reused segments, if the price changes between the plan and its block


class Payer:
    """Its payments raise LedgerRefused, OverLimit, and UnavailableError if the price has risen above `terms`."""

    terms: PutTerms = NO_TERMS
    purpose: Purpose = Purpose.CONTENT
    drafts: Collection[bytes] = ()  # the segments that `close` registers as drafts

    def __init__(self, ledger: LedgerClient, key: SigningKey, class_name: str, geometry: Geometry, spent: Spent) -> None:
        self.ledger = ledger
        self.key = key
        self.class_name = class_name
        self.geometry = geometry  # the contract's
        self.spent = spent
        self.executor = Executor(self.ledger, self.key)
        self.paid_price = 0  # for the last segment
        self.ends = set[int]()  # the first unpaid epoch of each stored or reused segment
        self.in_flight = set[asyncio.Task[Any]]()  # ledger requests

    async def reserve(self, geometry: Geometry, width: int, m: int, fragment_bytes_max: int) -> TxDone:
        is_wide = self.class_name in DEFAULT_NAMES and geometry in SIZED_CLASSES[WIDE_CLASS]  # a repack names its payer
        name = contract_class(WIDE_CLASS, *geometry) if is_wide else self.class_name
        try:
            return await self.executor.reserve(self.terms, name, width, m, fragment_bytes_max, self.purpose)
        except LedgerRefused as refusal:
            if refusal.refusal == TOO_DEAR:
                raise price_has_risen() from None
            raise

    async def close(self, entry: SegmentEntry, sizes: list[int], price: int, *, is_new: bool, keeps_end: bool) -> TxDone:
        """Register or re-encode a segment."""
        cost = quote(self.terms.params, sizes, price, self.terms.epochs).total
        if is_new:
            return await self.executor.register(self.terms, entry, cost, is_draft=entry.segment_id in self.drafts)
        return await self.executor.reencode(self.terms, entry, cost, keeps_end=keeps_end)

    async def seal(self, due: Sealing) -> None:
        try:
            self.charge(await self.shielded(self.executor.seal(self.terms, due)), due.price)
        except LedgerRefused as refusal:
            if refusal.refusal != SEALED_ALREADY:  # a concurrent put sealed it
                raise

    async def pay_shares(self, reused: Sequence[Reused]) -> int:
        """Keep these stripes for the term, and return how many segments needed a payment."""
        terms = self.terms
        ids = [record.segment_id for record, _ in reused]
        owing = set[SegmentID]()
        for _ in range(PLAN_ATTEMPTS_MAX):
            chain, rent, *found = await self.ledger.find_many([(CHAIN, b""), (RENT, b""), *((SEGMENTS, at) for at in ids)])
            plans = [plan_reuse(terms, chain, *each) for each in zip(found, reused, strict=True)]
            steps = [step for _, step in plans if step is not None]
            seen = dict(zip(ids, found, strict=True))
            books = LedgerSnapshot(terms.params, chain, chain.epoch, {}, seen, clock=(rent or Rent()).clock)
            executor = Executor(self.ledger, self.key, opening=self.executor.opening, budgeting=self.executor.budgeting)
            await self.shielded(executor.pay(books, {at: wish for at, (wish, _) in zip(ids, plans, strict=True)}, steps))
            self.spent.add(executor.spent["rent"], executor.spent["fee"], executor.spent["repair-reserve"])
            self.paid_price = max((step.price for step in steps), default=self.paid_price)
            owing.update(step.segment_id for step in steps)
            refusal = next(iter(executor.problems.values()), None)
            if refusal is None:
                without_block = max(0, terms.epoch - chain.epoch)  # such epochs are not charged
                self.ends.update(wish.end_epoch + without_block for wish, _ in plans)
                return len(owing)
            if not isinstance(refusal, LedgerRefused) or refusal.refusal not in (TOO_DEAR, OTHER_ENCODING):
                raise unpaid(refusal)
        raise price_has_risen()

    def charge(self, done: TxDone, price: int) -> None:
        """Add the amounts that the ledger reports to `spent`."""
        self.paid_price = price
        for event in done.events:
            if event.contract:
                self.spent.rent += event.amount * (event.name == "rent")
                self.spent.fee += event.amount * (event.name in FEES)
                self.spent.reserve += event.amount * (event.name == "repair-reserve")

    async def shielded(self, work: Coroutine[Any, Any, T]) -> T:
        """Let a ledger request finish even if the put is cancelled, so that its refund knows its outcome."""
        task = asyncio.create_task(work)
        self.in_flight.add(task)
        task.add_done_callback(self.in_flight.discard)
        return await shielded(task)


def price_has_risen() -> UnavailableError:
    return UnavailableError("the price has risen above the quote", hint="run the same put again for a new quote")
