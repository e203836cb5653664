"""Builds UnixFS DAGs, block by block, in post-order.

Decides the shape of files, directories and symbolic links under the profile `unixfs-v1-2025`: raw leaves, balanced files with
at most 1024 links per node, a lone trailing child wrapped at each level, basic directories up to 262,144 bytes. Each block goes
to a sink with its position as soon as it is known, children before parents. Memory is O(depth x 1024 links) for a file and
O(entries) for a directory. hamt.py builds sharded directories; storage/trees/source.py reads the files.
Source: IPIP-499; UnixFS specification.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from dds.content.block import Block, Built, Leaves, Output, UnreadBlock
from dds.content.dagpb import PBLink, PBNode, encode_entry, encode_node, link_bytes, varint_bytes
from dds.content.hamt import ShardBuilder, hash_order
from dds.content.leaves import encode_leaf, leaf_bytes, leaf_codec, leaf_metadata
from dds.content.names import check_name
from dds.content.unixfs import (
    DIRECTORY_DATA,
    NO_METADATA,
    SYMLINK_TARGET_BYTES_MAX,
    DataType,
    Metadata,
    UnixFSData,
    encode_metadata,
    encode_unixfs,
    metadata_bytes,
)
from dds.primitives.cid import CID, DAG_PB, RAW, cid_from_digest, cid_of
from dds.primitives.errors import FormatError, InputError, SourceChangedError
from dds.primitives.units import CHUNK_BYTES

FILE_LINKS_MAX: Final = 1024
DEFINED_LINKS_MIN: Final = 16  # of a content-defined inner node,
DEFINED_LINKS_MORE: Final = 32  # which has about so many more on average
BASIC_DIRECTORY_BYTES_MAX: Final = 262_144

_EMPTY_DIRECTORY_BYTES = len(encode_node(PBNode((), DIRECTORY_DATA)))
_TSIZE_MAX = (1 << 63) - 1
_ANY_CID = {codec: cid_from_digest(bytes(32), codec) for codec in (RAW, DAG_PB)}

Sink = Callable[[Block, int], None]
LeavesSink = Callable[[Leaves, int], None]  # with the position of the first


class PostOrder:
    """Hashes each block and passes it to `sink` with its position. All builders under one root share one PostOrder."""

    __slots__ = ("_leaves_sink", "_sink", "position")

    def __init__(self, sink: Sink, leaves_sink: LeavesSink | None = None) -> None:
        """`leaves_sink` takes what `take_leaves` would otherwise pass to `sink` one by one."""
        self._sink = sink
        self._leaves_sink = leaves_sink
        self.position = 0

    def emit(self, data: bytes, codec: int) -> CID:
        return self.take(Block(cid_of(data, codec), data))

    def take(self, block: Block) -> CID:
        """Like `emit`, for a block that already has its CID."""
        self._sink(block, self.position)
        self.position += block.size_bytes
        return block.cid

    def take_leaves(self, leaves: Leaves) -> None:
        if self._leaves_sink is None:
            for at in range(len(leaves.cids)):
                self.take(leaves.block(at))
        else:
            self._leaves_sink(leaves, self.position)
            self.position += sum(leaves.sizes)


class SizeOnly:
    """An output that discards its blocks, to compute a subtree's Tsize without hashing: all CIDs have the same length."""

    def emit(self, data: bytes, codec: int) -> CID:
        return _ANY_CID[codec]


