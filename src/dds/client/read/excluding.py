"""The entries that a get leaves out, and how much remains.

Patterns mean what they mean for a put (storage/trees/ignoring.py), relative to the requested path.
Source: docs/spec/transfers.md, "Excluding".
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from dds import platforms
from dds.client.read.dag_host import READ_WINDOW, Fetch, drive
from dds.content.block import Ref
from dds.content.events import OpenDirectory, TreeEntry
from dds.content.names import looks_like_file
from dds.content.reader import list_directory
from dds.primitives.cid import DAG_PB, codec_of
from dds.primitives.errors import NotEnoughFragments, NotFoundError
from dds.primitives.units import CHUNK_BYTES, KIB, MIB
from dds.runtime.tasks import gather_all
from dds.storage.trees.ignoring import Ignoring, Judge
from dds.storage.trees.typed_patterns import as_meant

DIRECTORIES_CACHED: Final = 64
OPENED_AT_ONCE: Final = 8
OPENED_MAX: Final = 2048  # entries, to measure a tree
OPENED_BYTES_MIN: Final = 64 * KIB  # a smaller entry cannot change the size by much
MEASURING_BYTES_MIN: Final = 4 * MIB  # may be downloaded to measure a tree, or else
MEASURING_PERCENT: Final = 2  # of what is wanted

Names = tuple[bytes, ...]


class _Patterns:
    def __init__(self, patterns: Sequence[str]) -> None:
        self._ignoring = Ignoring(as_meant(patterns, Path("/")))  # the destination's own path plays no part
        self._judge_in = lru_cache(DIRECTORIES_CACHED)(self._enter)

    def _enter(self, directory: Names) -> Judge | None:
        ignoring = self._ignoring.copy()
        return [ignoring.enter(platforms.fsdecode(name), "") for name in (b"", *directory)][-1]

    def match(self, path: Names, is_directory: bool) -> bool:
        judge = self._judge_in(path[:-1])
        return judge is not None and judge(platforms.fsdecode(path[-1]), is_directory)


class Sizes(NamedTuple):
    """According to the links, so with the blocks of directories."""

    least_bytes: int  # without the entries that may hold excluded ones
    most_bytes: int  # to download


class Exclusion:
    """Raises InputError for an invalid pattern."""

    def __init__(self, patterns: Sequence[str]) -> None:
        self.count = 0  # excluded entries; a directory is one
        self._all = _Patterns(patterns)
        self._unused = {each: _Patterns([each]) for each in patterns if not each.startswith("!")}

    @property
    def unused(self) -> list[str]:
        return list(self._unused)

    def excludes(self, path: Names, is_directory: bool) -> bool:
        return self._all.match(path, is_directory)

    def note(self, path: Names) -> None:
        """An entry was left out."""
        self.count += 1
        self._unused = {text: each for text, each in self._unused.items() if not each.match(path, True)}

    async def measure(self, root: Ref, fetch: Fetch, received_bytes: Callable[[], int], *, is_private: bool) -> Sizes:
        """Only an entry's own block tells whether it is a directory, and that may cost a chunk. So the search opens the
        likeliest and largest first, and is bounded. What it does not open counts as wanted.
        """
        order = itertools.count()
        waiting: list[tuple[bool, int, int, Names, Ref]] = [(False, 0, next(order), (), root)]
        least_bytes = 0
        most_bytes = 0

        async def open_entry(path: Names, ref: Ref) -> None:
            nonlocal least_bytes, most_bytes
            entries = await _entries(ref, fetch)
            size_bytes = ref.tsize or 0
            if path and self.excludes(path, entries is not None):
                most_bytes -= size_bytes
                return
            if entries is None:
                least_bytes += size_bytes
                return
            most_bytes += 0 if path else max(size_bytes, sum(each.ref.tsize or 0 for each in entries))
            for is_excluded, run in itertools.groupby(entries, lambda each: self._is_certain((*path, each.name), each.ref)):
                if is_excluded:  # encrypted blocks come in whole chunks, which reach into the neighbours
                    most_bytes -= max(0, sum(each.ref.tsize or 0 for each in run) - 2 * CHUNK_BYTES * is_private)
                    continue
                for each in run:
                    size_bytes = each.ref.tsize or 0
                    is_file = looks_like_file(each.name)
                    if codec_of(each.ref.cid) != DAG_PB:
                        least_bytes += size_bytes
                    elif size_bytes >= (CHUNK_BYTES + KIB if is_file else OPENED_BYTES_MIN):
                        heapq.heappush(waiting, (is_file, -size_bytes, next(order), (*path, each.name), each.ref))

        before = received_bytes()
        for _ in range(OPENED_MAX // OPENED_AT_ONCE):
            if not waiting or received_bytes() - before > max(MEASURING_BYTES_MIN, most_bytes * MEASURING_PERCENT // 100):
                break
            batch = [heapq.heappop(waiting) for _ in waiting[:OPENED_AT_ONCE]]
            await gather_all([open_entry(path, ref) for *_, path, ref in batch])
        return Sizes(least_bytes, max(most_bytes, least_bytes))

    def _is_certain(self, path: Names, ref: Ref) -> bool:
        return self.excludes(path, False) and (codec_of(ref.cid) != DAG_PB or self.excludes(path, True))


async def _entries(ref: Ref, fetch: Fetch) -> list[TreeEntry] | None:
    """None unless it is a readable directory. What is unavailable is left to the get."""
    with suppress(NotFoundError, NotEnoughFragments):
        async with aclosing(drive(list_directory(ref, READ_WINDOW), fetch)) as events:
            if isinstance(await anext(events), OpenDirectory):
                return [event async for event in events if isinstance(event, TreeEntry)]
    return None
