"""The schedule of a node's part that keeps something for each anchor that it holds a share of: a head or an append log.

The part compares with the other holders soon after a share arrives and then daily, and deletes with the last share.
Source: docs/spec/heads.md, "Replacing a holder".
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, Protocol

from dds.node.part import Part
from dds.node.peers.host import wait_for_event
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID, id_text
from dds.runtime.tasks import gather_all
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.node_state.anchored_store import Due
from dds.wire.segment import EncodingRecord

log = logging.getLogger("dds.anchors")

FIRST_SYNC_MS: Final = 5_000  # after a share arrives; then twice as long after each failure
SYNC_EVERY_MS: Final = 24 * 3_600_000
RETRY_MS_MAX: Final = 3_600_000
SYNCED_AT_ONCE: Final = 4


class Queue(Protocol):
    def schedule(self, anchor: SegmentID, due_ms: int, failures: int = 0) -> None: ...

    def first_due(self, count: int) -> list[Due]: ...

    def delete(self, anchor: SegmentID) -> None: ...


class AnchorKeeper(Part, ABC):
    serves_requests = True

    def __init__(self, queue: Queue, store: FragmentStore, clock_ms: Callable[[], int]) -> None:
        self._queue, self._store, self._clock_ms = queue, store, clock_ms
        self._arrivals: set[SegmentID] = set()
        self._news = asyncio.Event()

    @abstractmethod
    def _may_be_anchor(self, encoding: EncodingRecord) -> bool: ...

    @abstractmethod
    async def _sync(self, anchor: SegmentID) -> bool:
        """Whether this node is up to date and may vote."""

    def arrived(self, encoding: EncodingRecord) -> None:
        """A share was committed."""
        if self._may_be_anchor(encoding):
            self._arrivals.add(encoding.segment_id)
            self._news.set()

    async def _run(self) -> None:
        while True:
            self._news.clear()
            await wait_for_event(self._news, await self.sync_due() / 1000)

    async def sync_due(self) -> int:
        """Compare those that are due with their other holders. Returns the milliseconds until the next is.

        Raises:
            StorageError, ConfigError
        """
        while True:
            while self._arrivals:
                await asyncio.to_thread(self._queue.schedule, self._arrivals.pop(), self._clock_ms() + FIRST_SYNC_MS)
            rows, now_ms = await asyncio.to_thread(self._queue.first_due, SYNCED_AT_ONCE), self._clock_ms()
            due = [row for row in rows if not 0 < row.due_ms - now_ms <= SYNC_EVERY_MS]  # the clock may have been set back
            if not due:
                return rows[0].due_ms - now_ms if rows else SYNC_EVERY_MS
            await gather_all([self._attend(row) for row in due])

    async def _attend(self, row: Due) -> None:
        if not await asyncio.to_thread(self._store.known, [row.anchor]):
            await asyncio.to_thread(self._queue.delete, row.anchor)
            return
        try:
            is_in_trash = not (await asyncio.to_thread(self._store.holding, [row.anchor]))[0]
            is_done = is_in_trash or await self._sync(row.anchor)
        except DDSError as error:
            log.info("anchor %s was not compared with its other holders: %s", id_text(row.anchor), error.message)
            is_done = False
        failures = 0 if is_done else row.failures + 1
        pause_ms = SYNC_EVERY_MS if is_done else min(FIRST_SYNC_MS << min(failures, 16), RETRY_MS_MAX)
        await asyncio.to_thread(self._queue.schedule, row.anchor, self._clock_ms() + pause_ms, failures)
