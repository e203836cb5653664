"""Parses and strictly validates the UnixFS nodes of untrusted DAGs.

Classifies a block that already matches its CID as a raw leaf, file node, directory, shard, symbolic link or something else, and
checks that the sizes of a file's parts agree. A hash proves only that the bytes are the named ones, not that their author was
honest. reader.py decides what is read, and in which order.
Source: UnixFS specification; bounds on fanout from CVE-2023-23625.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from dds.content.dagpb import PBLink, PBNode, decode_node
from dds.content.hamt import HASH_BITS
from dds.content.names import check_name
from dds.content.unixfs import (
    FANOUT_MAX,
    MURMUR3_X64_64,
    NO_METADATA,
    SYMLINK_TARGET_BYTES_MAX,
    DataType,
    Metadata,
    UnixFSData,
    decode_unixfs,
)
from dds.primitives.cid import CID, DAG_PB, RAW, codec_of
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import codec_name
from dds.primitives.units import BLOCK_BYTES_MAX, KIB

_SIZE_MAX = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class FileNode:
    """A file, or part of one: `inline` bytes first, then the children, `sizes` bytes of content each."""

    filesize: int
    inline: bytes
    links: tuple[PBLink, ...]
    sizes: tuple[int, ...]
    metadata: Metadata = NO_METADATA


@dataclass(frozen=True, slots=True)
class DirectoryNode:
    """A basic directory; every link's name is the entry's name."""

    links: tuple[PBLink, ...]
    metadata: Metadata = NO_METADATA


@dataclass(frozen=True, slots=True)
class ShardNode:
    """One shard: `buckets[i]` and `names[i]` belong to `links[i]`; an empty name marks a sub-shard."""

    fanout: int
    links: tuple[PBLink, ...]
    buckets: tuple[int, ...]
    names: tuple[bytes, ...]
    metadata: Metadata = NO_METADATA

    @property
    def bits(self) -> int:
        """Bits of a name's hash that one level uses up."""
        return self.fanout.bit_length() - 1


@dataclass(frozen=True, slots=True)
class SymlinkNode:
    target: bytes
    metadata: Metadata = NO_METADATA


@dataclass(frozen=True, slots=True)
class OtherNode:
    """A valid block of any other kind; `what` describes it."""

    what: str


Node = FileNode | DirectoryNode | ShardNode | SymlinkNode | OtherNode
NO_LINKS: Final[tuple[PBLink, ...]] = ()
KEPT_NODES_MAX: Final = 8  # recently parsed nodes in the cache
KEPT_BYTES: Final = range(KIB, 64 * KIB)  # the block sizes that are cached


def parse_node(cid: CID, block: bytes) -> Node:
    """Parse a block that matches `cid`.

    Raises:
        FormatError: malformed, or sizes that contradict each other.
    """
    if len(block) > BLOCK_BYTES_MAX:
        raise FormatError(f"a block of {len(block)} bytes exceeds the limit of {BLOCK_BYTES_MAX}")
    codec = codec_of(cid)
    if codec == RAW:
        return FileNode(len(block), block, NO_LINKS, ())
    if codec != DAG_PB:
        return OtherNode(f"a {codec_name(cid)} block, not a file or directory")
    return _parse_kept(bytes(block)) if len(block) in KEPT_BYTES else _parse_pb(block)


@lru_cache(KEPT_NODES_MAX)
def _parse_kept(block: bytes) -> Node:
    """Cached, since each range of a large file starts at the same node, and parsing 1,000 links costs as much as sending 10
    MiB.
    """
    return _parse_pb(block)


def _parse_pb(block: bytes) -> Node:
    node = decode_node(block)
    if node.data is None:
        return OtherNode("a dag-pb node without UnixFS data, not a file or directory")
    return _parse_unixfs(node, decode_unixfs(node.data))


def _parse_unixfs(node: PBNode, meta: UnixFSData) -> Node:
    match meta.type:
        case DataType.FILE | DataType.RAW:
            return _parse_file(node.links, meta)
        case DataType.DIRECTORY:
            return _parse_directory(node.links, meta)
        case DataType.HAMT_SHARD:
            return _parse_shard(node.links, meta)
        case DataType.SYMLINK:
            return _parse_symlink(node.links, meta)
        case _:
            return OtherNode(f"a UnixFS node of type {meta.type.name}, not a file or directory")