class FileBuilder:
    """Builds one file from its chunks, in order; `finish` returns its root. With `metadata`, use `take` (see leaves.py)."""

    def __init__(self, out: Output, metadata: Metadata | None = None) -> None:
        self._out = out
        self._metadata = metadata
        self._levels: list[list[Built]] = [[]]  # levels[0]: leaves that have no parent yet

    def add(self, chunk: bytes) -> None:
        """Append a chunk of 1 to CHUNK_BYTES bytes."""
        assert 0 < len(chunk) <= CHUNK_BYTES
        self.add_emitted(self._out.emit(chunk, RAW), len(chunk))

    def add_emitted(self, cid: CID, size_bytes: int) -> None:
        """Append a chunk that the caller has just emitted."""
        self._levels[0].append(Built(cid, size_bytes, size_bytes))
        self._close_full()

    def take(self, leaf: Block, chunk_bytes: int) -> None:
        """Emit and append a leaf."""
        self._close_full()  # only now is it known that a full node is not the root
        cid = self._out.take(leaf) if isinstance(self._out, PostOrder) else self._out.emit(b"", RAW)
        self._levels[0].append(Built(cid, leaf.size_bytes, chunk_bytes))

    def add_subtree(self, built: Built, level: int, emit: Callable[[], object]) -> None:
        """Append a finished subtree with `level` levels above its chunks. `emit` passes its blocks on in their turn."""
        self._levels += [[] for _ in range(len(self._levels), level + 1)]
        for lower in range(level):
            if self._levels[lower]:
                self._close(lower, NO_METADATA)
        self._close_full(level)
        emit()
        self._levels[level].append(built)
        self._close_full(level)

    def finish(self) -> Built:
        """Return the root, which is the leaf itself for a single chunk, and an empty leaf for an empty file."""
        level = 0
        while True:
            waiting, higher = self._levels[level], any(self._levels[level + 1 :])
            if not higher and len(waiting) == 1:
                return waiting[0]
            if not higher and not waiting:
                empty = encode_leaf(b"", self._metadata)
                return Built(self._out.emit(empty, leaf_codec(self._metadata)), len(empty), 0)
            if waiting:
                self._close(level, NO_METADATA if higher else self._metadata or NO_METADATA)
            level += 1

    def _close_full(self, level: int = 0) -> None:
        while self._is_full(self._levels[level]):
            self._close(level, NO_METADATA)
            level += 1

    def _is_full(self, children: list[Built]) -> bool:
        return len(children) == FILE_LINKS_MAX

    def _close(self, level: int, metadata: Metadata) -> None:
        """Emit the parent of a level's waiting nodes, directly after its last child as post-order requires."""
        children, self._levels[level] = self._levels[level], []
        block = _file_node(children, metadata)
        filesize = sum(child.filesize for child in children)
        tsize = len(block) + sum(child.tsize for child in children)
        if level + 1 == len(self._levels):
            self._levels.append([])
        self._levels[level + 1].append(Built(self._out.emit(block, DAG_PB), tsize, filesize))


class ContentDefinedBuilder(FileBuilder):
    """Ends its small inner nodes by the CID of a child, so that an inserted or changed chunk replaces only those above it."""

    def _is_full(self, children: list[Built]) -> bool:
        is_boundary = len(children) >= DEFINED_LINKS_MIN and children[-1].cid[-1] % DEFINED_LINKS_MORE == 0
        return is_boundary or super()._is_full(children)


def _file_node(children: list[Built], metadata: Metadata) -> bytes:
    sizes = tuple(child.filesize for child in children)
    links = tuple(PBLink(child.cid, b"", child.tsize) for child in children)  # empty, not absent, as in other software
    data = UnixFSData(DataType.FILE, filesize=sum(sizes), blocksizes=sizes, metadata=metadata)
    return encode_node(PBNode(links, encode_unixfs(data)))


def measure_file(out: Output, chunk_sizes: Sequence[int], metadata: Metadata | None) -> Built:
    """The sizes of a file with such chunks. `out` is a SizeOnly."""
    builder = FileBuilder(out, metadata)
    of_leaves = leaf_metadata(metadata, len(chunk_sizes))
    for size in chunk_sizes:
        builder.take(UnreadBlock(_ANY_CID[RAW], leaf_bytes(size, of_leaves), bytes), size)
    return builder.finish()


def measure_fixed_file(out: Output, size: int, metadata: Metadata | None) -> Built:
    """Like `measure_file`, for the fixed chunker. `out` sees the file as one block."""
    return Built(out.emit(b"", RAW), fixed_file_tsize(size, metadata), size)


