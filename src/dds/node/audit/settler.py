"""Periodically collects a storage node's earnings. Source: docs/spec/ledger.md, "Storage pay, fees, emission"."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from typing import Final

from dds.ledger.records import EARNINGS, NUMBERS, number_key
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.primitives.errors import LedgerRefused
from dds.primitives.keys import SigningKey
from dds.runtime.workers import Worker
from dds.wire.ledger import CollectPay

AT_PART: Final = 0.75  # of the epoch; audits are over by then


class Settler:
    def __init__(self, key: SigningKey, ledger: LedgerPort, every_epochs: int) -> None:
        self._key, self._ledger, self._every = key, ledger, every_epochs
        self._clock = EpochClock(ledger)

    @cached_property
    def run(self) -> Worker:
        return EpochWorker(
            self._clock, lambda _: self.collect(), at=AT_PART, following=lambda epoch: (epoch // self._every + 1) * self._every
        )

    async def collect(self) -> None:
        """Raises DDSError."""
        (mine,) = await self._ledger.find_many([(NUMBERS, self._key.public)])
        if mine is None:
            return
        (earned,) = await self._ledger.find_many([(EARNINGS, number_key(mine.number))])
        if earned is not None:
            with suppress(LedgerRefused):  # nothing was proven since the last time
                await self._ledger.submit(self._key, CollectPay(mine.number))
