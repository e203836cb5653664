"""Serves requests for single blocks by CID alone, as block-level IPFS tools make them.

Nodes can locate the blocks of an object, but not the object of a block. A DAG walk requests each block after its parent, so
this module remembers the links of the blocks that it served, and the caller need not name the object again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from dds.client.read.handles import ContentHandles
from dds.content.block import Ref, child_refs
from dds.content.dagpb import decode_node
from dds.content.entry_tables import parse_for_lookup
from dds.content.nodes import FileNode, ShardNode
from dds.primitives.cid import CID, DAG_PB, codec_of
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import kept_cid

PLACES_MAX: Final = 65_536  # about 300 bytes each


class SingleBlocks:
    def __init__(self, contents: ContentHandles) -> None:
        self._contents = contents
        self._places: dict[CID, tuple[CID, Ref]] = {}  # block -> its object and its position there
        self._recent: set[tuple[CID, Ref]] = set()  # blocks whose links are all among the newer half of those
        self._recent_links = 0

    async def block(self, cid: CID, within: CID | None) -> bytes:
        """Return a block of the object `within`. By default that is the object of an earlier block that linked to it, or else
        the block itself.

        Raises:
            NotFoundError, UnavailableError, FormatError: the block is unavailable.
        """
        content, ref = self._places.get(cid, (None, Ref(cid, None)))
        if content is None or within not in (None, content):
            content, ref = within or cid, Ref(cid, None)
        held = self._contents.of(content)
        if cid == content:
            ref = held.root
        block = await held.block(cid) if ref.start is None else (await held.fetch([ref]))[0]
        self.remember(content, ref, block)
        return block

    def place(self, cid: CID) -> tuple[CID, Ref]:
        """Return the block's known object and position, or else treat the block as an object of its own."""
        return self._places.get(cid) or (cid, Ref(cid))

    def forget(self, is_gone: Callable[[CID], bool]) -> None:
        gone = set(filter(is_gone, {content for content, _ in self._places.values()}))
        self._places = {cid: place for cid, place in self._places.items() if place[0] not in gone}
        self._recent.clear()

    def remember(self, content: CID, ref: Ref, block: bytes) -> None:
        """Record the block's links, so that their targets can be requested by CID alone."""
        if (content, ref) in self._recent:
            return
        has_moved = False
        with suppress(FormatError):  # a malformed block is the requester's concern
            for child in _children(ref, block):
                has_moved |= self._places.pop(child.cid, (content,))[0] != content
                self._places[child.cid] = content, child
                self._recent_links += 1
        if has_moved or self._recent_links + len(self._recent) > PLACES_MAX // 2:
            self._recent, self._recent_links = set(), 0
        self._recent.add((content, ref))
        while len(self._places) > PLACES_MAX:
            del self._places[next(iter(self._places))]


def _children(ref: Ref, block: bytes) -> Iterable[Ref]:
    if codec_of(ref.cid) == DAG_PB:
        with suppress(FormatError):  # not every dag-pb block is UnixFS
            found = parse_for_lookup(ref, block)  # cached, and a path's lookup needs it next
            if isinstance(found, Mapping):
                return found.values()
            if isinstance(found, FileNode | ShardNode):
                return child_refs(ref.start, found.links)
        return child_refs(ref.start, decode_node(block).links)
    from dds.content.dag_links import block_links

    return (Ref(kept, None) for link in block_links(ref.cid, block) if (kept := kept_cid(link)) is not None)
