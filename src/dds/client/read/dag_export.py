"""Streams an object's blocks as a CAR that is byte-identical to `ipfs dag export` of the same DAG.

The order is depth first, parents before children, each block once, with links encoded as their writer encoded them. Several
blocks are fetched while one is written. Memory: WINDOW_BYTES of blocks, the links of the open nodes, and about 120 bytes per
written block. The caller supplies the block source, and can export part of a DAG by choosing the links to follow (`walk_dag`).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from dds.client.read.dag_host import Fetch
from dds.content.block import Ref, child_refs
from dds.content.car import car_header, car_section
from dds.content.dag_links import block_links, is_json, optional_links
from dds.content.dagpb import decode_node
from dds.content.reader import EMPTY_BLOCK
from dds.primitives.cid import CID, DAG_CBOR, DAG_PB, RAW, codec_of
from dds.primitives.cid_set import CIDSet
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import as_dag_json, cid_in_text, inline_block, kept_cid, why_unkept
from dds.primitives.units import BLOCK_BYTES_MAX, KIB, MIB
from dds.runtime.tasks import cancel_all

WINDOW_BYTES: Final = 20 * MIB  # two full stripes of whole chunks
BATCH_BYTES: Final = 5 * MIB
AHEAD_BLOCKS_MAX: Final = 512
NODE_BYTES_TYPICAL: Final = 64 * KIB


class Wanted(NamedTuple):
    """A link to visit: its CID as spelled, and where to look for its block. `span` limits a file node to a byte range."""

    cid: bytes
    ref: Ref
    span: tuple[int, int] | None = None
    is_optional: bool = False  # a complete DAG need not contain it


Below = Callable[[Wanted, bytes], Iterable[Wanted]]  # returns the links to follow from a block
Skip = Callable[[Wanted], Awaitable[bool]]  # whether to leave a link's target out


async def export_dag(root: Ref, fetch: Fetch, spelled: bytes = b"", skip: Skip | None = None) -> AsyncGenerator[bytes]:
    """Yield a CARv1 of `root` and everything below it. `spelled`: the root's CID as the requester wrote it, possibly version 0.

    Raises:
        FormatError: a block does not match its codec, or links to a kind that nodes do not store. Whatever `fetch` raises.
    """
    if codec_of(root.cid) == DAG_CBOR and is_json((await fetch([root]))[0]):
        spelled = as_dag_json(root.cid)
    elif not spelled or kept_cid(spelled) != root.cid:
        spelled = root.cid
    yield car_header([spelled])
    async with contextlib.aclosing(walk_dag(Wanted(spelled, root), fetch, skip=skip)) as blocks:
        async for cid, block in blocks:
            yield car_section(cid, block)


async def walk_dag(
    root: Wanted,
    fetch: Fetch,
    below: Below | None = None,
    *,
    repeats: bool = False,
    window_bytes: int | None = None,
    skip: Skip | None = None,
) -> AsyncGenerator[tuple[bytes, bytes]]:
    """Yield (CID as spelled, block) in the order of `export_dag`, following all links or those that `below` returns.

    With `repeats`, a block is yielded once per link. `window_bytes`: the read-ahead. Raises as `export_dag`.
    """
    export = _Export(fetch, below or all_links, repeats=repeats, window_bytes=window_bytes or WINDOW_BYTES)
    try:
        async for found in export.blocks(root, skip):
            yield found
    finally:
        await cancel_all(export.under_way())


class _Export:
    def __init__(self, fetch: Fetch, below: Below, *, repeats: bool, window_bytes: int) -> None:
        self._fetch, self._below, self._repeats, self._window_bytes = fetch, below, repeats, window_bytes
        self._queue: deque[Wanted] = deque()
        self._written = CIDSet()
        self._in_flight: dict[CID, tuple[asyncio.Task[list[bytes]], int, int]] = {}  # (batch, position in it, estimated size)
        self._in_flight_bytes = 0

    def under_way(self) -> list[asyncio.Task[list[bytes]]]:
        return [task for task, _, _ in self._in_flight.values()]

    async def blocks(self, root: Wanted, skip: Skip | None) -> AsyncGenerator[tuple[bytes, bytes]]:
        self._queue.append(root)
        while self._queue:
            wanted = self._queue.popleft()
            if CID(wanted.cid) in self._written:
                continue
            if not self._repeats:
                self._written.add(CID(wanted.cid))
            block = await self._block(wanted)
            yield wanted.cid, block
            below = [link for link in self._below(wanted, block) if skip is None or not await skip(link)]
            self._queue.extendleft(reversed(below))

    async def _block(self, wanted: Wanted) -> bytes:
        held = _at_hand(wanted)
        if held is not None:
            return held
        if wanted.ref.cid not in self._in_flight or self._in_flight_bytes < self._window_bytes // 2:
            self._fetch_ahead(wanted)
        task, at, size = self._in_flight[wanted.ref.cid]
        block = (await task)[at]
        del self._in_flight[wanted.ref.cid]
        self._in_flight_bytes -= size
        return block

    def _fetch_ahead(self, first: Wanted) -> None:
        """Request the next blocks in batches, as far as the window allows. `first` is always requested."""
        batch: dict[CID, Ref] = {}
        sizes: list[int] = []
        for wanted in (first, *islice(self._queue, AHEAD_BLOCKS_MAX)):
            cid = wanted.ref.cid
            if cid in self._in_flight or cid in batch or (CID(wanted.cid) in self._written and wanted is not first):
                continue
            if _at_hand(wanted) is not None:
                continue
            size = _size_of(wanted.ref)
            if wanted is not first and self._in_flight_bytes + sum(sizes) + size > self._window_bytes:
                break
            batch[cid] = wanted.ref
            sizes.append(size)
            if sum(sizes) >= BATCH_BYTES:
                self._start(batch, sizes)
                batch, sizes = {}, []
        if batch:
            self._start(batch, sizes)

    def _start(self, batch: dict[CID, Ref], sizes: list[int]) -> None:
        task = asyncio.ensure_future(self._fetch(list(batch.values())))
        for at, (cid, size) in enumerate(zip(batch, sizes, strict=True)):
            self._in_flight[cid] = task, at, size
        self._in_flight_bytes += sum(sizes)


def _at_hand(wanted: Wanted) -> bytes | None:
    """Return a block that needs no fetch, or None. Raises FormatError if nodes do not store its kind."""
    if kept_cid(wanted.cid) is not None:
        return b"" if wanted.ref.cid == EMPTY_BLOCK else None
    held = inline_block(CID(wanted.cid))
    if held is None:
        raise FormatError(f"this content links to {cid_in_text(wanted.cid)}, {why_unkept(wanted.cid)}")
    return held


def all_links(wanted: Wanted, block: bytes) -> Iterator[Wanted]:
    """Yield a block's links. Only dag-pb links give positions."""
    links = block_links(wanted.cid, block)
    if codec_of(wanted.ref.cid) == DAG_PB:
        refs: Iterator[Ref] = child_refs(wanted.ref.start, decode_node(block).links)
    else:
        refs = (Ref(kept_cid(link) or CID(link), None) for link in links)
    optional = optional_links(wanted.cid, block)
    for link, ref in zip(links, refs, strict=True):
        yield Wanted(link, ref._replace(cid=kept_cid(link) or ref.cid), is_optional=link in optional)


def _size_of(ref: Ref) -> int:
    """Estimate the block's size. For an inner node, a link gives only the size of the subtree."""
    most = BLOCK_BYTES_MAX if codec_of(ref.cid) == RAW else NODE_BYTES_TYPICAL
    return most if ref.tsize is None else min(ref.tsize, most)
