"""Redeems readers' vouchers on the ledger in batches, periodically or when a large amount has accumulated.

Sends only vouchers that the ledger would pay for, checked just before. A refused batch is resent one voucher at a time, so a
bad voucher blocks no other. Afterwards it reports the remaining backing: a payer with an empty deposit loses its credit.
ledger/rules/retrieval.py computes the payments.
Source: docs/spec/retrieval.md, "Paying for reads".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor
from functools import cached_property
from typing import Final

from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.node.reads.backing import Backing, Backings
from dds.primitives.errors import DDSError, LedgerRefused
from dds.primitives.ids import ID_BYTES
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN, format_tokens
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.node_state.reader_accounts import HeldVoucher, ReaderAccountStore
from dds.wire.ledger import BATCH_MAX, RedeemVouchers
from dds.wire.vouchers import Grant, open_grant, stated_networks

AT_PART: Final = 0.5  # of an epoch: away from its boundaries and from settling
ENOUGH: Final = TOKEN // 10  # base units; an unredeemed amount this large is redeemed early

Covered = Callable[[bytes, bytes, int], None]  # reader, payer, the cumulative amount that is backed
_log: Final = logging.getLogger("dds.redeemer")


class Redeemer:
    def __init__(
        self,
        key: SigningKey,
        network: str,
        book: ReaderAccountStore,
        ledger: LedgerPort,
        backings: Backings,
        covered: Covered,
        pool: Executor,
        every_epochs: int,
    ) -> None:
        self._key, self._network, self._book, self._ledger = key, network, book, ledger
        self._backings, self._tell_covered, self._pool = backings, covered, pool
        self._every = every_epochs
        self._clock = EpochClock(ledger)
        self._enough = asyncio.Event()
        self._epoch: int | None = None  # of the last redemption, or of the start

    def wake_for(self, open_amount: int) -> None:
        """Note an accepted voucher's unredeemed amount."""
        if open_amount >= ENOUGH:
            self._enough.set()

    @cached_property
    def run(self) -> Worker:
        return Worker(self._step)

    async def _step(self) -> Wait:
        async def redeem() -> None:
            self._epoch = await self._clock.start()
            await self.redeem()

        if self._epoch is None:
            self._epoch = await self._clock.start()
        elif isinstance(await self.run.attempt(redeem, logging.WARNING), DDSError):
            await self._clock.pause()
        return Wait(max(0.0, self._clock.seconds_until(self._epoch + self._every, AT_PART)), self._enough)

    async def redeem(self) -> int:
        """Redeem all vouchers that the ledger would pay now. Returns the amount received.

        Raises:
            DDSError
        """
        loop = asyncio.get_running_loop()
        waiting = [
            held for held in await loop.run_in_executor(self._pool, self._book.vouchers) if held.redeemed < held.cumulative
        ]
        total = 0
        for batch in _batches(waiting):
            before = await self._look(batch)
            worth = [held for held, backing in zip(batch, before, strict=True) if _worth(held, backing)]
            if worth:
                await self._submit(worth)
            after = await self._look(batch) if worth else before
            total += sum(new.paid - old.paid for old, new in zip(before, after, strict=True))
            rows = [(held.reader, held.payer, now.covered, now.paid) for held, now in zip(batch, after, strict=True)]
            await loop.run_in_executor(self._pool, self._book.note_ledger, rows)
            for reader, payer, covered, _ in rows:
                self._tell_covered(reader, payer, covered)
        if total:
            event(_log, logging.INFO, "vouchers redeemed", amount=format_tokens(total))
        return total

    async def _look(self, batch: Sequence[HeldVoucher]) -> list[Backing]:
        return await self._backings.now([(held.payer, self._grant_of(held)) for held in batch])

    def _grant_of(self, held: HeldVoucher) -> Grant | None:
        return open_grant(held.grant, stated_networks(held.grant, self._network)) if len(held.payer) > ID_BYTES else None

    async def _submit(self, batch: Sequence[HeldVoucher]) -> None:
        try:
            await self._ledger.submit(self._key, _body(batch))
        except LedgerRefused as refusal:
            event(_log, logging.WARNING, "a batch of vouchers was refused", vouchers=len(batch), error=refusal)
            if len(batch) > 1:
                for held in batch:
                    await self._submit([held])


def _worth(held: HeldVoucher, backing: Backing) -> bool:
    return backing.paid < min(held.cumulative, backing.covered)


def _body(batch: Sequence[HeldVoucher]) -> RedeemVouchers:
    return RedeemVouchers(sorted({held.voucher for held in batch}), sorted({held.grant for held in batch if held.grant}))


def _batches(waiting: Sequence[HeldVoucher]) -> Iterator[Sequence[HeldVoucher]]:
    return (waiting[at : at + BATCH_MAX] for at in range(0, len(waiting), BATCH_MAX))