def fixed_file_tsize(size: int, metadata: Metadata | None = None) -> int:
    """The Tsize of a file of `size` bytes under the fixed chunker, without reading it.

    Every level is a run of equal subtrees followed by at most one smaller one, so the work is O(levels).
    """
    if size <= CHUNK_BYTES:
        return leaf_bytes(size, metadata) if size else len(encode_leaf(b"", metadata))
    count, rest = divmod(size, CHUNK_BYTES)
    of_leaves = leaf_metadata(metadata, count + (rest > 0))
    whole, odd = (leaf_bytes(CHUNK_BYTES, of_leaves), CHUNK_BYTES), (leaf_bytes(rest, of_leaves), rest)
    while count + (odd[1] > 0) > FILE_LINKS_MAX:
        groups, left = divmod(count, FILE_LINKS_MAX)
        tail = [(left, *whole), (int(odd[1] > 0), *odd)]
        odd = _node_sizes(tail) if left or odd[1] else (0, 0)
        count, whole = groups, _node_sizes([(FILE_LINKS_MAX, *whole)])
    return _node_sizes([(count, *whole), (int(odd[1] > 0), *odd)], metadata or NO_METADATA)[0]


def _node_sizes(runs: list[tuple[int, int, int]], metadata: Metadata = NO_METADATA) -> tuple[int, int]:
    """(tsize, filesize) of the file node above runs of (count, tsize, filesize)."""
    filesize = sum(count * size for count, _, size in runs)
    links = sum(count * (link_bytes(0, tsize) + tsize) for count, tsize, _ in runs)
    data = 2 + 1 + varint_bytes(filesize) + sum(count * (1 + varint_bytes(size)) for count, _, size in runs)
    data += metadata_bytes(metadata)
    return links + 1 + varint_bytes(data) + data, filesize


def build_symlink(out: Output, target: bytes, metadata: Metadata = NO_METADATA) -> Built:
    """Emit a symbolic link's node.

    Raises:
        InputError: the target is empty or longer than SYMLINK_TARGET_BYTES_MAX.
    """
    if not 0 < len(target) <= SYMLINK_TARGET_BYTES_MAX:
        raise InputError(f"a symbolic link's target has {len(target)} bytes; it must have 1 to {SYMLINK_TARGET_BYTES_MAX}")
    block = encode_node(PBNode((), encode_unixfs(UnixFSData(DataType.SYMLINK, data=target, metadata=metadata))))
    return Built(out.emit(block, DAG_PB), len(block), 0)


def basic_directory_bytes(entries: Iterable[tuple[bytes, int]], metadata: Metadata = NO_METADATA) -> int:
    """Serialized bytes of the basic directory with these (name, tsize)."""
    return (
        _EMPTY_DIRECTORY_BYTES + len(encode_metadata(metadata)) + sum(link_bytes(len(name), tsize) for name, tsize in entries)
    )


def needs_shards(entries: Iterable[tuple[bytes, int]], metadata: Metadata = NO_METADATA) -> bool:
    """Whether a directory with these (name, tsize) is sharded: its basic block would exceed BASIC_DIRECTORY_BYTES_MAX."""
    return basic_directory_bytes(entries, metadata) > BASIC_DIRECTORY_BYTES_MAX


def needs_shards_by_names(names: Iterable[bytes], metadata: Metadata = NO_METADATA) -> bool | None:
    """Like `needs_shards`, from the names alone; None if it depends on the sizes (about 4,200 to 4,800 entries)."""
    least = most = _EMPTY_DIRECTORY_BYTES + len(encode_metadata(metadata))
    for length, count in Counter(map(len, names)).items():
        least += count * link_bytes(length, 0)
        most += count * link_bytes(length, _TSIZE_MAX)
    if most <= BASIC_DIRECTORY_BYTES_MAX:
        return False
    return True if least > BASIC_DIRECTORY_BYTES_MAX else None


