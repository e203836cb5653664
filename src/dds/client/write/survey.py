"""Finds out, before the quote, which blocks of a repeated put the home has stored already.

A survey only informs the quote (missing.py); dedup.py decides what the put relies on. All functions block.
Source: docs/spec/deduplication.md, "Quoting a repeated put".
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from dds.client.results import PutOptions
from dds.client.write.changing_source import reading_options
from dds.client.write.lookahead import BATCH_BLOCKS_MAX
from dds.client.write.put_source import Source, SourceReader, file_cache
from dds.content.block import Block
from dds.platforms.mounts import file_system
from dds.primitives.cid import CID
from dds.primitives.cid_set import CIDSet
from dds.primitives.ids import SegmentID
from dds.primitives.units import KIB, MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sources import source_of
from dds.storage.trees.file_cache import Unread

REPORT_BYTES: Final = 64 * KIB  # between reports of progress
PROBE_BYTES_MAX: Final = 16 * MIB  # a file that begins with this much unknown data counts as new


class _Unrelated(Exception):
    """The source seems to share nothing with its earlier version."""


@dataclass(slots=True)
class Survey:
    """The distinct blocks of a source."""

    known: dict[SegmentID, int] = field(default_factory=dict)  # bit masks of index rows
    block_bytes: int = 0
    blocks: int = 0
    runs: int = 1  # of its manifest, if all known blocks are reused
    _next: tuple[SegmentID, int] | None = None  # the place that continues the last run
    repeats: int = field(default=0, init=False)  # further occurrences of these blocks

    def add(self, sizes: dict[CID, int], catalog: Catalog) -> None:
        places = catalog.lookup(list(sizes))
        self.blocks += len(sizes)
        self.block_bytes += sum(sizes.values())
        for cid in sizes:
            at = places.get(cid)
            self.runs += self._next != (None if at is None else (at.segment_id, at.entry))
            self._next = None if at is None else (at.segment_id, at.entry + 1)
            if at is not None:
                self.known[at.segment_id] = self.known.get(at.segment_id, 0) | 1 << at.entry


def was_put(catalog: Catalog, name: str, path: Path) -> bool:
    """Whether the home lists a version of this path. Earlier releases recorded no paths, so their names must do."""
    if catalog.newest_named(name) is None:  # the cheap query, for first puts
        return False
    histories = catalog.histories.of(note.cid for note in catalog.called(name)).values()
    return not all(histories) or bool(catalog.histories.from_path(source_of(path)))


def skips_unchanged(path: Path, options: PutOptions) -> bool:
    """Whether the file cache spares a survey the reading of unchanged files."""
    try:
        return not options.reread and file_system(path.resolve()).may_skip_files(is_backup=bool(options.backup_ms))
    except OSError:
        return False


def survey_source(
    catalog: Catalog,
    spool_dir: Path,
    source: Source,
    options: PutOptions,
    unread: Unread,
    on_read: Callable[[int], None],
    *,
    is_related: bool = False,
) -> Survey | None:
    """Return None if no block is known. `on_read` gets the bytes so far, and may raise. Raises as `SourceReader.read`."""
    found = Survey()
    seen = CIDSet()
    batch = dict[CID, int]()
    may_give_up = not is_related and not (isinstance(source, Path) and source.is_dir())

    def take(block: Block, position: int) -> None:
        size_bytes = block.size_bytes
        if -position % REPORT_BYTES <= size_bytes:
            on_read(position + size_bytes)
        if block.cid not in seen:
            seen.add(block.cid)
            batch[block.cid] = size_bytes
        elif size_bytes:
            found.repeats += 1
        is_last_chance = may_give_up and not found.known and position >= PROBE_BYTES_MAX
        if is_last_chance or len(batch) >= BATCH_BLOCKS_MAX:
            found.add(batch, catalog)
            batch.clear()
        if is_last_chance and not found.known:
            raise _Unrelated

    try:
        with file_cache(spool_dir, source, options, unread) as cache:
            SourceReader(source, reading_options(options), lambda: False, cache=cache).read(take)
    except _Unrelated:
        return None
    found.add(batch, catalog)
    return found if found.known else None
