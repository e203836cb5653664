"""Streams long files to many, possibly slow, readers in bounded memory.

An in-memory stream holds its current block, the DAG nodes above it, and its read-ahead, so only the first readers get one. For
each further reader, a portion of the file is buffered in a temporary file and sent from there in small pieces. That takes
almost no memory, and nothing is fetched or paid for twice. A reader switches to an in-memory stream when one is free.
"""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncGenerator, Callable
from typing import IO, Final, NamedTuple

from dds.primitives.units import KIB, MIB
from dds.storage.disk.fileops import disk_errors

IN_MEMORY_MAX: Final = 32
FILLING_MAX: Final = 16  # portions fetched concurrently
PORTION_BYTES_FIRST: Final = MIB  # portions end at multiples of it, as the blocks of most files do
PORTION_BYTES_MAX: Final = 4 * MIB
PIECE_BYTES: Final = 32 * KIB

Pieces = AsyncGenerator[bytes]


class Span(NamedTuple):
    """Bytes [start, stop) of a file, and the function that reads any range of it."""

    read: Callable[[int, int], Pieces]
    start: int
    stop: int


class FileStreams:
    def __init__(self) -> None:
        self._in_memory = 0
        self._filling = asyncio.Semaphore(FILLING_MAX)

    @property
    def is_crowded(self) -> bool:
        return self._in_memory >= IN_MEMORY_MAX

    async def pieces(self, span: Span) -> Pieces:
        """Yield the span's bytes. Raises StorageError if a portion cannot be buffered, and whatever reading raises."""
        at, portion = span.start, PORTION_BYTES_FIRST
        while self.is_crowded:
            until = min(span.stop, at - at % PORTION_BYTES_FIRST + portion)
            with disk_errors("buffering a download"), tempfile.TemporaryFile() as file:
                await self._fill(file, span.read(at, until))
                while piece := file.read(PIECE_BYTES):
                    yield piece
            if until == span.stop:
                return
            at, portion = until, min(2 * portion, PORTION_BYTES_MAX)
        self._in_memory += 1
        try:
            async with contextlib.aclosing(span.read(at, span.stop)) as pieces:
                async for piece in pieces:
                    yield piece
        finally:
            self._in_memory -= 1

    async def _fill(self, file: IO[bytes], pieces: Pieces) -> None:
        async with self._filling, contextlib.aclosing(pieces):
            async for piece in pieces:
                await asyncio.to_thread(file.write, piece)
        file.seek(0)
