"""Verifies which cached blocks belong to an object. A reader only claims that they do, and a sponsor pays for no others."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from dds.primitives.cid import CID, RAW, codec_of
from dds.storage.node_state.denied_blocks import children_of

BLOCKS_MAX: Final = 1 << 18  # remembered, across all objects
EXPANDED_MAX: Final = 1_024  # inner blocks read for one request


@dataclass(slots=True)
class _Walk:
    found: set[CID]
    waiting: deque[CID]  # inner blocks whose links are not known yet


class Members:
    """Follows links from a content's root through the cache. Thread-safe; reads the disk."""

    def __init__(self, peek: Callable[[CID], bytes | None]) -> None:
        self._peek = peek
        self._walks: dict[CID, _Walk] = {}
        self._lock = threading.Lock()

    def belong(self, content: CID, cids: Sequence[CID]) -> bool:
        """Whether each of `cids` is known to be part of `content`, or is not cached and so will not be served."""
        with self._lock:
            walk = self._walks.pop(content, None) or _Walk({content}, deque([content]))
            if not walk.found.issuperset(cids):
                self._expand(walk)
            while self._walks and len(walk.found) + sum(len(each.found) for each in self._walks.values()) > BLOCKS_MAX:
                del self._walks[next(iter(self._walks))]
            self._walks[content] = walk
            unknown = [cid for cid in cids if cid not in walk.found]
        return all(self._peek(cid) is None for cid in unknown)

    def _expand(self, walk: _Walk) -> None:
        missing = []
        for _ in range(EXPANDED_MAX):
            if not walk.waiting or len(walk.found) >= BLOCKS_MAX:
                break
            cid = walk.waiting.popleft()
            if (block := self._peek(cid)) is None:
                missing.append(cid)
                continue
            new = [child for child in dict.fromkeys(children_of(cid, block)) if child not in walk.found]
            walk.found.update(new)
            walk.waiting.extend(child for child in new if codec_of(child) != RAW)
        walk.waiting.extend(missing)
