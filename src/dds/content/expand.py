"""Expands one verified node into ready events and children to fetch, in output order.

Decides which children are needed (a range touches only some), what each must be, and the limits on depth. Children are produced
lazily, one at a time; reader.py decides when to fetch them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from dds.content.block import Ref, child_refs
from dds.content.events import CLOSE, Data, Event, OpenDirectory, OpenFile, Symlink, TreeEntry, Unreadable
from dds.content.hamt import HASH_BITS, name_hash
from dds.content.nodes import DirectoryNode, FileNode, Node, OtherNode, ShardNode, SymlinkNode, bucket_of, parse_node
from dds.content.unixfs import NO_METADATA
from dds.primitives.cid import RAW, codec_of
from dds.primitives.errors import FormatError, InputError
from dds.primitives.units import BLOCK_BYTES_MAX

FILE_DEPTH_MAX: Final = 32  # 1024 links per node reach 10 TB at depth 3; other layouts are deeper
DIRECTORY_DEPTH_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class Whole:
    """The block is a root or a directory entry, of any kind. With `descend` False, a directory is only listed.

    [start, stop) clips a file's bytes; `stop` None means its end, and a negative `start` counts from the end.
    """

    name: bytes = b""
    depth: int = 0
    descend: bool = True
    start: int = 0
    stop: int | None = None
    file_only: bool = False
    path: tuple[bytes, ...] = ()  # the names that lead to it from the root


@dataclass(frozen=True, slots=True)
class Part:
    """The block is a part of a file with exactly `size` bytes, of which [start, stop) are wanted."""

    size: int
    start: int
    stop: int
    depth: int
    path: tuple[bytes, ...] = ()  # of its file
    offset: int = 0  # of its first byte in the output; negative if the wanted range starts later


@dataclass(frozen=True, slots=True)
class SubShard:
    """The block is a shard of the directory `whole`; the first `used_bits` bits of its names' hashes are `path`."""

    whole: Whole
    fanout: int
    path: int
    used_bits: int


Role = Whole | Part | SubShard


@dataclass(frozen=True, slots=True)
class Child:
    """A block to fetch, and the role that it must have."""

    ref: Ref
    role: Role


def expand(child: Child, block: bytes) -> Iterator[Event | Child]:
    """Validate a fetched block and return its events and children.

    Raises:
        FormatError: malformed, of the wrong kind, or too deep.
        InputError: a file was requested and the root is not one.
    """
    role = child.role
    is_raw = codec_of(child.ref.cid) == RAW and 0 < len(block) <= BLOCK_BYTES_MAX
    if is_raw and isinstance(role, Whole) and not role.start and role.stop is None:  # a shortcut for most entries of a tree
        return iter((OpenFile(role.name, len(block), child.ref), Data(block), CLOSE))
    node = parse_node(child.ref.cid, block)
    match child.role:
        case Part() as part:
            return _part(child.ref, node, part)
        case SubShard() as shard:
            if not isinstance(node, ShardNode) or node.fanout != shard.fanout or not node.links:
                raise FormatError("a sub-shard is not a shard of the same directory")
            return _shard(child.ref, node, shard)
        case Whole() as whole:
            return _whole(child.ref, node, whole)


def unread(child: Child, what: str) -> Unreadable:
    """The event for a block that is not UnixFS, which is allowed only as a directory entry.

    Raises:
        FormatError: it is the root, or an inner part of a file or directory.
    """
    if not isinstance(child.role, Whole):
        raise FormatError(f"a part of a file or directory is not readable: {what}")
    if child.role.descend and not child.role.depth:
        raise FormatError(f"cannot read this content: {what}")
    return Unreadable(child.role.name, child.ref, what)


