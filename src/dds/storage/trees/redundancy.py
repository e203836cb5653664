"""Bounds how much of a source may be copies and holes, which take no space when stored. Opens no file, and blocks."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dds.storage.trees.pattern_check import PatternUse
from dds.storage.trees.source import list_tree
from dds.storage.trees.source_types import SourceOptions

STAT_BLOCK_BYTES: Final = 512


class Redundancy(NamedTuple):
    copy_bytes: int  # on the disk, of files that have the size of an earlier one
    hole_bytes: int  # not on the disk


class _Sizes(PatternUse):
    def __init__(self, root: Path) -> None:
        super().__init__((), root)
        self.copy_bytes = self.hole_bytes = 0
        self._path = os.fsencode(root)
        self._seen = set[int]()

    def see(self, entry: bytes, is_directory: bool, is_stored: bool) -> None:
        if is_stored and not is_directory:
            self.add(os.path.join(self._path, entry))

    def add(self, path: bytes) -> None:
        with suppress(OSError):  # the put reports it
            if stat.S_ISREG((status := os.stat(path)).st_mode):
                size_bytes = status.st_size
                used_bytes = min(size_bytes, STAT_BLOCK_BYTES * getattr(status, "st_blocks", size_bytes))
                self.hole_bytes += size_bytes - used_bytes
                self.copy_bytes += used_bytes * (size_bytes in self._seen)
                self._seen.add(size_bytes)


def measure_redundancy(path: Path, options: SourceOptions) -> Redundancy:
    """Raises as `build_dag`."""
    sizes = _Sizes(path)
    if path.is_dir():
        list_tree(path, options, sizes)
    else:
        sizes.add(os.fsencode(path))
    return Redundancy(sizes.copy_bytes, sizes.hole_bytes)
