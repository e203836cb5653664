"""Builds the DAG of one local file, and finds out whether the file changed meanwhile.

Blocks that were passed on cannot be taken back. So a small file is held in memory until it is known to be intact, and is read
again if it is not. A large one is passed on as it is read. walk.py decides what a torn file means for its tree.
Source: docs/spec/content-id.md, "Sources".
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dds import platforms
from dds.content.block import Built, Output
from dds.content.builder import FileBuilder, PostOrder, measure_file, measure_fixed_file
from dds.content.chunking import FASTCDC_BYTES_MIN, FIXED, make_chunker, read_chunks
from dds.content.leaves import leaf_block, leaf_metadata
from dds.content.unixfs import SECOND_NS, Metadata
from dds.primitives.units import CHUNK_BYTES
from dds.storage.trees.file_cache import CHUNK, FileCache, FileState
from dds.storage.trees.large_file import build_large_file, sequential_reader

READINGS_MAX: Final = 3  # of a small file that keeps changing
TICK_NS: Final = 20_000_000  # writes that are closer together may give a file the same times
NOT_OPEN: Final = -1


@dataclass(slots=True)
class FileReader:
    """Reads the files of one walk. An `out` other than PostOrder only measures. Methods raise OSError."""

    out: Output
    chunker: str
    cache: FileCache
    metadata_of: Callable[[os.stat_result], Metadata | None]
    large_bytes_min: int
    tries_first: bool = False  # read a large file to its end before passing it on, because the disk has failed in another

    def without_reading(
        self, path: bytes, status: os.stat_result, on_found: Callable[[], None], fd: int = NOT_OPEN
    ) -> Built | None:
        """Build a file that is unchanged since an earlier reading, or that its size suffices to measure."""
        if not status.st_size:  # those of /proc have bytes all the same
            return None
        if self.chunker == FIXED and not isinstance(self.out, PostOrder):
            return measure_fixed_file(self.out, status.st_size, self.metadata_of(status))
        return self.cache.replay(path, self.chunker, self._state(fd, status), self.out, on_found)

    def read(
        self,
        fd: int,
        status: os.stat_result,
        path: bytes,
        where: Callable[[], str],
        on_found: Callable[[], None],
        *,
        waits: bool,
    ) -> tuple[Built, bool]:
        """Return the file, and whether it is intact. `on_found` is called before its first block is emitted. `waits`: give a
        writer that was just active the time to show itself.
        """
        if not isinstance(self.out, PostOrder):
            sizes = [len(chunk) for chunk in read_chunks(sequential_reader(fd), make_chunker(self.chunker))]
            return measure_file(self.out, sizes, self.metadata_of(status)), True
        began_ns = self.cache.now_ns()
        for reading in range(READINGS_MAX):
            before = self._state(fd, os.fstat(fd) if reading else status)
            self.cache.prepare(fd, before, began_ns)
            chunks = self._hold(fd, before.size_bytes)
            if chunks is None:
                break
            if waits and 0 <= time.time_ns() - before.times_ns[1] < TICK_NS:
                time.sleep(TICK_NS / SECOND_NS)
            if is_intact := self._is_intact(fd, before, sum(map(len, chunks))):
                break
        if chunks is None and self.tries_first:
            read = sequential_reader(fd, before.size_bytes)
            while read(CHUNK_BYTES):
                pass
        on_found()
        seen = bytearray()
        if chunks is None:
            built = self._stream(fd, where(), before, self.out, seen)
            is_intact = self._is_intact(fd, before, built.filesize) or self._is_same(fd, where(), before, built)
        else:
            built = _emit(chunks, before.metadata, self.out, seen)
        is_complete = is_intact and built.filesize == before.size_bytes
        self.cache.learn(path, self.chunker, before, bytes(seen) if is_complete else b"", began_ns)
        return built, is_intact

    def _hold(self, fd: int, size_bytes: int) -> list[bytes] | None:
        """Return the chunks of a small file."""
        if size_bytes >= self.large_bytes_min:
            return None
        if 0 < size_bytes < FASTCDC_BYTES_MIN and len(data := platforms.pread(fd, size_bytes + 1, 0)) == size_bytes:
            return [data]  # one chunk with any chunker
        chunks = list(read_chunks(sequential_reader(fd, self.large_bytes_min), make_chunker(self.chunker)))
        return chunks if sum(map(len, chunks)) < self.large_bytes_min else None

    def _stream(self, fd: int, where: str, state: FileState, out: PostOrder, seen: bytearray) -> Built:
        """Stop just behind the expected end: a file may grow faster than it is sent."""
        return build_large_file(
            fd,
            where,
            make_chunker(self.chunker),
            out,
            metadata=state.metadata,
            bytes_max=state.size_bytes + 1 if state.size_bytes else None,
            on_leaf=lambda cid, size_bytes: seen.extend(CHUNK.pack(cid, size_bytes)),
        )

    def _is_same(self, fd: int, where: str, before: FileState, built: Built) -> bool:
        """Whether a second reading gives the same bytes. Renaming, deleting or touching a file changes its times too."""
        now = self._state(fd, os.fstat(fd))
        if now.size_bytes != built.filesize:
            return False
        again = self._stream(fd, where, before, PostOrder(lambda block, position: None), bytearray())
        return again == built and self._is_intact(fd, now, built.filesize)

    def _is_intact(self, fd: int, before: FileState, read_bytes: int) -> bool:
        """Files that the kernel generates report a nominal size: 0 in /proc, a page in /sys."""
        said = before.size_bytes
        is_all = read_bytes == said or said == 0 or (before.is_generated and read_bytes < said)
        after = self._state(fd, os.fstat(fd))
        return is_all and (after.size_bytes, after.times_ns) == (said, before.times_ns)

    def _state(self, fd: int, status: os.stat_result) -> FileState:
        return state_of(fd, status, self.metadata_of(status))


def state_of(fd: int, status: os.stat_result, metadata: Metadata | None) -> FileState:
    times_ns = status.st_mtime_ns, platforms.changed_ns(fd, status)
    is_generated = getattr(status, "st_blocks", None) == 0
    return FileState(status.st_dev, status.st_ino, status.st_size, times_ns, is_generated, metadata)


def _emit(chunks: list[bytes], metadata: Metadata | None, out: PostOrder, seen: bytearray) -> Built:
    builder = FileBuilder(out, metadata)
    of_leaves = leaf_metadata(metadata, len(chunks))
    while chunks:
        chunk = chunks.pop(0)  # freed as soon as the sink is done with it
        block = leaf_block(chunk, of_leaves)
        builder.take(block, len(chunk))
        seen += CHUNK.pack(block.cid, len(chunk))
    return builder.finish()
