"""Keeps a node's index of holders up to date, off the event loop, and records each segment's new holders."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from typing import Final

from dds.ledger.records import Segment
from dds.primitives.ids import SegmentID
from dds.protocol.neighbours import Neighbours, Row, just_before, row_of
from dds.runtime.tasks import finished
from dds.runtime.workers import Wait, Worker
from dds.storage.node_state.holder_files import HolderFiles

NEWCOMERS_MAX: Final = 1 << 17  # segments; beyond this, only the repairer sends manifests to new holders


class HolderIndex:
    """`on_entries` and `heard_of` only queue their changes; `run` or `flush` writes them."""

    def __init__(self, directory: Path) -> None:
        self.neighbours = Neighbours(HolderFiles(directory))
        self.newcomers: dict[SegmentID, set[int]] = {}  # removed once they have the manifests
        self._pending: list[tuple[bytes, bytes, dict[SegmentID, Row]]] = []
        self._has_pending, self._writing = asyncio.Event(), asyncio.Lock()

    def on_entries(self, after: bytes, last: bytes, entries: Mapping[SegmentID, Segment | None]) -> None:
        """Queue the ledger's entries of all segments held here with after < id <= last."""
        rows = {each: row for each, entry in entries.items() if (row := row_of(each, entry)) is not None}
        self._pending.append((after, last, rows))
        self._has_pending.set()

    def heard_of(self, segment_id: SegmentID, entry: Segment | None) -> None:
        self.on_entries(just_before(segment_id), segment_id, {segment_id: entry})

    @cached_property
    def run(self) -> Worker:
        return Worker(self.flush, Wait(event=self._has_pending))

    async def flush(self) -> None:
        async with self._writing:
            self._has_pending.clear()
            pending, self._pending = self._pending, []
            changes = await finished(asyncio.to_thread(lambda: [self.neighbours.replace(*each) for each in pending]))
        for segment_id, numbers in (item for came in changes for item in came.items()):
            if len(self.newcomers) < NEWCOMERS_MAX:
                self.newcomers.setdefault(segment_id, set()).update(numbers)
