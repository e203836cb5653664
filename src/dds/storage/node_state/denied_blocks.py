"""The blocks that a cache does not serve: those on the denylist, and everything below them that the cache reveals.

A cache is asked for blocks, not for content, so refusing only a listed root would leave its data available. A block that other
content shares is refused too; its readers get it from the storage nodes. Source: docs/spec/repair.md, "Denylist".
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Set
from contextlib import suppress

from dds.content.dag_links import block_links
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import kept_cid
from dds.storage.node_state.denylist import DenylistFile


class DeniedBlocks:
    """Thread-safe; its methods read the disk. Memory is bounded by the list and the links of cached blocks."""

    def __init__(self, denylist: DenylistFile, peek: Callable[[CID], bytes | None]) -> None:
        self._denylist, self._peek = denylist, peek
        self._listed: frozenset[CID] = frozenset()
        self._denied: set[CID] = set()
        self._lock = threading.Lock()

    def current(self) -> Set[CID]:
        with self._lock:
            listed = self._denylist.look().contents
            if listed is not self._listed:
                self._listed, self._denied = listed, set()
                self._add(listed)
            return self._denied

    def note(self, cid: CID, block: bytes) -> None:
        """A block has been fetched: if it is denied, so are its children."""
        with self._lock:
            if cid in self._denied:
                self._add(children_of(cid, block))

    def _add(self, cids: Iterable[CID]) -> None:
        waiting = list(cids)
        while waiting:
            if (cid := waiting.pop()) not in self._denied:
                self._denied.add(cid)
                if codec_of(cid) != RAW and (block := self._peek(cid)) is not None:
                    waiting += children_of(cid, block)


def children_of(cid: CID, block: bytes) -> list[CID]:
    with suppress(FormatError):
        return [child for link in block_links(cid, block) if (child := kept_cid(link)) is not None]
    return []
