"""Buffers a few batches of blocks between the reader and the packer, so that deduplication can look them up first.

Runs in a put's worker thread and sets the lookahead distance; the lookups run on the event loop (client/write/dedup.py).
Memory: at most AHEAD_BATCHES + 1 batches of BATCH_BYTES_MAX.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final

from dds.client.write.dedup import NETWORK, OFF, Batch, Reuse
from dds.client.write.packer import BlockPlace, Packer
from dds.content.block import Block
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.units import MIB
from dds.protocol.fingerprints import Lookups
from dds.storage.client_state.catalog import Catalog, Location
from dds.wire.segment import decode_index

BATCH_BYTES_MAX: Final = 8 * MIB
BATCH_BLOCKS_MAX: Final = 256
AHEAD_BATCHES: Final = 3

Await = Callable[[Coroutine[Any, Any, dict[CID, BlockPlace]]], dict[CID, BlockPlace]]


@dataclass(slots=True)
class LookAhead:
    """Call `block` for each block, then `finish`. Meanwhile the packer calls `known`."""

    reuse: Reuse
    catalog: Catalog
    loop: asyncio.AbstractEventLoop
    wait: Await  # runs on the loop, blocks this thread
    reused_bytes: int = 0
    from_others_bytes: int = 0
    _filling: deque[tuple[Block, int]] = field(default_factory=deque)
    _filled_bytes: int = 0
    _lookups: Lookups = field(default_factory=Lookups)
    _waiting: deque[tuple[Batch, deque[tuple[Block, int]]]] = field(default_factory=deque)
    _sizes: dict[CID, int] = field(default_factory=dict)  # for the batch being packed
    _places: dict[CID, BlockPlace] = field(default_factory=dict)
    preferred: Collection[SegmentID] = ()  # the segments that this object's pack has built

    def block(self, packer: Packer, block: Block, position: int) -> None:
        """Take the object's next block. Earlier blocks are packed once their lookups are decided."""
        if self.reuse.mode == OFF:
            packer.block(block, position)
            return
        self._filling.append((block, position))
        self._filled_bytes += block.size_bytes
        if self._filled_bytes >= BATCH_BYTES_MAX or len(self._filling) >= BATCH_BLOCKS_MAX:
            self._begin(is_last=False)
            while len(self._waiting) > (AHEAD_BATCHES if self.reuse.mode == NETWORK else 0):
                self._pack(packer)

    def finish(self, packer: Packer) -> None:
        """Pack the remaining blocks."""
        if self._filling:
            self._begin(is_last=True)
        while self._waiting:
            self._pack(packer)
        self._sizes, self._places = {}, {}

    def known(self, block: CID) -> BlockPlace | None:
        """Return the block's location on the network, if it can be reused."""
        if self.reuse.mode == OFF:
            return None
        if block not in self._sizes:  # a manifest section, which bypasses the batches
            batch = Batch({block: 0}, dict(self.catalog.lookup([block])))
            return self.wait(self.reuse.decide(batch, at_home=True)).get(block) if batch.home else None
        place = self._places.get(block)
        if place is not None:
            self.reused_bytes += self._sizes[block]
            if place.segment in self.reuse.from_others:
                self.from_others_bytes += self._sizes[block]
        return place

    def _begin(self, *, is_last: bool) -> None:
        blocks, self._filling, self._filled_bytes = self._filling, deque(), 0
        sizes = {block.cid: block.size_bytes for block, _ in blocks}
        batch = Batch(sizes, self._locations(list(sizes)), self._lookups.of(sizes, is_last=is_last))
        if self.reuse.mode == NETWORK:
            self.loop.call_soon_threadsafe(self.reuse.begin, batch)
        self._waiting.append((batch, blocks))

    def _locations(self, blocks: list[CID]) -> dict[CID, Location]:
        """The catalog has a block's first location. A pack may have copied it because sharing that costs too much."""
        found = self.catalog.lookup(blocks)
        if self.preferred and (elsewhere := {cid for cid, at in found.items() if at.segment_id not in self.preferred}):
            for segment in sorted(self.preferred):
                entries = () if (cached := self.catalog.segment(segment)) is None else decode_index(cached.index_raw)
                found |= {each.cid: Location(segment, row) for row, each in enumerate(entries) if each.cid in elsewhere}
        return found

    def _pack(self, packer: Packer) -> None:
        batch, blocks = self._waiting.popleft()
        self._sizes = batch.sizes
        self._places = self.wait(self.reuse.decide(batch)) if batch.home or self.reuse.mode == NETWORK else {}
        while blocks:  # a block that the packer has copied is freed at once
            packer.block(*blocks.popleft())
