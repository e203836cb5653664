"""Verifies which cached blocks belong to an object. A reader only claims that they do, and an edge serves no others: the
object's lease and its sponsor do not cover them.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from dds.primitives.cid import CID, RAW, codec_of
from dds.storage.node_state.denied_blocks import children_of

BLOCKS_MAX: Final = 1 << 18  # remembered, across all objects
EXPANDED_MAX: Final = 1_024  # inner blocks read for one request, besides those that it names


@dataclass(slots=True)
class _Walk:
    found: set[CID]
    waiting: dict[CID, None]  # inner blocks whose links are not known yet, in order


class Members:
    """Follows links from a content's root through the cache. Thread-safe; reads the disk."""

    def __init__(self, peek: Callable[[CID], bytes | None]) -> None:
        self._peek = peek
        self._walks: dict[CID, _Walk] = {}
        self._count = 0  # of the blocks in `_walks`
        self._lock = threading.Lock()

    def among(self, content: CID, cids: Sequence[CID]) -> set[CID]:
        """Return those of `cids` that are known to be part of `content`."""
        if codec_of(content) == RAW:
            return {content}.intersection(cids)
        with self._lock:
            walk = self._walks.pop(content, None)
            self._count -= 0 if walk is None else len(walk.found)
            if walk is None or len(walk.found) >= BLOCKS_MAX:
                walk = _Walk({content}, {content: None})
            # Readers descend, so the links that they ask for next are known however wide the object is.
            self._expand(walk, (cid for cid in (content, *cids) if cid in walk.waiting))
            if not walk.found.issuperset(cids):
                self._expand(walk, (next(iter(walk.waiting)) for _ in range(EXPANDED_MAX) if walk.waiting))
            while self._walks and self._count + len(walk.found) > BLOCKS_MAX:
                self._count -= len(self._walks.pop(next(iter(self._walks))).found)
            self._walks[content] = walk
            self._count += len(walk.found)
            return walk.found.intersection(cids)

    def _expand(self, walk: _Walk, inner: Iterable[CID]) -> None:
        missing = []
        for cid in inner:
            if len(walk.found) >= BLOCKS_MAX:
                break
            del walk.waiting[cid]
            if (block := self._peek(cid)) is None:
                missing.append(cid)
                continue
            new = [child for child in dict.fromkeys(children_of(cid, block)) if child not in walk.found]
            walk.found.update(new)
            walk.waiting |= dict.fromkeys(child for child in new if codec_of(child) != RAW)
        walk.waiting |= dict.fromkeys(missing)
