"""Finds the segments that contain a block: the provider index names holders, and they name the segments.

Every answer is a hint; the caller checks the segment's index and the block. Source: docs/spec/deduplication.md, "Pointers".
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from dds.client.discovery.manifest_search import ASK_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.discovery.segments import Segment
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, PublisherID, SegmentID, id_text
from dds.wire.annotations import POINTERS_PATH, POINTERS_REPLY_BYTES_MAX, PointersReply, Purpose, pointer_key
from dds.wire.codec import decode
from dds.wire.manifest import SegmentRow
from dds.wire.providers import segment_key

HOLDERS_ASKED_MAX: Final = 16  # per lookup

_log: Final = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Pointer:
    """A segment that may contain the block. `row.holders` may be incomplete."""

    row: SegmentRow
    publisher: PublisherID


class PointerSearch:
    """One lookup. A hook lookup asks only one index node, because a put makes many and a miss costs only an upload."""

    def __init__(self, network: Network, purpose: Purpose, block: CID) -> None:
        self._network, self._path = network, f"{POINTERS_PATH}/{purpose}/{cid_text(block)}"
        self._index = network.search_providers(pointer_key(purpose, block))
        if purpose is Purpose.HOOKS:
            self._index.be_quick()
        self._asked: set[NodeID] = set()

    async def has_holder(self) -> bool:
        """Whether the index names a node that has not been asked yet."""
        while not self._unasked() and not self._index.is_over:
            await self._index.advance()
        return bool(self._unasked())

    def _unasked(self) -> list[NodeID]:
        return [node for node in self._index.manifest_holders() if node not in self._asked]

    async def pointers(self) -> AsyncGenerator[Pointer]:
        """Yield each segment once per publisher, as the holders answer."""
        seen: set[tuple[bytes, bytes]] = set()
        while len(self._asked) < HOLDERS_ASKED_MAX and await self.has_holder():
            self._asked.add(node := self._unasked()[0])
            for segment, publisher in await self._ask(node):
                if (segment, publisher) not in seen:
                    seen.add((segment, publisher))
                    yield Pointer(SegmentRow(SegmentID(segment), (node,)), PublisherID(publisher))

    async def _ask(self, node: NodeID) -> list[tuple[bytes, bytes]]:
        network, most = self._network, POINTERS_REPLY_BYTES_MAX
        try:
            raw = await network.client.get(
                node, self._path, max_bytes=most, timeout_s=network.connections.wait_s(ASK_TIMEOUT_S)
            )
            return decode(raw, PointersReply, max_bytes=most).pointers
        except DDSError as error:
            _log.debug("no pointer from %s: %s", id_text(node), error.message)
            return []


async def is_indexed(network: Network, block: CID) -> bool:
    """Whether a node has a pointer by which the block can be read."""
    async with aclosing(PointerSearch(network, Purpose.BLOCKS, block).pointers()) as pointers:
        return await anext(pointers, None) is not None


async def pointed_segment(network: Network, resolver: Resolver, pointer: Pointer) -> Segment:
    """Load the segment, adding holders from the provider index if the pointer lacks some. Raises as `Resolver.segment`."""
    segment = await resolver.segment(pointer.row, encoder=pointer.publisher)
    if len(pointer.row.holders) < segment.record.width:
        search = network.search_providers(segment_key(segment.segment_id))
        await search.finish()
        for index, node in search.fragment_holders():
            segment.learn_holder(index, node)
    return segment
