"""Batches a session's changes: its catalog is synchronized at most every BATCH_S, and when it closes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from dds.runtime.tasks import cancel_all, wait_for_event
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

BATCH_S: Final = 5.0
RETRY_S_MAX: Final = 600.0  # the pause doubles after each failure


class SyncScheduler:
    """Runs `sync` after changes, and again until it returns True. `sync` must not raise a DDSError."""

    def __init__(self, sync: Callable[[], Awaitable[bool]], home: Home | None = None) -> None:
        self._home = home
        self._sync, self._is_due, self._closing = sync, False, asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self.is_required = False  # there was a change that other homes can learn only from the catalog

    def changed(self, *, is_on_ledger: bool = False) -> None:
        """Schedule a synchronization, if the catalog is on the network. `is_on_ledger`: the change is only a payment."""
        if self._home is not None and not catalog_mode(self._home).is_on:
            return
        self.is_required |= not is_on_ledger
        self.start()

    def start(self) -> None:
        """Schedule a synchronization whose failure does not fail this session."""
        self._is_due = True
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        pause_s = BATCH_S
        while self._is_due:
            await wait_for_event(self._closing, pause_s)
            self._is_due = False
            if await self._sync():
                pause_s = BATCH_S
            elif not self._closing.is_set():
                self._is_due = True
                pause_s = min(2 * pause_s, RETRY_S_MAX)

    async def finish(self) -> None:
        self._closing.set()
        if self._task is not None:
            await self._task

    async def flush(self) -> None:
        """As `finish`, in a session that goes on."""
        try:
            await self.finish()
        finally:
            self._closing.clear()

    async def cancel(self) -> None:
        await cancel_all([] if self._task is None else [self._task])
