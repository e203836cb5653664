"""Handles consecutive small files of a directory together, so that an unchanged one costs little more than its `lstat`.

The file cache has one row for such a run. That row is made only from valid rows of its files, so their rules hold for it.
Source: docs/spec/deduplication.md, "Unchanged files".
"""

from __future__ import annotations

import marshal
import os
import zlib
from array import array
from collections.abc import Callable, Iterator, Sequence
from functools import cache as remembered
from functools import lru_cache
from typing import Final, NamedTuple

from dds import platforms
from dds.content.block import Block, Built, Leaves
from dds.content.builder import PostOrder
from dds.content.chunking import FASTCDC_BYTES_MIN, FIXED
from dds.content.hamt import ShardBuilder, name_hash
from dds.content.leaves import leaf_bytes
from dds.primitives.cid import CID
from dds.primitives.units import CHUNK_BYTES
from dds.storage.trees.file_cache import CHUNK, FileCache
from dds.storage.trees.file_reader import NOT_OPEN, state_of
from dds.storage.trees.source_types import SourceOptions

RUN_FILES_MIN: Final = 3  # fewer are faster one by one
RUN_FILES_USUAL: Final = 256  # names decide where a run ends, so a new file changes only its own run
RUN_FILES_MAX: Final = 1024
_MARSHAL_VERSION: Final = 2  # later ones encode equal values differently, by their reference counts
_decoded: Final = lru_cache(maxsize=2)(marshal.loads)


class Run(NamedTuple):
    """Regular files of one chunk each."""

    names: list[bytes]
    statuses: list[os.stat_result]


def singles(
    names: list[bytes],
    chunker: str,
    status_of: Callable[[bytes], os.stat_result | None],
    take: Callable[[Run], bool],
    *,
    is_sharded: bool,
) -> Iterator[bytes]:
    """Offer the runs among `names` to `take`, and yield all other names, in order. `status_of` is None except for a file."""
    bytes_max = CHUNK_BYTES if chunker == FIXED else FASTCDC_BYTES_MIN
    if is_sharded:
        ends = set({name_hash(name)[0]: name for name in names}.values())
    else:
        ends = {name for name in names if not zlib.crc32(name) % RUN_FILES_USUAL}
    run = Run([], [])

    def refused() -> list[bytes]:
        return [] if len(run.names) >= RUN_FILES_MIN and take(run) else run.names

    for name in names:
        status = status_of(name)
        if status is not None and 0 < status.st_size <= bytes_max:
            run.names.append(name)
            run.statuses.append(status)
            if name not in ends and len(run.names) < RUN_FILES_MAX:
                continue
            yield from refused()
        else:
            yield from refused()
            yield name
        run = Run([], [])
    yield from refused()


def unchanged_leaves(cache: FileCache, directory: bytes, run: Run, options: SourceOptions) -> Leaves | None:
    """The run's blocks, if all of its files are unchanged. `directory` is absolute, with a final slash."""
    names, statuses = run
    on_devices = dict(zip([each.st_dev for each in statuses], names, strict=True))
    if not all(cache.applies(directory + name, device) for device, name in on_devices.items()):
        return None
    label = _label(directory, names, options)
    changed_ns = platforms.changed_ns
    states = [(each.st_size, each.st_ino, each.st_mtime_ns, changed_ns(NOT_OPEN, each), each.st_mode) for each in statuses]
    state = marshal.dumps((names, states), _MARSHAL_VERSION)
    scoped = state + b"".join(map(cache.scope, on_devices))
    if not (row := cache.find_run(label, scoped)):
        row, due_ms = _joined_rows(cache, directory, run, options)
        if not row:
            return None
        cache.note_run(label, scoped, row, due_ms)
    cids, sizes = _unpacked(row)
    cache.unread.trust(map(directory.__add__, names))

    def load(at: int) -> bytes:
        names, states = _decoded(state)  # encoded, they take a tenth of the memory
        size_bytes, _, mtime_ns, _, mode = states[at]
        metadata = options.metadata_from(mode, mtime_ns)
        return cache.load(directory + names[at], options.chunker, size_bytes, 0, size_bytes, cids[at], metadata)

    return Leaves(cids, sizes, load)


def with_shards(cache: FileCache, directory: bytes, names: list[bytes], files: Leaves, options: SourceOptions) -> Leaves:
    """All blocks of a sharded directory's bucket that has just these files. The last is the bucket's shard."""

    @remembered
    def blocks() -> list[Block]:
        found = list[Block]()
        out = PostOrder(lambda block, position: found.append(block))
        shards = ShardBuilder(out, names)
        for at, size_bytes in enumerate(files.sizes):
            shards.add(Built(out.take(files.block(at)), size_bytes, 0))
        return found

    label = b"shards " + _label(directory, names, options)
    state = marshal.dumps((names, b"".join(files.cids)), _MARSHAL_VERSION)
    if not (row := cache.find_run(label, state)):
        row = b"".join(CHUNK.pack(block.cid, block.size_bytes) for block in blocks())
        cache.note_run(label, state, row)
    return Leaves(*_unpacked(row), lambda at: blocks()[at].data)


def _unpacked(row: bytes) -> tuple[Sequence[CID], Sequence[int]]:
    cids, sizes = zip(*CHUNK.iter_unpack(row), strict=True)
    return cids, array("I", sizes)


def _label(directory: bytes, names: list[bytes], options: SourceOptions) -> bytes:
    modes = b"1" if options.preserve_mode else b"access" if options.keeps_access else b"0"
    return b"%s %s %d %s" % (options.chunker.encode(), modes, options.preserve_mtime, directory + names[0])


def _joined_rows(cache: FileCache, directory: bytes, run: Run, options: SourceOptions) -> tuple[bytes, int]:
    """The CID and size of each file's block, and when the first of them is due; nothing if a file must be read."""
    row, dues_ms = bytearray(), []
    for name, status in zip(*run, strict=True):
        metadata = options.metadata_of(status)
        chunks, due_ms = cache.chunks_of(directory + name, options.chunker, state_of(NOT_OPEN, status, metadata))
        if len(chunks) != CHUNK.size:
            return b"", 0
        dues_ms.append(due_ms)
        cid, size_bytes = CHUNK.unpack(chunks)
        row += CHUNK.pack(cid, leaf_bytes(size_bytes, metadata))
    return bytes(row), min(dues_ms)
