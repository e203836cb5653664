"""Tells the ledger of a rebuild that will outlast the next audit, for as long as it runs.

Source: docs/spec/ledger.md, "Rebuilding a disk".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from dds.ledger.records import CHAIN, STANDINGS, Standing, number_key
from dds.ledger.rules.absence import REBUILD_LEASE_EPOCHS
from dds.ledger.rules.standing import is_rebuilding
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError
from dds.primitives.keys import SigningKey
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all
from dds.wire.ledger import DeclareRebuild

CHECK_EVERY_S: Final = 300.0  # witnesses report a loss 21 minutes after they have found it
RENEWED_EPOCHS: Final = 24

_log: Final = logging.getLogger("dds.losses")


class RebuildNotice:
    def __init__(self, key: SigningKey, ledger: LedgerClient) -> None:
        self._key = key
        self._ledger = ledger
        self.is_declared = False
        self._next_epoch = 0  # a refusal is not repeated at once

    def see(self, standing: Standing | None, epoch: int) -> int:
        """Note what the ledger says, and return the epochs that are left of the declaration."""
        absence = standing.absence if standing is not None and is_rebuilding(standing) else None
        left = 0 if absence is None else max(0, absence.end_epoch - epoch)
        self.is_declared = left > 0
        return left

    @asynccontextmanager
    async def during(self, number: int, is_large: Callable[[], bool]) -> AsyncIterator[None]:
        """Declare the work inside if it takes long."""

        async def watch() -> None:
            while True:
                await asyncio.sleep(CHECK_EVERY_S)
                if is_large():
                    await self.declare(number)

        watching = asyncio.create_task(watch())
        try:
            yield
        finally:
            await cancel_all([watching])

    async def declare(self, number: int) -> None:
        """Begin or renew it, if that is due. The rebuild goes on whatever the ledger answers."""
        try:
            chain, standing = await self._ledger.find_many([(CHAIN, b""), (STANDINGS, number_key(number))])
            is_due = (
                self.see(standing, chain.epoch) <= REBUILD_LEASE_EPOCHS - RENEWED_EPOCHS and chain.epoch >= self._next_epoch
            )
            if is_due:
                self._next_epoch = chain.epoch + 1
                await self._ledger.submit(self._key, DeclareRebuild(number, is_finished=False))
                self.is_declared = True
        except DDSError as error:
            event(_log, logging.WARNING, "the rebuild is not declared, so audits may fine the missing shares", error=error)

    async def finish(self, number: int) -> None:
        """Raises DDSError."""
        await self._ledger.submit(self._key, DeclareRebuild(number, is_finished=True))
        self.is_declared = False
