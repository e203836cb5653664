"""Builds the DAG of a large file: its chunks can be read again instead of being copied to a spool.

The file stays open for as long as any of its blocks is referred to, so it may be renamed or deleted meanwhile. A chunk that is
read again is checked against its CID.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import chain, islice
from typing import Final

from dds import platforms
from dds.content.block import Block, Built
from dds.content.builder import FileBuilder, PostOrder
from dds.content.chunking import Chunker, read_chunks
from dds.content.leaves import leaf_block, leaf_metadata
from dds.content.unixfs import Metadata
from dds.primitives.cid import CID
from dds.primitives.errors import SourceChangedError
from dds.primitives.units import MIB
from dds.storage.trees.stopping import check_stopped

LARGE_FILE_BYTES_MIN: Final = 32 * MIB
OPEN_FILES_MAX: Final = 64  # in this process; the blocks of further files are spooled

_open_files: weakref.WeakSet[_OpenFile] = weakref.WeakSet()


def build_large_file(
    fd: int,
    where: str,
    chunker: Chunker,
    out: PostOrder,
    *,
    metadata: Metadata | None = None,
    bytes_max: int | None = None,
    on_leaf: Callable[[CID, int], None] = lambda cid, chunk_bytes: None,
) -> Built:
    """`fd` is the caller's to close. `where` names the file in errors.

    Raises:
        OSError
    """
    file = _OpenFile(fd, where) if len(_open_files) < OPEN_FILES_MAX else None
    builder = FileBuilder(out, metadata)
    chunks = read_chunks(sequential_reader(fd, bytes_max), chunker)
    first = list(islice(chunks, 2))  # two show that the first is not the root
    offset, of_leaves = 0, leaf_metadata(metadata, len(first))
    for chunk in chain(first, chunks):
        leaf = leaf_block(chunk, of_leaves)
        reread = None if file is None else partial(file.reread, offset, len(chunk), leaf.cid, of_leaves)
        builder.take(Block(leaf.cid, leaf.data, reread), len(chunk))
        on_leaf(leaf.cid, len(chunk))
        offset += len(chunk)
    return builder.finish()


def sequential_reader(fd: int, bytes_max: int | None = None) -> Callable[[int], bytes]:
    """Read from the start without the file's position, which a concurrent `reread` moves on Windows."""
    at = 0

    def read(size_bytes: int) -> bytes:
        nonlocal at
        check_stopped()
        data = platforms.pread(fd, size_bytes if bytes_max is None else min(size_bytes, bytes_max - at), at)
        at += len(data)
        return data

    return read


class _OpenFile:
    def __init__(self, fd: int, where: str) -> None:
        self._fd, self._where = os.dup(fd), where
        weakref.finalize(self, os.close, self._fd)
        _open_files.add(self)

    def reread(self, offset: int, size_bytes: int, cid: CID, metadata: Metadata | None = None) -> bytes:
        return reread_chunk(self._fd, self._where, offset, size_bytes, cid, metadata)


def reread_chunk(
    file: int | bytes, where: str, offset: int, size_bytes: int, cid: CID, metadata: Metadata | None = None
) -> bytes:
    """Read a leaf from a descriptor or a path. Raises SourceChangedError unless it matches its CID."""
    chunk = b""
    try:
        with ExitStack() as closing:
            if not isinstance(file, int):
                file = platforms.open(file, os.O_RDONLY | platforms.O_NOWAIT)
                closing.callback(os.close, file)
            while len(chunk) < size_bytes and (more := platforms.pread(file, size_bytes - len(chunk), offset + len(chunk))):
                chunk += more
    except OSError as error:
        raise _changed(where, f"cannot be read again: {error.strerror}") from error
    leaf = leaf_block(chunk, metadata)
    if leaf.cid != cid:
        raise _changed(where, "changed while it was being stored")
    return leaf.data


def _changed(where: str, what: str) -> SourceChangedError:
    return SourceChangedError(
        f"{where} {what}", hint="run the put again, and leave the file unchanged until it ends", path=where
    )
