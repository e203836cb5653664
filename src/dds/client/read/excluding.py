"""The entries that a get leaves out, and how much remains.

Patterns mean what they mean for a put (storage/trees/typed_patterns.py), relative to the requested path.
Source: docs/spec/transfers.md, "Excluding".
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import math
import os
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from dds import platforms
from dds.client.read.dag_host import Fetch, directory_entries
from dds.content.block import Ref
from dds.content.events import TreeEntry
from dds.content.names import looks_like_file
from dds.primitives.cid import DAG_PB, codec_of
from dds.primitives.errors import InputError, NotEnoughFragments, NotFoundError
from dds.primitives.text import and_more, printable
from dds.primitives.units import CHUNK_BYTES, KIB, MIB
from dds.runtime.tasks import gather_all
from dds.storage.trees.ignoring import Ignoring, Judge
from dds.storage.trees.typed_patterns import readings

DIRECTORIES_CACHED: Final = 64
PATTERNS_SHOWN_MAX: Final = 10
OPENED_AT_ONCE: Final = 8
OPENED_MAX: Final = 2048  # entries, to measure a tree
OPENED_BYTES_MIN: Final = 64 * KIB  # a smaller entry cannot change the size by much
MEASURING_BYTES_MIN: Final = 4 * MIB  # may be downloaded to measure a tree, or else
MEASURING_PERCENT: Final = 2  # of what is wanted

Names = tuple[bytes, ...]


class _Patterns:
    def __init__(self, patterns: Sequence[str]) -> None:
        self._ignoring = Ignoring(patterns)
        is_anchored = all("/" in each.rstrip("/ ") and "**" not in each for each in patterns)
        self.depth_max = max(each.count("/") + 1 for each in patterns) if is_anchored else math.inf  # of a match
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

    def __init__(self, typed: Sequence[tuple[str, Sequence[str]]], out: Path, top: Sequence[TreeEntry] | None) -> None:
        """`typed`: each pattern with its readings. `top`: the entries of the requested path, if that is a directory."""
        self.count = 0  # excluded entries; a directory is one
        self._all = _Patterns([each for _, meant in typed for each in meant])
        self._unused = {text: _Patterns(meant) for text, meant in typed if not any(each.startswith("!") for each in meant)}
        self._out = out
        self._top = top

    @classmethod
    async def of(
        cls, patterns: Sequence[str], out: Path, aliases: Sequence[Path], root: Ref, fetch: Fetch, *, is_overwriting: bool
    ) -> Exclusion:
        """A pattern may be a path that leads through the destination `out`, or through one of the content's `aliases`."""
        listing = directory_entries if is_overwriting else _entries  # an outage must not look like a mistyped pattern
        top = await listing(root, fetch) if codec_of(root.cid) == DAG_PB else None
        stored = {platforms.fsdecode(each.name) for each in top or ()}
        return cls([(each, readings(each, out, aliases, stored)) for each in patterns], out, top)

    @property
    def unused(self) -> list[str]:
        return list(self._unused)

    def excludes(self, path: Names, is_directory: bool) -> bool:
        return self._all.match(path, is_directory)

    def note(self, path: Names) -> None:
        """An entry was left out."""
        self.count += 1
        self._see(path, True)

    def _see(self, path: Names, is_directory: bool) -> None:
        self._unused = {text: each for text, each in self._unused.items() if not each.match(path, is_directory)}

    def _may_match_below(self, directory: Names) -> bool:
        return any(len(directory) < each.depth_max for each in self._unused.values())

    def excuse(self, patterns: Collection[str]) -> None:
        """The content was stored without what these match, so they need not match anything."""
        self._unused = {text: each for text, each in self._unused.items() if text not in patterns}

    async def require_matches(self, fetch: Fetch, received_bytes: Callable[[], int]) -> None:
        """Call it before overwriting: a mistyped pattern would leave unprotected what it was aimed at. One that matches only
        in the destination is right, because a get deletes nothing.

        Raises:
            InputError: a pattern matches nothing.
        """
        if self._top is not None:
            await asyncio.to_thread(self._search_destination)
            await self._search_content(self._top, fetch, received_bytes)
        if self._unused:
            named = [f"'{printable(each)}'" for each in self.unused[:PATTERNS_SHOWN_MAX]]
            what = and_more(f"the pattern{'s' * (len(named) > 1)} {', '.join(named)}", len(self._unused) - len(named) + 1)
            hint = "correct each or leave it out; for example, /data would mean the entry 'data' at the top of the folder"
            raise InputError(
                f"nothing matches {what}, so nothing was overwritten",
                hint="patterns apply only inside a folder" if self._top is None else hint,
            )

    def _search_destination(self) -> None:
        waiting = deque[Names]([()])
        while waiting and self._may_match_below(directory := waiting.popleft()):
            with suppress(OSError), os.scandir(os.path.join(os.fsencode(self._out), *directory)) as entries:
                for each in entries:
                    self._see((*directory, each.name), each.is_dir(follow_symlinks=False))
                    if each.is_dir(follow_symlinks=False):
                        waiting.append((*directory, each.name))

    async def _search_content(self, top: Sequence[TreeEntry], fetch: Fetch, received_bytes: Callable[[], int]) -> None:
        """Entries that seem to be files are opened last, and only while that has cost little."""
        waiting: list[tuple[bool, int, Names, Ref]] = []

        def add(directory: Names, entries: Sequence[TreeEntry] | None) -> None:
            if directory and entries is not None:
                self._see(directory, True)
            for each in entries or ():
                self._see(path := (*directory, each.name), False)
                if self._unused and codec_of(each.ref.cid) == DAG_PB:
                    is_file = looks_like_file(each.name) or os.path.isfile(os.path.join(os.fsencode(self._out), *path))
                    heapq.heappush(waiting, (is_file, len(path), path, each.ref))

        def is_worth_opening(path: Names) -> bool:
            return self._may_match_below(path) or any(each.match(path, True) for each in self._unused.values())

        add((), top)
        for_files_bytes = 0
        while waiting and self._unused and not (waiting[0][0] and for_files_bytes > MEASURING_BYTES_MIN):
            are_files, before = waiting[0][0], received_bytes()
            batch = [heapq.heappop(waiting)[2:] for _ in waiting[:OPENED_AT_ONCE]]
            batch = [(path, ref) for path, ref in batch if is_worth_opening(path)]
            for (path, _), entries in zip(batch, await gather_all([_entries(ref, fetch) for _, ref in batch]), strict=True):
                add(path, entries)
            for_files_bytes += (received_bytes() - before) * are_files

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
        return await directory_entries(ref, fetch)
    return None
