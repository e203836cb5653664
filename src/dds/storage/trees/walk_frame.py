"""What a walk (walk.py) keeps about each directory on its current path."""

from __future__ import annotations

import os
from collections.abc import Iterator

from dds.content.block import Built
from dds.content.builder import (
    DirectoryBuilder,
    PostOrder,
)
from dds.storage.trees.file_cache import FileCache
from dds.storage.trees.file_runs import Run, unchanged_leaves, with_shards
from dds.storage.trees.source_types import SourceOptions


class Frame:
    """A directory that is being read: `todo` in the order that its builder wants, or any when only sizes count."""

    __slots__ = ("before", "builder", "built", "entries", "is_cached", "last", "name", "path", "return_fd", "todo")

    def __init__(self, name: bytes, before: os.stat_result, entries: dict[bytes, int], return_fd: int | None) -> None:
        self.name = name
        self.before = before
        self.entries = entries  # name to the type bits of its mode
        self.return_fd = return_fd  # the parent, if a symbolic link was followed and ".." does not lead back
        self.builder: DirectoryBuilder | None = None
        self.built: dict[bytes, Built] = {}
        self.todo: Iterator[bytes] = iter(entries)
        self.path = b""  # absolute, with a final slash, for the file cache; cut off where that no longer applies
        self.is_cached = False
        self.last: tuple[bytes, Built] | None = None  # not added to the builder until its successor is known to exist

    def add_last(self) -> None:
        """Call it before the next block is emitted."""
        if self.builder is not None and self.last is not None:
            self.builder.add(*self.last)
            self.last = None

    def add_run(self, out: PostOrder, cache: FileCache, run: Run, options: SourceOptions) -> bool:
        """Emit and add these files, if all of them are unchanged."""
        builder, names = self.builder, run.names
        if builder is None or (files := unchanged_leaves(cache, self.path, run, options)) is None:
            return False
        self.add_last()
        if not builder.is_sharded:
            out.take_leaves(files)
            builder.add_leaves(names, files)
        elif builder.is_bucket(len(names)):
            out.take_leaves(blocks := with_shards(cache, self.path, names, files, options))
            builder.add_bucket(names, files.sizes, Built(blocks.cids[-1], sum(blocks.sizes), 0))
        else:
            for at, name in enumerate(names):
                self.add_last()
                self.last = name, Built(out.take(files.block(at)), files.sizes[at], 0)
        return True
