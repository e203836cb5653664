"""The source of a share: one subtree of private content, read from the network and encrypted with another key.

Its blocks are copied as they are, so names, modes and dates stay, and only what the subtree's root links to can get into the
copy. Plaintext exists only in memory: a read-ahead window, and the nodes on the current path.
Source: docs/spec/private.md, "Shares".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Iterator
from contextlib import aclosing
from contextvars import copy_context
from dataclasses import dataclass
from typing import Final, TypeVar

from dds.client.read.dag_export import Wanted, walk_dag
from dds.client.read.dag_host import Fetch
from dds.client.write.ciphertext import Ciphertext
from dds.content.block import Block, Ref
from dds.content.builder import PostOrder, Sink, build_directory
from dds.content.nodes import DirectoryNode, FileNode, Node, OtherNode, ShardNode, SymlinkNode, parse_node
from dds.content.private import Encrypting, entry_name
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, UnavailableError
from dds.primitives.foreign_cid import is_kept
from dds.primitives.units import MIB
from dds.runtime.tasks import cancel_all
from dds.storage.trees.file_cache import FileCache
from dds.storage.trees.source_types import BuiltTree

BATCH_BYTES: Final = 4 * MIB  # handed from the loop to the put's thread at once
BATCH_BLOCKS_MAX: Final = 256

T = TypeVar("T")
_Batches = AsyncGenerator[list[Block]]


@dataclass(slots=True)
class Counts:
    """Of the plaintext."""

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


class ShareSource:
    """The blocks of a put, which must run inside `during`. `name`: of the subtree's root."""

    def __init__(self, root: Ref, fetch: Fetch, name: bytes, salt: bytes, key: bytes) -> None:
        self.counts = Counts()  # of the last complete reading
        self._root, self._fetch, self._name, self._salt, self._key = root, fetch, name, salt, key
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()  # reads have their own budget, and must not count against the put's quote
        self._readings: list[_Batches] = []
        self._steps: set[asyncio.Task[list[Block]]] = set()
        self._is_stopped = False

    async def during(self, put: Awaitable[T]) -> T:
        """Await the put. If this is cancelled, reads end first, because the put waits for the thread that waits for them."""
        task = asyncio.ensure_future(put)
        try:
            return await shielded(task)
        finally:
            self._is_stopped = True
            await cancel_all([*self._steps, task])
            for reading in self._readings:
                await reading.aclose()

    async def _batches(self) -> _Batches:
        """The subtree's blocks, parents first, repeats included."""
        batch, size_bytes = list[Block](), 0
        async with aclosing(walk_dag(Wanted(self._root.cid, self._root), self._fetch, repeats=True)) as blocks:
            async for cid, data in blocks:
                batch.append(Block(CID(cid), data))
                size_bytes += len(data)
                if size_bytes >= BATCH_BYTES or len(batch) >= BATCH_BLOCKS_MAX:
                    yield batch
                    batch, size_bytes = [], 0
        yield batch

    async def _next(self, reading: _Batches) -> list[Block]:
        if self._is_stopped:
            raise UnavailableError("the share was stopped")

        async def read() -> list[Block]:
            return await anext(reading, list[Block]())

        step = self._context.run(asyncio.create_task, read())
        self._steps.add(step)
        try:
            return await step
        finally:
            self._steps.discard(step)

    # -- in the put's thread ----------------------------------------------------------------------------------------------

    def replay(self, sink: Sink) -> BuiltTree:
        out = PostOrder(sink)
        with FileCache(None) as cache:
            file = Ciphertext(self._key, cache, out)
            encrypting = Encrypting(self._key, file.write, file.defer)
            self.counts = _reorder(self._root, self._blocks(), PostOrder(encrypting.add))
            encrypting.finish(self._root.cid, self._name)
            built = file.finish()
        return BuiltTree(build_directory(out, {entry_name(self._salt): built}), 1, 1, 0, built.filesize)

    def _blocks(self) -> Iterator[Block]:
        self._readings.append(reading := self._batches())
        while batch := asyncio.run_coroutine_threadsafe(self._next(reading), self._loop).result():
            yield from batch


def _reorder(root: Ref, blocks: Iterator[Block], out: PostOrder) -> Counts:
    """Pass on in post-order the blocks that come parents first. The link may be a stranger's, so every size is checked.

    Raises:
        FormatError: it is not a tree of files with the sizes that its links state.
    """
    counts, parents = Counts(), list[_Parent]()
    tsize = root.tsize
    for block in blocks:
        node = parse_node(block.cid, block.data)
        if isinstance(node, OtherNode) or not is_kept(block.cid):
            raise FormatError("this private content is malformed: an entry is not a file, directory or symbolic link")
        tsizes = [] if isinstance(node, SymlinkNode) else [link.tsize for link in node.links]
        if tsize is None or None in tsizes or tsize != block.size_bytes + sum(filter(None, tsizes)):
            raise FormatError("this private content is malformed: a link states the wrong size")
        if not parents or parents[-1].has_entries:
            counts.add(node)
        parents.append(_Parent(block, iter(tsizes), isinstance(node, DirectoryNode | ShardNode)))
        while parents and (tsize := next(parents[-1].tsizes, None)) is None:
            out.take(parents.pop().block)
    return counts
