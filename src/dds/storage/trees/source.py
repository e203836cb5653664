"""Builds a content DAG from a local path.

Regular files, directories (even empty ones) and symbolic links become content. Hidden entries (names that start with a dot) are
included only on request, and patterns may exclude entries (selecting.py). Any other kind of file, and an unreadable entry,
is an error that names it; a backup leaves it out.
Names are the file system's bytes. The given path is followed (named_path.py); links below it are followed only on request. A
change that reading again (file_reader.py) does not resolve is an error, or with `may_change` a caveat. content/builder.py
defines the DAG's shape, and walk.py visits the entries.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from dds.content.builder import (
    FileBuilder,
    LeavesSink,
    PostOrder,
    Sink,
    SizeOnly,
)
from dds.content.chunking import FIXED, make_chunker, read_chunks
from dds.primitives.cid import CID
from dds.primitives.units import CHUNK_BYTES
from dds.storage.trees.caveats import Caveats
from dds.storage.trees.file_cache import FileCache
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from dds.storage.trees.walk import Listing, Walk

if TYPE_CHECKING:
    from dds.storage.trees.pattern_check import PatternUse


def build_dag(
    path: Path, options: SourceOptions, sink: Sink, cache: FileCache | None = None, leaves_sink: LeavesSink | None = None
) -> BuiltTree:
    """Build the DAG of a file or directory and hand every block with its position to `sink`, in post-order.

    Blocks until done; run it in a thread of its own and let `sink` block on a bounded queue to hold it back, or raise to stop
    it. Memory: a few chunks, a file's open nodes, and the names of the directories on the current path. Unchanged files in
    `cache` are read only when the `data` of their blocks is used. `leaves_sink` gets runs of them in place of `sink`.

    Raises:
        InputError: missing, unreadable, or a kind of file that content cannot hold; the message names the path.
        SourceChangedError: something changed while it was read.
    """
    return Walk(path, options, PostOrder(sink, leaves_sink), cache=cache).run()


class Readable(Protocol):
    def read(self, size: int, /) -> bytes:
        """Return at most `size` bytes; the result is empty only at the end."""


def build_stream(stream: Readable, options: SourceOptions, sink: Sink) -> BuiltTree:
    """Build the DAG of one file from a stream of unknown length, for example standard input; like `build_dag` otherwise."""
    builder = FileBuilder(PostOrder(sink))
    for chunk in read_chunks(stream.read, make_chunker(options.chunker)):
        builder.add(chunk)
    built = builder.finish()
    return BuiltTree(built, 1, 0, 0, built.filesize)


def compute_cid(path: Path, options: SourceOptions | None = None) -> CID:
    """The ContentID that `build_dag` would give. Raises what it raises."""
    return build_dag(path, options or SourceOptions(), lambda block, position: None).root.cid


@dataclass(frozen=True, slots=True)
class MeasuredTree(BuiltTree):
    """The measurements of an unbuilt tree. Its root CID is meaningless."""

    blocks: int = 0  # an upper bound, counting duplicates


class _Counting(SizeOnly):
    """Counts the blocks that it discards."""

    blocks = 0

    def emit(self, data: bytes, codec: int) -> CID:
        self.blocks += 1
        return super().emit(data, codec)


def measure_dag(
    path: Path,
    options: SourceOptions | None = None,
    on_file: Callable[[bytes, int], None] | None = None,
    use: PatternUse | None = None,
    cache: FileCache | None = None,
) -> MeasuredTree:
    """Sizes and counts ahead of `build_dag`, from metadata alone (with a content-defined chunker, files are read but not
    hashed). `on_file` is told each file's name and size, and `use` each entry. Raises what `build_dag` raises."""
    wanted, out = options or SourceOptions(), _Counting()
    tree = Walk(path, wanted, out, on_file, use, cache).run()
    # A file of the fixed chunker is counted as one block. Each chunk after its first adds at most one inner node.
    more = 2 * (tree.content_bytes // CHUNK_BYTES) if wanted.chunker == FIXED else 0
    return MeasuredTree(
        tree.root, tree.files, tree.directories, tree.symlinks, tree.content_bytes, tree.not_kept, out.blocks + more
    )


def list_tree(path: Path, options: SourceOptions, use: PatternUse | None) -> Caveats:
    """Show `use` the entries and patterns of a source, without opening the files in it. Raises what `build_dag` raises."""
    return Listing(path, replace(options, chunker=FIXED), SizeOnly(), use=use).run().not_kept.caveats
