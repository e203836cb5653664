"""Takes the probe of a local file or folder (protocol/probes.py). Blocks."""

from __future__ import annotations

import os
import re
from bisect import insort
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.protocol.probes import BLOCK_BYTES, PROBE_FILES, Row, rank, row_of
from dds.storage.trees.pattern_check import PatternUse
from dds.storage.trees.source import list_tree
from dds.storage.trees.source_types import SourceOptions

# Every commit replaces these. A repository's objects are probed, so damage to it shows.
_GIT_STATE: Final = re.compile(rb"\.git/(?:(?:modules|worktrees)/.+/)?(?:refs/|logs/|(?:index|packed-refs|\w*HEAD|\w*MSG)$)")


class _Choice(PatternUse):
    """Sees every entry of a walk, and keeps the stored ones of the lowest ranks."""

    def __init__(self, root: Path) -> None:
        super().__init__((), root)
        self.chosen = list[tuple[int, bytes]]()

    def see(self, entry: bytes, is_directory: bool, is_stored: bool) -> None:
        if is_stored and not is_directory and not _GIT_STATE.search(entry):
            row = rank(entry.rpartition(b"/")[2]), entry
            if len(self.chosen) < PROBE_FILES or row < self.chosen[-1]:
                insort(self.chosen, row)
                del self.chosen[PROBE_FILES:]


def take_probe(path: Path, options: SourceOptions) -> list[Row]:
    """Raises as `build_dag`."""
    root = os.fsencode(path)
    chosen = [(0, root)]
    if path.is_dir():
        list_tree(path, options, choice := _Choice(path))
        chosen = [(at, os.path.join(root, entry)) for at, entry in choice.chosen]
    return [row for each in chosen if (row := _row(*each))]


def _row(file_rank: int, path: bytes) -> Row | None:
    """None if it cannot be read. A link to no file counts as an empty one, so a device is never opened."""
    if not os.path.isfile(path):
        return row_of(file_rank, 0, lambda _: b"")
    with suppress(OSError), open(platforms.open(path, os.O_RDONLY | platforms.O_NOWAIT), "rb", buffering=0) as file:

        def read(offset: int) -> bytes:
            file.seek(offset)
            return file.read(BLOCK_BYTES)

        return row_of(file_rank, os.fstat(file.fileno()).st_size, read)
    return None
