"""Takes the probe of a local file or folder (protocol/probes.py). Blocks."""

from __future__ import annotations

import os
import stat
from bisect import insort
from contextlib import suppress
from pathlib import Path

from dds import platforms
from dds.protocol.probes import PROBE_FILES, probe_of, rank
from dds.protocol.samples import HEAD_BYTES
from dds.storage.trees.pattern_check import PatternUse
from dds.storage.trees.source import list_tree
from dds.storage.trees.source_types import SourceOptions


class _Choice(PatternUse):
    """Sees every entry of a walk, and keeps the stored ones of the lowest ranks."""

    def __init__(self, root: Path) -> None:
        super().__init__((), root)
        self.chosen = list[tuple[int, bytes]]()

    def see(self, entry: bytes, is_directory: bool, is_stored: bool) -> None:
        if is_stored and not is_directory:
            row = rank(entry.rpartition(b"/")[2]), entry
            if len(self.chosen) < PROBE_FILES or row < self.chosen[-1]:
                insort(self.chosen, row)
                del self.chosen[PROBE_FILES:]


def take_probe(path: Path, options: SourceOptions) -> bytes:
    """Raises as `build_dag`."""
    if not path.is_dir():
        return probe_of([(0, _head(os.fsencode(path)))])
    choice = _Choice(path)
    list_tree(path, options, choice)
    return probe_of((at, _head(os.path.join(os.fsencode(path), entry))) for at, entry in choice.chosen)


def _head(path: bytes) -> bytes:
    """Empty for what is not a readable file. A device is never opened."""
    with suppress(OSError):
        if stat.S_ISREG(os.stat(path).st_mode):
            descriptor = platforms.open(path, os.O_RDONLY | platforms.O_NOWAIT)
            try:
                return os.read(descriptor, HEAD_BYTES)
            finally:
                os.close(descriptor)
    return b""
