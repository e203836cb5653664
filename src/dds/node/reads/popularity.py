"""Counts the reads that a node serves, per segment; an edge counts them per object. The counts are saved periodically.

One read is as many bytes as the node's share of the segment. So a full read of a segment counts about once at each node that
served it, and a single block barely counts. protocol/popularity.py decays the counts. A crash loses the counts since the last
save, which is acceptable for statistics.

Serving only increments a per-fragment counter in memory; a thread maps fragments to segments later.
Source: docs/spec/tiering.md, "Popularity".
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final

from dds.node.part import Part
from dds.primitives.cid import CID
from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.ids import FragmentRoot, SegmentID
from dds.protocol.popularity import CONTENTS_MAX, READ, SEGMENTS_MAX, Popularity
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import write_atomic
from dds.storage.fragments.fragment_store import FragmentStore

FOLD_EVERY_S: Final = 60.0
SAVE_EVERY_S: Final = 900.0
FRAGMENTS_PENDING_MAX: Final = 1 << 14  # served but not yet summed; further fragments are not counted

_log: Final = logging.getLogger("dds.popularity")


class PersistentCounts:
    """Counts that outlive a restart: popularity.state in a directory."""

    def __init__(self, directory: Path, keys_max: int) -> None:
        self._path = directory / "popularity.state"
        self._counts = self._load(keys_max)
        self._dirty = False

    def _load(self, keys_max: int) -> Popularity:
        """Start empty if the file is missing or invalid, since statistics must not keep a node from starting."""
        try:
            return Popularity.from_state(self._path.read_bytes(), keys_max)
        except FileNotFoundError:
            return Popularity(keys_max)
        except (OSError, FormatError) as error:
            event(_log, logging.WARNING, "popularity begins anew", error=error)
            return Popularity(keys_max)

    def add(self, key: bytes, amount: int, now_ms: int) -> None:
        self._counts.add(key, amount, now_ms)
        self._dirty = True

    def reads(self, key: bytes, now_ms: int) -> int:
        return self._counts.reads(key, now_ms)

    async def save(self) -> None:
        """Save any changes. A disk error only loses the counts."""
        if self._dirty:
            self._dirty = False
            try:
                await asyncio.to_thread(write_atomic, self._path, self._counts.to_state())
            except ConfigError as error:
                event(_log, logging.WARNING, "popularity could not be saved", error=error)


class PopularityCounter(Part):
    """Call `served` and `reads` on the event loop, and `stop` at the end."""

    serves_requests = True

    def __init__(self, store: FragmentStore, directory: Path, clock_ms: Callable[[], int] = wall_clock_ms) -> None:
        self._store, self._clock_ms = store, clock_ms
        self._counts = PersistentCounts(directory, SEGMENTS_MAX)
        self._pending: dict[FragmentRoot, int] = {}
        self._turn = asyncio.Lock()
        self._saved_s = time.monotonic()

    def served(self, root: FragmentRoot, byte_count: int) -> None:
        """Count bytes served of a fragment."""
        if byte_count > 0 and (root in self._pending or len(self._pending) < FRAGMENTS_PENDING_MAX):
            self._pending[root] = self._pending.get(root, 0) + byte_count

    def repaired(self, root: FragmentRoot, byte_count: int) -> None:
        """Subtract bytes that were just served for a repair, which is not demand."""
        if left := max(0, self._pending.pop(root, 0) - byte_count):
            self._pending[root] = left

    async def reads(self, segments: Sequence[bytes]) -> list[int]:
        """Return each segment's reads, in thousandths."""
        await self.fold()
        now_ms = self._clock_ms()
        return [self._counts.reads(segment, now_ms) for segment in segments]

    async def fold(self) -> None:
        """Sum the bytes served since the last call, by segment."""
        async with self._turn:
            served, self._pending = self._pending, {}
            if served:
                shares = await asyncio.to_thread(self._shares, list(served))
                self._add(served, shares)

    def _shares(self, roots: Sequence[FragmentRoot]) -> list[tuple[SegmentID, int] | None]:
        return [self._store.share_of(root) for root in roots]

    def _add(self, served: dict[FragmentRoot, int], shares: Sequence[tuple[SegmentID, int] | None]) -> None:
        now_ms, whole = self._clock_ms(), dict[SegmentID, int]()
        served_of: dict[SegmentID, int] = {}
        for byte_count, share in zip(served.values(), shares, strict=True):
            if share is not None and share[1] > 0:
                whole[share[0]] = share[1]
                served_of[share[0]] = served_of.get(share[0], 0) + byte_count
        for segment, byte_count in served_of.items():
            self._counts.add(segment, byte_count * READ // whole[segment], now_ms)

    @cached_property
    def run(self) -> Worker:
        return Worker(self._step, Wait(FOLD_EVERY_S))

    async def _step(self) -> None:
        await self.fold()
        if time.monotonic() - self._saved_s >= SAVE_EVERY_S:
            self._saved_s = time.monotonic()
            await self._counts.save()

    def jobs(self) -> Mapping[str, Worker]:
        return {"popularity": self.run}

    async def stop(self) -> None:
        await self.fold()
        await self._counts.save()


class ContentCounter:
    """The bytes that an edge served, by object. The reader says which object a block belongs to.

    Call `served` and `served_bytes` on the event loop, and `save` at the end.
    """

    def __init__(self, directory: Path, clock_ms: Callable[[], int] = wall_clock_ms) -> None:
        self._clock_ms = clock_ms
        self._counts = PersistentCounts(directory, CONTENTS_MAX)

    def served(self, content: CID, byte_count: int) -> None:
        if byte_count > 0:
            self._counts.add(content, byte_count, self._clock_ms())

    def served_bytes(self, contents: Sequence[bytes]) -> list[int]:
        now_ms = self._clock_ms()
        return [self._counts.reads(content, now_ms) for content in contents]

    @cached_property
    def run(self) -> Worker:
        return Worker(self.save, Wait(SAVE_EVERY_S))

    async def save(self) -> None:
        await self._counts.save()
