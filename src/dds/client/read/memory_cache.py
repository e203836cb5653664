"""An in-memory cache of verified blocks, shared by all reads of a client and used for read-ahead.

Concurrent requests for a block share one fetch. The least recently used block is evicted first and fetched again if needed, so
a slow reader pins nothing. Callers supply the block source.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from cachetools import LRUCache

from dds.client.read.dag_host import Fetch
from dds.content.block import Ref
from dds.primitives.cid import CID
from dds.primitives.units import MIB

MEMORY_CACHE_BYTES_MAX: Final = 64 * MIB


class MemoryCache:
    def __init__(self, bytes_max: int = MEMORY_CACHE_BYTES_MAX) -> None:
        self.streams = 0  # streams that are reading ahead now
        self._bytes_max = bytes_max
        self._blocks = LRUCache[CID, bytes](bytes_max, len)
        self._pinned: dict[CID, tuple[int, bytes]] = {}  # pinned blocks, with their stream counts
        self._in_flight: dict[CID, asyncio.Future[Mapping[CID, bytes]]] = {}

    def share_bytes(self) -> int:
        """Return one more stream's read-ahead allowance. Half of the cache is left for blocks that are read again."""
        return self._bytes_max // 2 // (self.streams + 1)

    def has(self, cid: CID) -> bool:
        """Whether the block is cached or being fetched."""
        return cid in self._blocks or cid in self._in_flight or cid in self._pinned

    def holds(self, cid: CID) -> bool:
        return cid in self._blocks

    def cached(self, refs: Iterable[Ref]) -> dict[CID, bytes]:
        return {ref.cid: block for ref in refs if (block := self._take(ref.cid)) is not None}

    def take_in_hand(self, cid: CID, block: bytes) -> None:
        """Pin the block that a stream is at while its reader is busy, so that other streams can share it."""
        self._pinned[cid] = self._pinned.get(cid, (0, block))[0] + 1, block

    def let_go(self, cid: CID) -> None:
        count, block = self._pinned.pop(cid)
        if count > 1:
            self._pinned[cid] = count - 1, block

    async def fetch(self, refs: Sequence[Ref], fetch: Fetch) -> list[bytes]:
        """Return the blocks in order, using `fetch` for cache misses. Raises whatever `fetch` raises."""
        if len(refs) == 1 and (block := self._take(refs[0].cid)) is not None:
            return [block]
        got: dict[CID, bytes] = {}
        while True:
            got |= self.cached(ref for ref in refs if ref.cid not in got)
            missing = {ref.cid: ref for ref in refs if ref.cid not in got}
            if not missing:
                return [got[ref.cid] for ref in refs]
            if own := [ref for ref in missing.values() if ref.cid not in self._in_flight]:
                got |= await self._fetch_missing(own, fetch)
                continue
            done, _ = await asyncio.wait({self._in_flight[cid] for cid in missing}, return_when=asyncio.FIRST_COMPLETED)
            for arrival in done:  # empty if that fetch failed or was cancelled; then we fetch them
                got |= {cid: block for cid, block in arrival.result().items() if cid in missing}

    async def _fetch_missing(self, refs: Sequence[Ref], fetch: Fetch) -> dict[CID, bytes]:
        arrival: asyncio.Future[Mapping[CID, bytes]] = asyncio.get_running_loop().create_future()
        self._in_flight |= {ref.cid: arrival for ref in refs}
        blocks: dict[CID, bytes] = {}
        try:
            blocks = dict(zip((ref.cid for ref in refs), await fetch(refs), strict=True))
            for cid, block in blocks.items():
                self.keep(cid, block)
            return blocks
        finally:
            for ref in refs:
                del self._in_flight[ref.cid]
            arrival.set_result(blocks)

    def _take(self, cid: CID) -> bytes | None:
        block = self._blocks.get(cid)
        if block is None and cid in self._pinned:
            block = self._pinned[cid][1]
            self.keep(cid, block)
        return block

    def keep(self, cid: CID, block: bytes) -> None:
        if len(block) <= self._bytes_max:
            self._blocks[cid] = block
