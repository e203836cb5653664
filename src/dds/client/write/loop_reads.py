"""Lets a put's thread read stored content, which only the event loop can do.

Plaintext exists only in memory: a read-ahead window, and the nodes on the current path.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing
from contextvars import copy_context
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from dds.client.read.dag_export import Wanted, walk_dag
from dds.client.read.dag_host import Fetch
from dds.content.block import Block, Ref
from dds.content.nodes import DirectoryNode, FileNode, Node, OtherNode, ShardNode, SymlinkNode, parse_node
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, UnavailableError
from dds.primitives.foreign_cid import is_kept, kept_cid
from dds.primitives.units import MIB
from dds.runtime.tasks import cancel_all

BATCH_BYTES: Final = 4 * MIB  # handed from the loop to the put's thread at once
BATCH_BLOCKS_MAX: Final = 256

T = TypeVar("T")
_Batches = AsyncGenerator[list[Block]]


@dataclass(slots=True)
class Counts:
    files: int = 0
    content_bytes: int = 0
    outward_links: int = 0  # symbolic links whose target is absolute or has ".."

    def add(self, entry: Node) -> None:
        if isinstance(entry, FileNode):
            self.files += 1
            self.content_bytes += entry.filesize
        elif isinstance(entry, SymlinkNode):
            self.outward_links += entry.target.startswith(b"/") or b".." in entry.target.split(b"/")


@dataclass(slots=True)
class _Parent:
    """A block that waits for its children."""

    block: Block
    tsizes: Iterator[int | None]  # of the children that are still to come
    has_entries: bool


class LoopReads:
    """The put must run inside `during`, and only its thread may call the other methods."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()  # reads have their own budget, and must not count against the put's quote
        self._readings: set[_Batches] = set()
        self._steps: set[asyncio.Task[Any]] = set()
        self._is_stopped = False

    async def during(self, put: Awaitable[T]) -> T:
        """Await the put. If this is cancelled, reads end first, because the put waits for the thread that waits for them."""
        task = asyncio.ensure_future(put)
        try:
            return await shielded(task)
        finally:
            self._is_stopped = True
            await cancel_all([*self._steps, task])
            for reading in list(self._readings):
                await reading.aclose()

    def call(self, read: Callable[[], Awaitable[T]]) -> T:
        return asyncio.run_coroutine_threadsafe(self._step(read), self._loop).result()

    def subtree(self, root: Ref, fetch: Fetch, take: Callable[[Block], object]) -> Counts:
        """Pass on its blocks in post-order, repeats included. Raises as `_reorder`, and what `fetch` raises."""
        self._readings.add(reading := _batches(root, fetch))

        def blocks() -> Iterator[Block]:
            while batch := self.call(lambda: anext(reading, list[Block]())):
                yield from batch

        counts = _reorder(root, blocks(), take)
        self.call(reading.aclose)
        self._readings.discard(reading)
        return counts

    async def _step(self, read: Callable[[], Awaitable[T]]) -> T:
        if self._is_stopped:
            raise UnavailableError("the put was stopped")

        async def run() -> T:
            return await read()

        step = self._context.run(asyncio.create_task, run())
        self._steps.add(step)
        try:
            return await step
        finally:
            self._steps.discard(step)


async def _batches(root: Ref, fetch: Fetch) -> _Batches:
    """The subtree's blocks, parents first."""
    batch, size_bytes = list[Block](), 0
    async with aclosing(walk_dag(Wanted(root.cid, root), fetch, repeats=True)) as blocks:
        async for cid, data in blocks:
            batch.append(Block(kept_cid(cid) or CID(cid), data))
            size_bytes += len(data)
            if size_bytes >= BATCH_BYTES or len(batch) >= BATCH_BLOCKS_MAX:
                yield batch
                batch, size_bytes = [], 0
    yield batch


def _reorder(root: Ref, blocks: Iterator[Block], take: Callable[[Block], object]) -> Counts:
    """Pass on in post-order the blocks that come parents first. The link may be a stranger's, so every size is checked.

    Raises:
        FormatError: it is not a tree of files with the sizes that its links state.
    """
    counts, parents = Counts(), list[_Parent]()
    tsize = root.tsize
    for block in blocks:
        node = parse_node(block.cid, block.data)
        if isinstance(node, OtherNode) or not is_kept(block.cid):
            raise FormatError("this content is malformed: an entry is not a file, directory or symbolic link")
        tsizes = [] if isinstance(node, SymlinkNode) else [link.tsize for link in node.links]
        if tsize is None or None in tsizes or tsize != block.size_bytes + sum(filter(None, tsizes)):
            raise FormatError("this content is malformed: a link states the wrong size")
        if not parents or parents[-1].has_entries:
            counts.add(node)
        parents.append(_Parent(block, iter(tsizes), isinstance(node, DirectoryNode | ShardNode)))
        while parents and (tsize := next(parents[-1].tsizes, None)) is None:
            take(parents.pop().block)
    return counts
