"""Compresses a site's text once, and keeps the result in memory. Source: RFC 9110, sections 8.4 and 12.5.3.

Nothing is served from here alone: each request has passed the admission and the denylist on its way to the file.
"""

from __future__ import annotations

import asyncio
import re
import weakref
import zlib
from collections import OrderedDict
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from dds.client.read.opened import OpenedContent
from dds.gateway.board import Board
from dds.primitives.cid import CID
from dds.primitives.units import KIB, MIB
from dds.runtime.file_streams import Pieces

TEXT_BYTES_MIN: Final = KIB  # less fits into one packet anyway
TEXT_BYTES_MAX: Final = 16 * MIB
KEPT_BYTES_MAX: Final = 48 * MIB  # as much again is for work in progress, and for evicted texts that slow readers still hold
ENTRY_BYTES: Final = KIB  # estimated size of an entry besides its body
INLINE_BYTES_MAX: Final = 16 * KIB  # a thread would cost more than compressing this
PIECE_BYTES: Final = 128 * KIB
GZIP_WBITS: Final = 31

_TEXT_TYPE: Final = re.compile(r"text/.*|.*(json|[/+]xml|javascript|/wasm|/yaml|/toml|icon)|font/[ot]tf")
_CODING: Final = re.compile(r"(?:^|,)(gzip|\*)(?:;q=([01](?:\.[0-9]*)?))?(?=,|$)")


@lru_cache(64)
def takes_gzip(accept_encoding: str) -> bool:
    weights = dict(_CODING.findall("".join(accept_encoding.lower().split())))
    return float(weights.get("gzip", weights.get("*", "0")) or "1") > 0


def is_compressible(type_: str, size: int) -> bool:
    return TEXT_BYTES_MIN <= size <= TEXT_BYTES_MAX and _TEXT_TYPE.fullmatch(type_.partition(";")[0]) is not None


@dataclass(frozen=True, eq=False)
class Gzipped:
    data: bytes

    async def read(self, start: int, stop: int) -> Pieces:
        for at in range(start, stop, PIECE_BYTES):
            yield self.data[at : min(at + PIECE_BYTES, stop)]


class Compressor:
    """`revision`: changes whenever the denylist does."""

    def __init__(self, board: Board, revision: Callable[[], int], bytes_max: int = KEPT_BYTES_MAX) -> None:
        self._board = board
        self._revision = revision
        self._bytes_max = bytes_max
        self._kept = OrderedDict[tuple[CID, CID], Gzipped]()  # by object and file; most recently used last
        self._locks = weakref.WeakValueDictionary[tuple[CID, CID], asyncio.Lock]()
        self._evicted = weakref.WeakSet[Gzipped]()
        self._kept_bytes = 0
        self._working_bytes = 0
        self._purged = board.now(), revision()

    async def gzipped(self, content: CID, file: OpenedContent) -> Gzipped | None:
        """None if there is no memory for it now. Raises as `OpenedContent.read_range`."""
        key = content, file.cid
        async with self._locks.setdefault(key, asyncio.Lock()):
            self._purge()
            if key in self._kept:
                self._kept.move_to_end(key)
                return self._kept[key]
            if self._working_bytes + sum(len(each.data) for each in self._evicted) + file.size > self._bytes_max:
                return None
            since = self._purged
            self._working_bytes += file.size
            try:
                made = await _compress(file)
            finally:
                self._working_bytes -= file.size
            self._kept[key] = made
            self._kept_bytes += len(made.data) + ENTRY_BYTES
            if self._has_changed(content, *since):  # a purge in the meantime has not seen this entry
                self._evict(key)
            while self._kept_bytes > self._bytes_max:
                self._evict(next(iter(self._kept)))
            return made

    def _purge(self) -> None:
        """Drop what may have been erased or refused."""
        if (now := (self._board.now(), self._revision())) != self._purged:
            since, revision = self._purged
            for key in [key for key in self._kept if revision != now[1] or self._board.has_changed(key[0], since)]:
                self._evict(key)
            self._purged = now

    def _has_changed(self, content: CID, since: int, revision: int) -> bool:
        return self._revision() != revision or self._board.has_changed(content, since)

    def _evict(self, key: tuple[CID, CID]) -> None:
        self._evicted.add(gone := self._kept.pop(key))
        self._kept_bytes -= len(gone.data) + ENTRY_BYTES


async def _compress(file: OpenedContent) -> Gzipped:
    packer = zlib.compressobj(wbits=GZIP_WBITS)
    packed = []
    async with aclosing(file.read_range(0, file.size)) as pieces:
        async for piece in pieces:
            is_small = file.size <= INLINE_BYTES_MAX
            packed.append(packer.compress(piece) if is_small else await asyncio.to_thread(packer.compress, piece))
    return Gzipped(b"".join([*packed, packer.flush()]))
