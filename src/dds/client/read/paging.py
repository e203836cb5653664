"""Lists a part of a directory in the order of its names.

A sharded directory is in the order of their hashes, so the first page needs all its shards. The sorted names of each sub-shard
are cached by its CID: a later page reads none, and a page of the next version only those that have changed.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Iterator
from itertools import batched, islice
from operator import itemgetter
from typing import Final

from cachetools import LRUCache

from dds import platforms
from dds.client.read.listing import DESCRIBED_AT_ONCE, describe_all
from dds.client.read.opened import OpenedContent
from dds.client.read.tree_changes import Tree, root_entries, shard_entries
from dds.client.results import Entry
from dds.content.block import Ref
from dds.primitives.cid import CID
from dds.runtime.tasks import gather_all

CACHED_ENTRIES_MAX: Final = 250_000  # about 300 bytes each
SHARDS_AT_ONCE: Final = 16

Sorted = tuple[int, list[tuple[bytes, Ref]]]  # where the shard started when it was read, and its entries
_name: Final = itemgetter(0)


class Pager:
    """For one session."""

    def __init__(self) -> None:
        self._shards = LRUCache[tuple[bytes, CID], Sorted](CACHED_ENTRIES_MAX, lambda shard: 1 + len(shard[1]))

    async def page(
        self, directory: OpenedContent, key: bytes, *, after: str, limit: int | None, reverse: bool
    ) -> AsyncGenerator[Entry]:
        """The entries that follow the name `after`, which need not exist, or all if it is empty. `key`: of private content."""
        name = platforms.fsencode(after)

        def following(start: int | None, shard: Sorted) -> Iterator[tuple[bytes, Ref]]:
            former_start, entries = shard
            if reverse:
                places = range((bisect_left(entries, name, key=_name) if name else len(entries)) - 1, -1, -1)
            else:
                places = range(bisect_right(entries, name, key=_name), len(entries))
            for found, ref in map(entries.__getitem__, places):
                moved = None if start is None or ref.start is None else ref.start + start - former_start
                yield found, ref._replace(start=moved)

        async def sorted_shard(ref: Ref) -> Sorted:
            if (shard := self._shards.get((key, ref.cid))) is None:
                shard = ref.start or 0, sorted((await shard_entries(Tree(ref, directory.fetch))).items(), key=_name)
                if ref.start is not None and len(shard[1]) < CACHED_ENTRIES_MAX:
                    self._shards[key, ref.cid] = shard
            return shard

        own, shards = await root_entries(Tree(directory.ref, directory.fetch))
        parts = [following(0, (0, sorted(own.items(), key=_name)))]
        for refs in batched({ref.cid: ref for ref in shards}.values(), SHARDS_AT_ONCE, strict=False):
            found = await gather_all([sorted_shard(ref) for ref in refs])
            parts += [following(ref.start, shard) for ref, shard in zip(refs, found, strict=True)]
        for part in batched(islice(heapq.merge(*parts, key=_name, reverse=reverse), limit), DESCRIBED_AT_ONCE, strict=False):
            named = [(platforms.fsdecode(found), ref) for found, ref in part]
            for entry in await describe_all(named, directory.path.strip("/"), directory.fetch):
                yield entry
