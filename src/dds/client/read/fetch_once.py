"""Lets several gets share their blocks, so that none is fetched twice.

A block comes from memory while it is on its way to the disk, and later from the file that it went into. Whatever is no longer
there is fetched again. Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from cachetools import FIFOCache

from dds.client.read.dag_host import BULK_BATCH_BYTES, BULK_WINDOW, Fetch, bounded
from dds.client.read.early_blocks import early_receiver
from dds.content.reader import Request
from dds.primitives.cid import CID
from dds.runtime.tasks import finished

if TYPE_CHECKING:
    from dds.storage.trees.written_blocks import WrittenBlocks

RECENT_BYTES_MAX: Final = BULK_WINDOW.bytes_max + BULK_BATCH_BYTES  # more than a get holds before it writes
ENTRY_BYTES: Final = 256  # that a block takes in memory besides its data


class SharedBlocks:
    """For all the gets."""

    def __init__(self) -> None:
        self.recent = FIFOCache[CID, bytes](RECENT_BYTES_MAX, lambda block: len(block) + ENTRY_BYTES)
        self.fetching: dict[CID, asyncio.Event] = {}


class FetchOnce:
    """For one of them."""

    def __init__(self, shared: SharedBlocks, written: WrittenBlocks) -> None:
        self.reused_blocks = 0
        self.fetched_blocks = 0
        self._shared = shared
        self._written = written
        self._unrecorded = deque[tuple[Request, bytes]]()

    async def fetch(self, requests: Sequence[Request], fetch: Fetch) -> list[bytes]:
        """Return the verified blocks, in order. Raises what `fetch` raises."""
        shared = self._shared
        wanted: dict[CID, Request] = {}
        for each in requests:
            wanted.setdefault(each.ref.cid, each)
        self.reused_blocks += len(requests) - len(wanted)
        found: dict[CID, bytes] = {}
        while lacking := [cid for cid in wanted if cid not in found]:
            found |= self._reuse({cid: shared.recent[cid] for cid in lacking if cid in shared.recent})
            if free := [wanted[cid] for cid in lacking if cid not in found and cid not in shared.fetching]:
                found |= await self._claim(free, fetch)
            elif busy := [shared.fetching[cid] for cid in lacking if cid not in found]:
                await busy[0].wait()  # it holds no claim here, so two batches never wait for each other
        return [found[each.ref.cid] for each in requests]

    def record(self) -> None:
        """Blocks on the disk. Call it before each write: a resumed get skips written files without seeing their blocks."""
        if self._unrecorded:
            self._written.record([self._unrecorded.popleft() for _ in range(len(self._unrecorded))])

    async def _claim(self, requests: Sequence[Request], fetch: Fetch) -> dict[CID, bytes]:
        """Others wait for these blocks meanwhile. If this fails, they try their own sources."""
        cids = [each.ref.cid for each in requests]
        done = asyncio.Event()
        self._shared.fetching |= dict.fromkeys(cids, done)
        try:
            found = self._reuse(await finished(asyncio.to_thread(self._written.read, cids)))
            return found | await self._from_network([each for each in requests if each.ref.cid not in found], fetch)
        finally:
            for cid in cids:
                del self._shared.fetching[cid]
            done.set()

    async def _from_network(self, requests: Sequence[Request], fetch: Fetch) -> dict[CID, bytes]:
        awaited = {each.ref.cid: each for each in requests}
        receiver = early_receiver.get()

        def arrived(blocks: Mapping[CID, bytes]) -> None:
            for cid, block in blocks.items():
                if (request := awaited.pop(cid, None)) is not None:
                    self._shared.recent[cid] = block
                    self._unrecorded.append((request, block))
            if receiver is not None:
                receiver(blocks)

        self.fetched_blocks += len(requests)
        token = early_receiver.set(None if receiver is None else arrived)
        try:
            blocks = await fetch([*map(bounded, requests)]) if requests else []
        finally:
            early_receiver.reset(token)
        arrived(found := {each.ref.cid: block for each, block in zip(requests, blocks, strict=True)})
        return found

    def _reuse(self, blocks: dict[CID, bytes]) -> dict[CID, bytes]:
        """Pass them on early, or nothing behind them could be written until their batch is complete."""
        self.reused_blocks += len(blocks)
        if blocks and (receiver := early_receiver.get()) is not None:
            receiver(blocks)
        return blocks