def _parse_file(links: tuple[PBLink, ...], meta: UnixFSData) -> FileNode:
    inline, sizes = meta.data or b"", meta.blocksizes
    if len(sizes) != len(links):
        raise FormatError(f"a file node has {len(links)} links but {len(sizes)} block sizes")
    total = len(inline) + sum(sizes)
    if total > _SIZE_MAX or (meta.filesize or 0) != total:
        raise FormatError("a file node's size is not the sum of its parts", expected=meta.filesize, actual=total)
    if meta.hash_type is not None or meta.fanout is not None:
        raise FormatError("a file node has shard fields")
    for link, size in zip(links, sizes, strict=True):
        if link.name:
            raise FormatError("a file node has a named link")
        if codec_of(link.cid) == RAW and size > BLOCK_BYTES_MAX:
            raise FormatError(f"a leaf of {size} bytes exceeds the limit of {BLOCK_BYTES_MAX}")
    return FileNode(total, inline, links, sizes, meta.metadata)


def _parse_directory(links: tuple[PBLink, ...], meta: UnixFSData) -> DirectoryNode:
    if meta.data or meta.filesize or meta.blocksizes or meta.hash_type is not None or meta.fanout is not None:
        raise FormatError("a directory node has fields of another type")
    for link in links:
        check_name(link.name or b"")
    if len({link.name for link in links}) != len(links):
        raise FormatError("a directory has the same name twice")
    return DirectoryNode(links, meta.metadata)


def _parse_shard(links: tuple[PBLink, ...], meta: UnixFSData) -> ShardNode:
    fanout = meta.fanout or 0
    if meta.hash_type != MURMUR3_X64_64:
        raise FormatError(f"a sharded directory uses hash {meta.hash_type}; only murmur3-x64-64 is supported")
    if not 8 <= fanout <= FANOUT_MAX or fanout & (fanout - 1):
        raise FormatError(f"a sharded directory has fanout {fanout}; it must be a power of two from 8 to {FANOUT_MAX}")
    if meta.filesize or meta.blocksizes:
        raise FormatError("a shard has file fields")
    buckets = _buckets(meta.data or b"", fanout)
    if len(buckets) != len(links):
        raise FormatError(f"a shard has {len(links)} links but {len(buckets)} used buckets")
    digits = len(f"{fanout - 1:X}")
    names: list[bytes] = []
    for bucket, link in zip(buckets, links, strict=True):
        full = link.name or b""
        if full[:digits] != b"%0*X" % (digits, bucket):
            raise FormatError("a shard's link does not name its bucket")
        name = full[digits:]
        if name:
            check_name(name)
        elif codec_of(link.cid) != DAG_PB:
            raise FormatError("a shard's sub-shard is not a dag-pb node")
        names.append(name)
    return ShardNode(fanout, links, buckets, tuple(names), meta.metadata)


def _buckets(bitfield: bytes, fanout: int) -> tuple[int, ...]:
    bits = int.from_bytes(bitfield, "big")
    if len(bitfield) > fanout // 8 or bits >> fanout:
        raise FormatError("a shard's bitfield is longer than its fanout")
    return tuple(bucket for bucket in range(fanout) if bits >> bucket & 1)


def _parse_symlink(links: tuple[PBLink, ...], meta: UnixFSData) -> SymlinkNode:
    target = meta.data or b""
    if links or meta.blocksizes or meta.hash_type is not None or meta.fanout is not None:
        raise FormatError("a symbolic link has fields of another type")
    if not 0 < len(target) <= SYMLINK_TARGET_BYTES_MAX or b"\x00" in target:
        raise FormatError("a symbolic link has an invalid target")
    return SymlinkNode(target, meta.metadata)


def bucket_of(name_hash: bytes, path: int, used_bits: int, node: ShardNode) -> int:
    """The bucket of this shard for a name's hash; `path` holds the `used_bits` hash bits that led to the shard.

    Raises:
        FormatError: the shard is deeper than the hash has bits, or the name does not belong in this shard.
    """
    left = HASH_BITS - used_bits - node.bits
    if left < 0:
        raise FormatError("a sharded directory is deeper than its hash")
    head = int.from_bytes(name_hash, "big") >> left
    if head >> node.bits != path:
        raise FormatError("an entry of a sharded directory is in the wrong shard")
    return head & (node.fanout - 1)
