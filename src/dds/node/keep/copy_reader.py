"""Answers a node's ledger lookups from its verified copy, and leaves them to the host whenever the copy cannot do so at once.

Source: docs/spec/hosts.md, "Reading a copy".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

from dds.ledger_client.own_copy import Found
from dds.ledger_client.prefetch import Wanted
from dds.primitives.errors import DDSError
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.wire.ledger_api import Head

if TYPE_CHECKING:
    from dds.node.keep.verified_copy import VerifiedCopy

WAIT_S_MAX: Final = 2.0  # for a copy that is busy or behind
CATCH_UPS_MAX: Final = 2  # for one lookup: the first may have begun before its head was made

_log: Final = logging.getLogger("dds.ledger.copy")


class CopyReader:
    """Implements `OwnCopy`. The keeper sets `copy` each time that has caught up; any trouble unsets it until the next time."""

    def __init__(self, catch_up: Callable[[], Awaitable[object]]) -> None:
        self.copy: VerifiedCopy | None = None
        self._catch_up = catch_up
        self._is_behind = asyncio.Event()
        self._has_tried = asyncio.Event()

    @property
    def is_following(self) -> bool:
        return self.copy is not None

    def worker(self) -> Worker:
        """Replays for the lookups that wait. They do not do it themselves, since a replay cannot be interrupted."""

        async def step() -> None:
            try:
                await self._catch_up()
            finally:
                tried, self._has_tried = self._has_tried, asyncio.Event()
                tried.set()

        return Worker(step, Wait(event=self._is_behind), tolerate=logging.DEBUG)

    async def find_under(self, head: Head, newest: Callable[[], Head | None], wanted: Sequence[Wanted]) -> Found | None:
        until_s = asyncio.get_running_loop().time() + WAIT_S_MAX
        try:
            async with asyncio.timeout_at(until_s):
                await self._reach(head.height)
            return None if self.copy is None else await self.copy.find_under(lambda: (head, newest()), wanted, until_s)
        except (DDSError, TimeoutError) as error:
            event(_log, logging.DEBUG, "the ledger's copy did not answer", error=error)
            self.copy = None
            return None

    async def _reach(self, height: int) -> None:
        for _ in range(CATCH_UPS_MAX):
            if self.copy is not None and self.copy.height < height:
                self._is_behind.set()
                await self._has_tried.wait()
