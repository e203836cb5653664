"""Counts what buckets have lost lately, and alerts the owner if that is much. Source: docs/spec/buckets.md, "History"."""

from __future__ import annotations

import asyncio
import shlex
from functools import cached_property, partial
from typing import Final

from dds.client.alerts.notices import is_large_removal, leave_notice
from dds.client.buckets.loader import Loader
from dds.client.buckets.reader import SCAN_ROWS_MAX
from dds.client.session import ClientSession
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.buckets.errors import Damaged
from dds.protocol.buckets.frames import under
from dds.protocol.buckets.history import History
from dds.runtime.workers import Wait, Worker
from dds.storage.client_state.term_records import DAY_MS
from dds.wire.buckets import FORMER, object_key

PAUSE_S_MIN: Final = 10.0  # before a count
PAUSE_PER_KEY_S: Final = 0.005  # of the last count, so that counting takes about 1 % of a core


class RemovalWatch:
    def __init__(self, client: ClientSession, history: History, loader: Loader) -> None:
        self._loader = loader
        self._client = client
        self._history = history
        self._buckets: set[str] = set()  # with removals since their last count
        self._changed = asyncio.Event()

    def note(self, buckets: set[str]) -> None:
        if buckets:
            self._buckets |= buckets
            self._changed.set()

    @cached_property
    def run(self) -> Worker:
        def pause(scanned: int) -> Wait:
            return Wait(event=self._changed, debounce_s=max(PAUSE_S_MIN, scanned * PAUSE_PER_KEY_S))

        async def count() -> Wait:
            return pause(await self.check())

        return Worker(count, first=pause(0))

    async def check(self) -> int:
        """Returns the number of keys that it has read."""
        scanned = 0
        for bucket in sorted(self._buckets):
            self._buckets.discard(bucket)
            try:
                scanned += await self._check(bucket)
            except Damaged:
                self.note({bucket})
        return scanned

    async def _check(self, bucket: str) -> int:
        now_ms = self._client.network.now_ms()
        scanned = 0
        removed = 0
        removed_bytes = 0
        await self._loader.load_ranges(under(FORMER + object_key(bucket, "")))
        for scanned, key in enumerate(self._history.changed_keys(bucket, ""), 1):
            if found := await self._loader.lookup(partial(self._history.removed, bucket, key, now_ms - DAY_MS)):
                removed += 1
                removed_bytes += found.size_bytes
            if not scanned % SCAN_ROWS_MAX:
                await asyncio.sleep(0)
        if await self._loader.repeat(lambda: self._is_large(bucket, removed, removed_bytes)):
            amount = f"{counted(removed, 'object')} ({human_bytes(removed_bytes)})"
            text = f"deleted or overwritten in bucket {bucket} within a day: {amount}"
            todo = f"if that was a mistake, see what can be restored: dds list --removed --bucket {shlex.quote(bucket)}"
            await asyncio.to_thread(leave_notice, self._client.home, "large-removal", text, todo, now_ms, about=bucket)
        return scanned

    async def _is_large(self, bucket: str, removed: int, removed_bytes: int) -> bool:
        """Reads only as much of the bucket as it takes to make the removal small."""
        left = 0
        left_bytes = 0
        for size in self._history.sizes(bucket):
            if not is_large_removal(removed, removed_bytes, left, left_bytes):
                break
            left += 1
            left_bytes += size
            if not left % SCAN_ROWS_MAX:
                await asyncio.sleep(0)
        return is_large_removal(removed, removed_bytes, left, left_bytes)