class DirectoryBuilder:
    """Builds one directory from its finished entries, which must come in `order`.

    The names, and whether the directory is sharded, are needed at the start, because they fix the order of the traversal:
    sorted names in a basic directory, hash order in a sharded one (`needs_shards`).

    Raises:
        FormatError: a name that no directory may have, or the same name twice.
        LimitError: two names with the same 64-bit hash in a sharded directory.
    """

    def __init__(self, out: Output, names: Iterable[bytes], *, sharded: bool, metadata: Metadata = NO_METADATA) -> None:
        self._out = out
        self.is_sharded = sharded
        self._metadata = metadata
        given = list(names)
        for name in given:
            check_name(name)
        if len(set(given)) != len(given):
            raise FormatError("the same name appears twice in a directory")
        self.order: list[bytes] = hash_order(given) if sharded else sorted(given)
        self._shards = ShardBuilder(out, self.order) if sharded else None
        self._links = bytearray()  # of a basic directory, encoded
        self._below_bytes = 0
        self._basic_bytes = _EMPTY_DIRECTORY_BYTES + len(encode_metadata(metadata))
        self._next = 0

    def add(self, name: bytes, child: Built) -> None:
        """Add the next entry of `order`, whose blocks must have just been emitted."""
        assert name == self.order[self._next], "entries come in the builder's own order"
        self._next += 1
        self._basic_bytes += link_bytes(len(name), child.tsize)
        if self._shards is not None:
            self._shards.add(child)
        else:
            self._links += encode_entry(child.cid, name, child.tsize)
            self._below_bytes += child.tsize

    def add_leaves(self, names: list[bytes], leaves: Leaves) -> None:
        """Like `add` for files of one block each. Not for a sharded directory, whose shards come between them."""
        assert not self.is_sharded and names == self.order[self._next : self._next + len(names)]
        links = b"".join(map(encode_entry, leaves.cids, names, leaves.sizes, strict=True))
        self._next += len(names)
        self._basic_bytes += len(links)
        self._links += links
        self._below_bytes += sum(leaves.sizes)

    def is_bucket(self, count: int) -> bool:
        """Whether the next `count` entries have a shard to themselves, directly below the root."""
        return self._shards is not None and self._shards.is_bucket(count)

    def add_bucket(self, names: list[bytes], tsizes: Sequence[int], shard: Built) -> None:
        """Like `add` for such entries, whose shard has just been emitted."""
        assert self._shards is not None and names == self.order[self._next : self._next + len(names)]
        self._next += len(names)
        if self._basic_bytes <= BASIC_DIRECTORY_BYTES_MAX:  # beyond that, the amount decides nothing
            self._basic_bytes += sum(map(link_bytes, map(len, names), tsizes, strict=True))
        self._shards.add_bucket(len(names), shard)

    def drop(self, name: bytes) -> None:
        """Leave out an entry. Call it before adding the preceding one, whose shard depends on its successor."""
        at = self.order.index(name, self._next)
        del self.order[at]
        if self._shards is not None:
            self._shards.drop(at)

    def finish(self) -> Built:
        """Return the directory's root.

        Raises:
            SourceChangedError: the entries' sizes contradict the `sharded` argument.
        """
        assert self._next == len(self.order), "every entry has been added"
        if (self._basic_bytes > BASIC_DIRECTORY_BYTES_MAX) != self.is_sharded:
            raise SourceChangedError("a directory's entries changed their sizes while it was read")
        if self._shards is not None:
            return self._shards.finish(self._metadata)
        block = bytes(self._links) + encode_node(PBNode((), DIRECTORY_DATA + encode_metadata(self._metadata)))
        return Built(self._out.emit(block, DAG_PB), len(block) + self._below_bytes, 0)


def build_directory(out: Output, entries: Mapping[bytes, Built], metadata: Metadata = NO_METADATA) -> Built:
    """Build a directory over existing entries.

    Positions are correct only if `out` received the entries' blocks in this directory's order. Any order will do if only the
    ContentID or the sizes are needed.
    """
    sharded = needs_shards(((name, child.tsize) for name, child in entries.items()), metadata)
    builder = DirectoryBuilder(out, entries, sharded=sharded, metadata=metadata)
    for name in builder.order:
        builder.add(name, entries[name])
    return builder.finish()


def measure_directory(out: Output, entries: Mapping[bytes, Built], metadata: Metadata) -> Built:
    """Like `build_directory` for a SizeOnly, but a basic directory is not encoded."""
    own_bytes = basic_directory_bytes(((name, child.tsize) for name, child in entries.items()), metadata)
    if own_bytes > BASIC_DIRECTORY_BYTES_MAX:
        return build_directory(out, entries, metadata)
    check_name(max(entries, key=len, default=b"-"))  # a file system's names can only be too long
    return Built(out.emit(b"", DAG_PB), own_bytes + sum(child.tsize for child in entries.values()), 0)
