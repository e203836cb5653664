"""Reads a whole small segment once a reader, typically a browser, starts on its files one by one.

The files of a small site are spread over k nodes, so each would cost a new connection and TCP's slow start. One request to each
node brings them all. On a link too slow for that the attempt is abandoned. Source: docs/spec/reading.md.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from typing import Final

from dds.client.discovery.segments import Segment
from dds.client.read.fetcher import Fetcher
from dds.client.read.memory_cache import MemoryCache
from dds.content.block import Ref
from dds.primitives.cid import RAW, codec_of
from dds.primitives.errors import FormatError, UnavailableError
from dds.primitives.units import KIB, MIB
from dds.wire.segment import IndexEntry

SEGMENT_BYTES_MAX: Final = 2 * MIB  # in a larger one neighbouring files share a node, and so its connections
RAW_BYTES_MAX: Final = 8 * MIB  # after decompression
FILE_BYTES_MAX: Final = 128 * KIB
TRIGGER_FILES: Final = 2  # a single file is read alone
TIMEOUT_S: Final = 0.5  # extended by the round-trip time
PAUSE_S: Final = 600.0  # after a timeout


class ReadAhead:
    """One client's segment read-ahead. The blocks go to its cache."""

    def __init__(self, shelf: MemoryCache) -> None:
        self._cache = shelf
        self._paused_until_s = -math.inf

    async def block(self, fetcher: Fetcher, segment: Segment, entry: IndexEntry) -> bytes | None:
        """Fetch the block with the rest of its segment, or return None if it should be fetched alone."""
        now, connections = asyncio.get_running_loop().time, fetcher.network.connections
        if codec_of(entry.cid) != RAW or entry.stored_bytes > FILE_BYTES_MAX or segment.record.data_bytes > SEGMENT_BYTES_MAX:
            return None
        segment.files_read += 1
        if segment.files_read != TRIGGER_FILES or not connections.is_distant or now() < self._paused_until_s:
            return None
        rest = {each.cid: each for each in segment.entries or () if not self._cache.has(each.cid)}
        if sum(each.raw_bytes for each in rest.values()) > RAW_BYTES_MAX:
            return None
        block: bytes | None = None

        async def fetch(refs: Sequence[Ref]) -> list[bytes]:
            nonlocal block
            block, *others = await fetcher.blocks(segment, [entry, *(rest[ref.cid] for ref in refs)])
            return others

        try:
            async with asyncio.timeout(connections.wait_s(TIMEOUT_S)):
                await self._cache.fetch([Ref(cid, None) for cid in rest], fetch)
        except TimeoutError:
            self._paused_until_s = now() + PAUSE_S
        except (FormatError, UnavailableError):
            return None  # the failure may concern only unwanted blocks
        return block
