"""Batches a session's changes: its catalog is synchronized at most every BATCH_S, and when it closes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from dds.runtime.tasks import cancel_all, wait_for_event
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

BATCH_S: Final = 30.0


class SyncScheduler:
    """Runs `sync` after changes. `sync` must not raise a DDSError."""

    def __init__(self, sync: Callable[[], Awaitable[None]], home: Home | None = None) -> None:
        self._home = home
        self._sync, self._is_due, self._closing = sync, False, asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def changed(self) -> None:
        """Schedule a synchronization, if the catalog is on the network."""
        if self._home is not None and not catalog_mode(self._home).is_on:
            return
        self._is_due = True
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        while self._is_due:
            await wait_for_event(self._closing, BATCH_S)
            self._is_due = False
            await self._sync()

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
