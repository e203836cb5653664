"""Tells the ledger that this node is running, when neither audits nor witness reports show it (rules 7).

Decides how often the node checks. What silence costs is ledger/rules/presence.py's.
Source: docs/spec/ledger.md, "Signs of life".
"""

from __future__ import annotations

import logging
from typing import Final

from dds.ledger.facts import was_audited
from dds.ledger.records import EPOCHS, NUMBERS, PARAMS, SEATS, STANDINGS, number_key
from dds.ledger.rules.presence import is_heartbeat_due
from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.primitives.errors import DDSError
from dds.primitives.keys import SigningKey
from dds.runtime.logs import event
from dds.wire.ledger import Heartbeat

CHECKS_PER_TIMEOUT: Final = 4  # within `offline_epochs`

_log: Final = logging.getLogger("dds.heartbeat")


class HeartbeatSender:
    """Under rules before 7 the ledger counts no silence, so nothing is ever due."""

    def __init__(self, key: SigningKey, ledger: LedgerPort) -> None:
        self._key, self._ledger, self._clock = key, ledger, EpochClock(ledger)

    async def run(self) -> None:
        """For ever.

        Raises:
            DDSError: the ledger cannot be asked at the start; to be run again.
        """
        epoch = await self._clock.start()
        (params,) = await self._ledger.find_many([(PARAMS, b"")])
        every = max(1, min(params.offline_epochs // CHECKS_PER_TIMEOUT, params.unseat_epochs // 2))
        while True:
            try:
                await self.check(epoch)
            except DDSError as error:
                event(_log, logging.WARNING, "a heartbeat could not be sent", epoch=epoch, error=error)
                epoch = await self._clock.after(epoch)
            else:
                epoch = await self._clock.after(epoch + every - 1)

    async def check(self, epoch: int) -> bool:
        """Send a heartbeat if one is due in the present epoch; whether one was sent.

        Raises:
            DDSError: the ledger cannot be asked.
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
