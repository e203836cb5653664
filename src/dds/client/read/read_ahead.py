"""Fetches a block's neighbours with it, for a reader that takes files one by one, typically a browser.

A request costs a round trip, often a new connection, and more CPU than dozens of small blocks. Neighbours are verified like any
block. They wait here, apart from the caches, and only a read of the same object gets them: a segment may also hold blocks of
content that is refused or erased. protocol/read_ahead_plan.py chooses them. Source: docs/spec/reading.md, "Neighbours".
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final, NamedTuple

from dds.client.discovery.segments import Segment
from dds.client.read.dag_host import Fetch
from dds.client.read.fetcher import Fetcher
from dds.client.read.memory_cache import MemoryCache
from dds.content.block import Ref
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import FormatError, UnavailableError
from dds.primitives.units import KIB, MIB
from dds.protocol.read_ahead_plan import CHUNK_BYTES, Allowance, Rows, rows_below, run_around
from dds.wire.segment import IndexEntry

SEGMENT_BYTES_MAX: Final = 2 * MIB  # of one that is read whole
RAW_BYTES_MAX: Final = 8 * MIB  # after decompression
FILE_BYTES_MAX: Final = 128 * KIB
TRIGGER_FILES: Final = 2  # a single file is read alone
TIMEOUT_S: Final = 0.5  # extended by the round-trip time
EAGER_TIMEOUT_S: Final = 2.0  # a server's other requests delay it too
PAUSE_S: Final = 600.0  # after a timeout
WAITING_BYTES_MAX: Final = 32 * MIB
WAITING_BLOCKS_MAX: Final = 16_384


class _Waiting(NamedTuple):
    block: bytes
    stored_bytes: int
    rows: Rows
    row: int


class ReadAhead:
    """One client's read-ahead. Unless `is_eager`, as in a gateway, it reads only small segments, on a distant link."""

    def __init__(self, shelf: MemoryCache) -> None:
        self.is_eager = False
        self._cache = shelf
        self._allowance = Allowance()
        self._paused_until_s = -math.inf
        self._arriving: dict[tuple[bytes, CID], asyncio.Event] = {}  # by object and block
        self._waiting = OrderedDict[tuple[bytes, CID], _Waiting]()  # the same; oldest first
        self._waiting_bytes = 0

    async def fetch(self, content: CID, fetch: Fetch, refs: Sequence[Ref]) -> list[bytes]:
        """Return the blocks in order, using `fetch` for those that were not read ahead."""
        found = [await self._take(content, ref) for ref in refs]
        missing = [ref for ref, block in zip(refs, found, strict=True) if block is None]
        fetched = iter(await fetch(missing) if missing else ())
        return [next(fetched) if block is None else block for block in found]

    async def block(
        self, fetcher: Fetcher, segment: Segment, entry: IndexEntry, content: bytes = b"", tree_bytes: int = 0
    ) -> bytes | None:
        """Fetch a block of `content` with its neighbours, or return None if it should be fetched alone."""
        if entry.cid == content:
            return None
        row = segment.by_cid[entry.cid]
        segment.rows.asked |= 1 << row
        if self.is_eager:
            await asyncio.sleep(0)  # requests that arrived together are all noted before the first one chooses
        if (block := await self._take(content, Ref(entry.cid))) is not None:
            return block
        segment.rows.fetched |= 1 << row
        others = self._choose(fetcher, segment, row, tree_bytes)
        if others and self._spend(fetcher, segment, row, others):
            return await self._fetch_with(fetcher, segment, entry, content, others)
        self._allowance.earn(entry.stored_bytes, was_ahead=False)
        return None

    def _choose(self, fetcher: Fetcher, segment: Segment, row: int, tree_bytes: int) -> dict[int, IndexEntry]:
        entries = segment.entries or []
        entry = entries[row]
        is_file = codec_of(entry.cid) == RAW
        is_distant = fetcher.network.connections.is_distant

        def is_missing(at: int) -> bool:
            return not segment.rows.fetched >> at & 1 and not self._cache.holds(entries[at].cid)

        is_small = entry.stored_bytes <= FILE_BYTES_MAX and (is_file or self.is_eager)
        segment.files_read += is_small
        if is_distant and is_small and segment.files_read == TRIGGER_FILES and segment.record.data_bytes <= SEGMENT_BYTES_MAX:
            rows = range(len(entries))
        elif not self.is_eager or entry.raw_bytes >= CHUNK_BYTES:
            return {}
        elif is_distant and not is_file:
            rows = rows_below(entries, row, tree_bytes)
        else:
            rows = run_around(entries, row, segment.rows.asked, is_missing)
        return {at: entries[at] for at in rows if is_missing(at)}

    def _spend(self, fetcher: Fetcher, segment: Segment, row: int, others: dict[int, IndexEntry]) -> bool:
        now_s = asyncio.get_running_loop().time()
        if now_s < self._paused_until_s or sum(each.raw_bytes for each in others.values()) > RAW_BYTES_MAX:
            return False
        if (purse := fetcher.network.purse) is not None and purse.has_spent_half():
            return False
        entries = segment.entries or []
        span = entries[min(row, *others) : max(row, *others) + 1]  # gaps are downloaded too
        return self._allowance.spend(sum(each.stored_bytes for each in span) - entries[row].stored_bytes, now_s)

    async def _fetch_with(
        self, fetcher: Fetcher, segment: Segment, entry: IndexEntry, content: bytes, others: dict[int, IndexEntry]
    ) -> bytes | None:
        segment.rows.fetched |= sum(1 << row for row in others)  # whatever happens: no row is guessed twice
        keys = [(content, each.cid) for each in others.values()]
        arrival = asyncio.Event()
        self._arriving |= dict.fromkeys(keys, arrival)
        try:
            async with asyncio.timeout(fetcher.network.connections.wait_s(EAGER_TIMEOUT_S if self.is_eager else TIMEOUT_S)):
                wanted, *blocks = await fetcher.blocks(segment, [entry, *others.values()])
        except TimeoutError:
            self._paused_until_s = asyncio.get_running_loop().time() + PAUSE_S
            return None
        except FormatError, UnavailableError:
            return None  # the failure may concern only unwanted blocks
        finally:
            for key in keys:
                self._arriving.pop(key, None)
            arrival.set()
        self._allowance.earn(entry.stored_bytes, was_ahead=False)
        for key, row, block in zip(keys, others, blocks, strict=True):
            self._keep(key, _Waiting(block, others[row].stored_bytes, segment.rows, row))
        return wanted

    def _keep(self, key: tuple[bytes, CID], waiting: _Waiting) -> None:
        if key not in self._waiting:
            self._waiting[key] = waiting
            self._waiting_bytes += len(waiting.block)
        while self._waiting_bytes > WAITING_BYTES_MAX or len(self._waiting) > WAITING_BLOCKS_MAX:
            self._waiting_bytes -= len(self._waiting.popitem(last=False)[1].block)

    async def _take(self, content: bytes, ref: Ref) -> bytes | None:
        key = content, ref.cid
        if (arrival := self._arriving.get(key)) is not None:
            await arrival.wait()
        if (waiting := self._waiting.get(key)) is None or len(waiting.block) > ref.bytes_max:
            return None
        del self._waiting[key]
        self._waiting_bytes -= len(waiting.block)
        waiting.rows.asked |= 1 << waiting.row
        self._allowance.earn(waiting.stored_bytes, was_ahead=True)
        return waiting.block
