"""Checks whether a manifest covers the whole DAG, and chooses one that does.

A manifest does not say that it is partial, but the root block shows it: the ContentID binds the sizes in its links. If these
exceed what the manifest covers, or links have no sizes, the DAG is walked until a block is missing, because other software may
write wrong sizes. Source: docs/spec/manifest.md, "Partial manifests".
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from typing import Final, TypeVar

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.dag_export import Wanted, all_links
from dds.client.read.fetcher import Fetcher
from dds.client.read.sources import MANIFESTS_TRIED_MAX
from dds.content.dagpb import decode_node
from dds.content.reader import EMPTY_BLOCK
from dds.primitives.cid import CID, DAG_PB, RAW, codec_of
from dds.primitives.errors import DDSError, FormatError, NotEnoughFragments, NotFoundError, UnavailableError
from dds.primitives.foreign_cid import inline_block, kept_cid
from dds.primitives.ids import NodeID, SegmentID

T = TypeVar("T")

WALKED_NODES_MAX: Final = 256  # fetched one at a time; beyond either limit the root's sizes decide
WALKED_LINKS_MAX: Final = 65_536


async def is_partial(blocks: ContentBlocks) -> bool:
    """Whether there is evidence that the manifest is partial. False if the root block cannot be read."""
    is_short = False
    try:
        declared = _declared_bytes(blocks.root.cid, await blocks.root_block())
        is_short = declared is not None and declared > blocks.found.manifest.dag_bytes
        if declared == blocks.found.manifest.dag_bytes:
            return False
        has_gap = await _has_gap(blocks)
    except FormatError, UnavailableError:
        return is_short
    return is_short if has_gap is None else has_gap


def _declared_bytes(cid: CID, root: bytes) -> int | None:
    """Return the DAG's size according to its root block, or None if that does not record it."""
    if codec_of(cid) != DAG_PB:
        return len(root) if codec_of(cid) == RAW else None
    sizes = [link.tsize for link in decode_node(root).links]
    return None if None in sizes else len(root) + sum(size or 0 for size in sizes)


async def _has_gap(blocks: ContentBlocks) -> bool | None:
    """Whether a block is missing, or None if a limit was reached first. Leaves are looked up, not fetched."""
    stack = list(all_links(Wanted(blocks.root.cid, blocks.root), await blocks.root_block()))[::-1]
    seen, fetched = set[bytes](), 0
    while stack:
        link = stack.pop()
        if link.cid in seen or link.is_optional or _needs_no_block(link):
            continue
        seen.add(link.cid)
        if kept_cid(link.cid) is None or not await blocks.has(link.ref):
            return True
        if codec_of(link.ref.cid) != RAW:
            fetched += 1
            stack += list(all_links(link, (await blocks.fetch([link.ref]))[0]))[::-1]
        if fetched > WALKED_NODES_MAX or len(seen) + len(stack) > WALKED_LINKS_MAX:
            return None
    return False


def _needs_no_block(link: Wanted) -> bool:
    return link.ref.cid == EMPTY_BLOCK or inline_block(CID(link.cid)) is not None


class StoredBlocks:
    """Tells blocks that were never stored from blocks that are unreachable now, using the object's best manifest."""

    def __init__(self, network: Network, content: CID, hints: Sequence[NodeID]) -> None:
        self._network, self._content, self._hints = network, content, hints
        self._resolver = Resolver(network)
        self._best: ContentBlocks | None = None

    async def lacks(self, link: Wanted) -> bool:
        """Whether the block was never stored. Raises DDSError if the manifest or an index cannot be read."""
        if _needs_no_block(link):
            return False
        if self._best is None:
            manifests = self._resolver.manifests(self._content, self._hints)
            best, _ = await by_best_manifest(manifests, self._resolver, Fetcher(self._network), _with_root)
            self._best = best
        return kept_cid(link.cid) is None or not await self._best.has(link.ref)

    def close(self) -> None:
        self._resolver.close()


async def _with_root(blocks: ContentBlocks) -> ContentBlocks:
    await blocks.root_block()
    return blocks


async def listed_first(manifests: AsyncGenerator[Found], listed: Collection[SegmentID]) -> AsyncGenerator[Found]:
    """Defer the manifests that name other segments than those which the home lists for the object, if it lists any. Nodes
    prefer a publisher's latest, also if its put has failed.
    """
    others: list[Found] = []
    async with contextlib.aclosing(manifests):
        async for found in manifests:
            if not listed or all(row.segment_id in listed for row in found.manifest.body.segments):
                yield found
            else:
                others.append(found)
                if len(others) == MANIFESTS_TRIED_MAX:
                    break
    for found in others:
        yield found


async def by_best_manifest(
    manifests: AsyncGenerator[Found], resolver: Resolver, fetcher: Fetcher, use: Callable[[ContentBlocks], Awaitable[T]]
) -> tuple[T, bool]:
    """Apply `use` to the first complete manifest that works, or else to the largest partial one. Returns its result, and
    whether the manifest is partial.

    Raises:
        DDSError: there is no manifest, or `use` failed on each.
    """
    first_error: DDSError | None = None
    largest: tuple[int, T] | None = None
    tried = 0
    async with contextlib.aclosing(manifests):
        async for found in manifests:
            blocks = ContentBlocks(found, resolver, fetcher)
            try:
                if not await is_partial(blocks):
                    return await use(blocks), False
                if largest is None or found.manifest.dag_bytes > largest[0]:
                    largest = found.manifest.dag_bytes, await use(blocks)
            except (FormatError, NotFoundError, NotEnoughFragments) as error:
                first_error = first_error or error
            tried += 1
            if tried == MANIFESTS_TRIED_MAX:
                break
    if largest is not None:
        return largest[1], True
    assert first_error is not None  # the resolver raises if there is no manifest
    raise first_error
