"""Tells the ledger that this node is running, when neither audits nor witness reports show it.

Decides how often the node checks. ledger/rules/presence.py defines the penalty for missing heartbeats.

Source: docs/spec/ledger.md, "Signs of life".
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

from dds.ledger.facts import was_audited
from dds.ledger.params import Params
from dds.ledger.records import EPOCHS, NUMBERS, PARAMS, SEATS, STANDINGS, number_key
from dds.ledger.rules.presence import is_heartbeat_due
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.primitives.keys import SigningKey
from dds.runtime.workers import Worker
from dds.wire.ledger import Heartbeat

CHECKS_PER_TIMEOUT: Final = 4  # within `offline_epochs`


class HeartbeatSender:
    def __init__(self, key: SigningKey, ledger: LedgerPort) -> None:
        self._key, self._ledger, self._clock = key, ledger, EpochClock(ledger)
        self._params: Params | None = None
        self._every = 1  # epochs between checks

    @cached_property
    def run(self) -> Worker:
        return EpochWorker(self._clock, self._step, following=lambda epoch: epoch + self._every)

    async def _step(self, epoch: int) -> None:
        self._every = 1  # after a failure, try again in the next epoch
        params = self._params = self._params or (await self._ledger.find_many([(PARAMS, b"")]))[0]
        await self.check(epoch)
        self._every = max(1, min(params.offline_epochs // CHECKS_PER_TIMEOUT, params.unseat_epochs // 2))

    async def check(self, epoch: int) -> bool:
        """Send a heartbeat if one is due in this epoch. Returns whether one was sent.

        Raises:
            DDSError: the ledger is unreachable.
        """
        (mine,) = await self._ledger.find_many([(NUMBERS, self._key.public)])
        if mine is None:
            return False
        key = number_key(mine.number)
        standing, seat, record = await self._ledger.find_many([(STANDINGS, key), (SEATS, key), (EPOCHS, number_key(epoch))])
        if not is_heartbeat_due(standing, seat, is_audited=record is not None and was_audited(record, mine.number)):
            return False
        await self._ledger.submit(self._key, Heartbeat())
        return True
