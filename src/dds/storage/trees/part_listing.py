"""Lists what a put of a folder would store of one part of it. It opens no file, and no directory beside the way there."""

from __future__ import annotations

import os
import stat
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from dds.content.builder import SizeOnly
from dds.content.chunking import FIXED
from dds.storage.trees.source_types import SourceOptions
from dds.storage.trees.walk import Walk
from dds.storage.trees.walk_frame import Frame


def entries_below(root: Path, inner: Sequence[str], options: SourceOptions) -> dict[Path, set[bytes]]:
    """The names in each directory from the path `inner` down. Blocks, and raises as `build_dag`."""
    found: dict[Path, set[bytes]] = {}
    way = [*map(os.fsencode, inner)]

    class PartListing(Walk):
        def _list(self, fd: int, name: bytes, status: os.stat_result) -> dict[bytes, int]:
            entries, depth = super()._list(fd, name, status), len(self._frames)
            if depth >= len(way):
                found[root / os.fsdecode(self._inside(name + b"/"))] = set(entries)
            wanted = way[depth : depth + 1] or entries
            return {each: entries[each] for each in wanted if stat.S_ISDIR(entries.get(each, 0))}

        def _visit(self, frame: Frame, name: bytes) -> None:
            homes = self._caveats.homes.count
            super()._visit(frame, name)
            if self._caveats.homes.count > homes:  # only entering it shows that it is skipped
                found.get(root / os.fsdecode(self._inside(b"")), set()).discard(name)

    PartListing(root, replace(options, chunker=FIXED), SizeOnly()).run()
    return found
