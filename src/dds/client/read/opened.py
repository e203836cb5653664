"""An open file or directory on the network, with random access at the reader's pace.

Memory: an open file holds one block (1 MiB; 2 MiB for some imported content), whatever its size. Read-ahead goes into the
client's shared block cache (memory_cache.py), where it may be evicted and fetched again. A slow reader therefore holds no
connection and only that block, and readers at the same position share it.

Read-ahead starts with the blocks that the reader is certain to need, and grows while they are consumed, up to AHEAD_BYTES_MAX
and the reader's share of the cache. It starts only after a cache miss, and pauses when a block was evicted before use.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, Coroutine, Sequence
from typing import Any, Final, Protocol

from dds.client.read.dag_host import READ_WINDOW, drive, drive_in_turn
from dds.client.read.listing import stream_entries
from dds.client.read.memory_cache import MemoryCache
from dds.client.read.paths import check_readable, find_path, split_path
from dds.client.results import Entry
from dds.content.block import Ref
from dds.content.events import Data, OpenDirectory, OpenFile, Symlink
from dds.content.reader import EMPTY_BLOCK, Window, list_directory, read_file
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import DDSError, FormatError, InputError
from dds.primitives.foreign_cid import is_kept
from dds.primitives.units import KIB, MIB
from dds.runtime.tasks import cancel_all

log = logging.getLogger(__name__)

AHEAD_BYTES_MAX: Final = 20 * MIB  # two full stripes of whole chunks
AHEAD_BYTES_FIRST: Final = 2 * MIB
AHEAD_PAUSE_BLOCKS: Final = 16  # blocks without read-ahead after a prefetched one was evicted, since the cache is contended
UNPINNED_BYTES_MAX: Final = 128 * KIB  # slow readers need not share so small a block
BLOCK_BY_BLOCK: Final = Window(bytes_max=1, requests_max=1)
LIST_WINDOW: Final = Window(bytes_max=4 * MIB, requests_max=64)


class ReadableContent(Protocol):
    """An object as the network stores it (handles.py), or decrypted (private.py)."""

    root: Ref
    shelf: MemoryCache

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]: ...

    def in_background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]: ...


class OpenedContent:
    """Create it with `open_content`. `kind`: "file", "directory" or "symlink". `size`: of a file, or of all blocks below a
    directory according to its links. It needs no closing; abandon an unfinished range with `aclose`, like any generator.
    """

    def __init__(self, held: ReadableContent, ref: Ref, path: str, kind: str, size: int, target: bytes = b"") -> None:
        self.cid, self.path, self.kind, self.size = ref.cid, path, kind, size
        self.target = target  # of a symbolic link
        self.ref = ref
        self._held = held

    async def read_range(self, start: int = 0, stop: int | None = None, *, sure: int | None = None) -> AsyncGenerator[bytes]:
        """Yield bytes [start, stop) of a file, at most one block at a time; (-n, None) selects the last n. The range is clipped
        like a slice. `sure`: how many bytes the reader will certainly consume; by default all, if `stop` is given.

        Raises:
            InputError: this is not a file, or the range is invalid.
            NotFoundError, UnavailableError: the next block is unavailable.
        """
        window = self._checked(start, stop)
        if _is_one_block(self.cid):
            if window[0] < window[1]:
                (block,) = await self._held.fetch([self.ref])
                if is_pinned := self.size > UNPINNED_BYTES_MAX:
                    self._held.shelf.take_in_hand(self.cid, block)
                try:
                    yield block[window[0] : window[1]]
                finally:
                    if is_pinned:
                        self._held.shelf.let_go(self.cid)
            return
        if sure is None:
            sure = AHEAD_BYTES_FIRST if stop is None else window[1] - window[0]
        ahead = _Ahead(self._held, self.ref, window, sure)
        try:
            async with contextlib.aclosing(drive_in_turn(read_file(self.ref, *window, BLOCK_BY_BLOCK), ahead.fetch)) as events:
                async for event in events:
                    if isinstance(event, Data) and event.data:
                        ahead.took(len(event.data))
                        yield event.data
        finally:
            await ahead.close()

    async def read(self, start: int = 0, stop: int | None = None) -> bytes:
        """Like `read_range`, but return the whole range in memory."""
        async with contextlib.aclosing(self.read_range(start, stop)) as pieces:
            return b"".join([piece async for piece in pieces])

    async def entries(self) -> AsyncGenerator[Entry]:
        """Yield a directory's entries in stored order, as they arrive. A file is listed as itself."""
        async with contextlib.aclosing(stream_entries(self.ref, self.path, self.fetch, LIST_WINDOW)) as entries:
            async for entry in entries:
                yield entry

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return verified blocks of the object: `ref`, or those below it (content/block.py, `child_refs`).

        Raises:
            NotFoundError, UnavailableError, FormatError: they are unavailable. LongBlockError.
        """
        return await self._held.fetch(refs)

    def _checked(self, start: int, stop: int | None) -> tuple[int, int]:
        """Validate the range and clip it to the file."""
        if self.kind != "file":
            raise InputError(
                f"{self.path or 'this'} is a {self.kind}, not a file", hint="list a directory's entries with: dds ls"
            )
        if start < 0 and stop is None:
            start = max(0, self.size + start)
        stop = self.size if stop is None else min(stop, self.size)
        if start < 0 or stop < 0:
            raise InputError(f"invalid byte range: {start} to {stop}", hint="(-500, None) selects the last 500 bytes")
        return min(start, stop), stop


class _Ahead:
    """Prefetches one stream's next blocks into the shared cache."""

    def __init__(self, held: ReadableContent, ref: Ref, window: tuple[int, int], sure: int) -> None:
        self._held, self._ref = held, ref
        self._at, self._stop = window
        self._sure_until = self._at + sure
        self._until = self._at  # the end of the fetched or requested bytes
        self._room = max(AHEAD_BYTES_FIRST, min(sure, AHEAD_BYTES_MAX))
        self._under_way: set[asyncio.Task[None]] = set()
        self._pinned: list[CID] = []
        self._paused_blocks = 0  # blocks left to fetch without read-ahead
        self._start = self._at  # no read-ahead competes with the first block
        self._is_needed = False  # False until the first cache miss

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Fetch the block that the stream needs now, in its own request, so that it does not wait for the read-ahead."""
        if refs[0].cid != self._ref.cid:  # below the root, the next blocks are known
            if self._at < self._until and not all(self._held.shelf.has(ref.cid) for ref in refs):
                self._until, self._room, self._paused_blocks = (
                    self._at,
                    AHEAD_BYTES_FIRST,
                    AHEAD_PAUSE_BLOCKS,
                )  # read-ahead was evicted
            self._paused_blocks -= 1
            self._is_needed = self._is_needed or not all(self._held.shelf.has(ref.cid) for ref in refs)
            self._extend()
        blocks = await self._held.fetch(refs)
        self._unpin()
        for ref, block in zip(refs, blocks, strict=True):
            self._held.shelf.take_in_hand(ref.cid, block)
            self._pinned.append(ref.cid)
        return blocks

    def _unpin(self) -> None:
        while self._pinned:
            self._held.shelf.let_go(self._pinned.pop())

    def took(self, size: int) -> None:
        """Advance the stream by `size` bytes."""
        self._at += size
        if self._at < self._sure_until:
            self._extend()

    def _extend(self) -> None:
        """Start more read-ahead if too little is left."""
        if not self._is_needed or self._at == self._start:
            return
        room = min(self._room, self._held.shelf.share_bytes())
        start, stop = max(self._at, self._until), self._stop
        if self._at < self._sure_until:
            stop = min(stop, self._sure_until)
        if self._paused_blocks > 0 or room < AHEAD_BYTES_FIRST or start >= stop or start - self._at > room // 2:
            return
        self._until = min(self._at + room, stop)
        self._room = min(2 * self._room, AHEAD_BYTES_MAX)
        task = self._held.in_background(self._fetch_ahead(start, self._until))
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)

    async def _fetch_ahead(self, start: int, stop: int) -> None:
        self._held.shelf.streams += 1
        try:
            async with contextlib.aclosing(drive(read_file(self._ref, start, stop, READ_WINDOW), self._held.fetch)) as events:
                async for _ in events:
                    pass
        except DDSError as error:
            log.debug("read-ahead failed: %s", error.message)  # the stream will hit the error itself
        finally:
            self._held.shelf.streams -= 1

    async def close(self) -> None:
        self._unpin()
        await cancel_all(self._under_way)


async def open_content(held: ReadableContent, path: str) -> OpenedContent:
    """Open `path` in an object.

    Raises:
        InputError: the path does not exist, or is not a file, directory or symbolic link.
        NotFoundError, UnavailableError, FormatError: as any read.
    """
    check_readable(held.root.cid)
    return await open_ref(held, await find_path(held.root, split_path(path), held.fetch), path)


async def open_ref(held: ReadableContent, ref: Ref, path: str) -> OpenedContent:
    """Open `path`, which is already resolved to `ref`. Raises as `open_content`."""
    if _is_one_block(ref.cid):
        return OpenedContent(held, ref, path, "file", len((await held.fetch([ref]))[0]))
    check_readable(ref.cid)
    async with contextlib.aclosing(drive(list_directory(ref, BLOCK_BY_BLOCK), held.fetch)) as events:
        async for event in events:
            match event:
                case OpenFile(_, size, _):
                    return OpenedContent(held, ref, path, "file", size)
                case Symlink(_, target):
                    return OpenedContent(held, ref, path, "symlink", len(target), target)
                case OpenDirectory(_, _, below_bytes):
                    return OpenedContent(held, ref, path, "directory", below_bytes)
                case _:
                    break
    raise FormatError("the block cannot be interpreted")


def _is_one_block(cid: CID) -> bool:
    """Whether it is a file with nothing to parse or traverse."""
    return is_kept(cid) and codec_of(cid) == RAW and cid != EMPTY_BLOCK