def _whole(ref: Ref, node: Node, whole: Whole) -> Iterator[Event | Child]:
    if isinstance(node, FileNode):
        return _file(ref, node, whole)
    if isinstance(node, OtherNode):
        return iter((unread(Child(ref, whole), node.what),))
    if whole.file_only:
        raise InputError("not a file, but a " + ("symbolic link" if isinstance(node, SymlinkNode) else "directory"))
    if isinstance(node, SymlinkNode):
        return iter((Symlink(whole.name, node.target, node.metadata),))
    return _directory(ref, node, whole)


def _file(ref: Ref, node: FileNode, whole: Whole) -> Iterator[Event | Child]:
    stop = node.filesize if whole.stop is None else min(whole.stop, node.filesize)
    start = whole.start if whole.start >= 0 else max(0, node.filesize + whole.start)
    yield OpenFile(whole.name, node.filesize, ref, NO_METADATA if whole.file_only else node.metadata)
    yield from _part(ref, node, Part(node.filesize, min(start, stop), stop, 0, whole.path, -start))
    yield CLOSE


def _part(ref: Ref, node: Node, part: Part) -> Iterator[Event | Child]:
    if not isinstance(node, FileNode):
        raise FormatError("a part of a file is not a file")
    if node.filesize != part.size:
        raise FormatError("the size of a file part does not match its link", expected=part.size, actual=node.filesize)
    if part.depth > FILE_DEPTH_MAX:
        raise FormatError(f"a file is deeper than {FILE_DEPTH_MAX} levels")
    return _pieces(ref, node, part)


def _pieces(ref: Ref, node: FileNode, part: Part) -> Iterator[Event | Child]:
    """Yield the inline bytes, then the children that [start, stop) touches.

    An empty part is skipped unread: it has no data, and the DAG below it could be arbitrarily large.
    """
    if part.start >= part.stop:
        return
    if part.start < len(node.inline):
        yield Data(node.inline[part.start : part.stop])
    at = len(node.inline)
    for child, size in zip(child_refs(ref.start, node.links), node.sizes, strict=True):
        if at >= part.stop:
            return
        if size and at + size > part.start:
            start = max(part.start - at, 0)
            yield Child(child, Part(size, start, min(part.stop - at, size), part.depth + 1, part.path, part.offset + at))
        at += size


def _directory(ref: Ref, node: DirectoryNode | ShardNode, whole: Whole) -> Iterator[Event | Child]:
    if whole.depth > DIRECTORY_DEPTH_MAX:
        raise FormatError(f"directories nested deeper than {DIRECTORY_DEPTH_MAX} levels")
    return _entries(ref, node, whole)


def _entries(ref: Ref, node: DirectoryNode | ShardNode, whole: Whole) -> Iterator[Event | Child]:
    yield OpenDirectory(whole.name, ref, sum(link.tsize or 0 for link in node.links), node.metadata)
    if isinstance(node, ShardNode):
        yield from _shard(ref, node, SubShard(whole, node.fanout, 0, 0))
    else:
        for link, child in zip(node.links, child_refs(ref.start, node.links), strict=True):
            yield _entry(whole, link.name or b"", child)
    yield CLOSE


def _shard(ref: Ref, node: ShardNode, shard: SubShard) -> Iterator[Event | Child]:
    refs = child_refs(ref.start, node.links)
    for name, bucket, child in zip(node.names, node.buckets, refs, strict=True):
        if name:
            if bucket_of(name_hash(name), shard.path, shard.used_bits, node) != bucket:
                raise FormatError("an entry of a sharded directory is in the wrong bucket")
            yield _entry(shard.whole, name, child)
        elif shard.used_bits + node.bits >= HASH_BITS:
            raise FormatError("a sharded directory is deeper than its hash")
        else:
            path = shard.path << node.bits | bucket
            yield Child(child, replace(shard, path=path, used_bits=shard.used_bits + node.bits))


def _entry(whole: Whole, name: bytes, ref: Ref) -> Child | TreeEntry:
    return Child(ref, Whole(name, whole.depth + 1, path=(*whole.path, name))) if whole.descend else TreeEntry(name, ref)
