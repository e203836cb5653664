"""Selects the blocks of a path's CAR: those that lead to the path, then the requested ones below it.

Implements `dag-scope` and `entity-bytes`. client/read/dag_export.py does the traversal and read-ahead.
Source: the IPFS specification of the trustless gateway.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Iterable, Iterator
from typing import Final

from dds.client.read.dag_export import Below, Wanted, all_links, walk_dag
from dds.client.read.dag_host import Fetch
from dds.content.nodes import FileNode, ShardNode, parse_node
from dds.gateway.formats import CarWanted, span_of
from dds.gateway.walk import Found
from dds.primitives.cid import DAG_PB, codec_of
from dds.primitives.errors import LimitError
from dds.primitives.foreign_cid import kept_cid

DISTINCT_MAX: Final = 1_000_000  # blocks in a CAR without duplicates, since each is remembered


async def car_blocks(
    found: Found, wanted: CarWanted, fetch: Fetch, window_bytes: int | None = None
) -> AsyncGenerator[tuple[bytes, bytes]]:
    """Yield the blocks in order, omitting those that are inlined in their CIDs.

    Raises:
        LimitError: a CAR without duplicates has more than DISTINCT_MAX blocks. Otherwise as `walk_dag`.
    """
    for cid, block in found.proof:
        if kept_cid(cid) is not None:
            yield cid, block
    root = Wanted(found.end.spelled, found.end.ref)
    count = 0
    walk = walk_dag(root, fetch, _below(wanted, root), repeats=wanted.has_repeats, window_bytes=window_bytes)
    async with contextlib.aclosing(walk) as blocks:
        async for cid, block in blocks:
            count += 1
            if count > DISTINCT_MAX and not wanted.has_repeats:
                raise LimitError(f"this CAR has more than {DISTINCT_MAX} blocks", hint="request it with car-dups=y")
            if kept_cid(cid) is not None:
                yield cid, block


def _below(wanted: CarWanted, root: Wanted) -> Below:
    """Return the function that selects which links to follow from each block."""

    def entity(at: Wanted, block: bytes) -> Iterable[Wanted]:
        if codec_of(at.ref.cid) != DAG_PB:
            return ()
        node = parse_node(at.ref.cid, block)
        if isinstance(node, ShardNode):  # follow sub-shards, but not the named entries
            return [link for link, name in zip(all_links(at, block), node.names, strict=True) if not name]
        if not isinstance(node, FileNode):
            return ()
        span = at.span or (0, node.filesize)
        if at is root and wanted.entity_bytes is not None:
            span = span_of(wanted.entity_bytes, node.filesize)
        return _parts(at, block, node, *span)

    return {"all": all_links, "entity": entity}.get(wanted.scope, lambda at, block: ())


def _parts(at: Wanted, block: bytes, node: FileNode, start: int, stop: int) -> Iterator[Wanted]:
    """Yield the children of a file node that overlap the range."""
    place = len(node.inline)
    for link, size in zip(all_links(at, block), node.sizes, strict=True):
        if place >= stop:
            return
        if place + size > start:
            yield link._replace(span=(max(start - place, 0), min(stop - place, size)))
        place += size
