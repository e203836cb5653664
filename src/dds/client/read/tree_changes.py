"""Compares two trees and says which files differ. It reads only blocks whose CIDs differ, also in a sharded directory.

A link does not say whether it leads to a file, so each entry that differs costs one block. With dates or modes that block is
the whole of a small file. Source: docs/manual/backups.md, "Finding a version".
"""

from __future__ import annotations

import hashlib
import heapq
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from itertools import count
from typing import Final, Literal, NamedTuple

from dds import platforms
from dds.client.read.dag_host import BATCH_BYTES, BATCH_REQUESTS, READ_WINDOW, Fetch, drive
from dds.content.block import Ref, child_refs
from dds.content.events import Data
from dds.content.hamt import HASH_BITS
from dds.content.nodes import DirectoryNode, FileNode, Node, OtherNode, ShardNode, SymlinkNode, parse_node
from dds.content.reader import EMPTY_BLOCK, ENTRIES_MAX, read_file
from dds.content.unixfs import NO_METADATA
from dds.primitives.cid import RAW, cid_of, codec_of
from dds.primitives.errors import FormatError, LimitError
from dds.primitives.foreign_cid import inline_block, why_unreadable
from dds.primitives.units import CHUNK_BYTES, KIB
from dds.runtime.tasks import gather_all

BLOCK_COST_BYTES_MIN: Final = 4 * KIB  # stands for the CPU time of a tiny block
NEIGHBOUR_BYTES: Final = 64 * KIB  # about what arrives with a block that lies between others

How = Literal["added", "changed", "metadata", "removed"]  # metadata: only its date or mode


class Tree(NamedTuple):
    """A file or directory, and the source of its blocks."""

    ref: Ref
    fetch: Fetch


@dataclass(frozen=True, slots=True)
class Change:
    """A file, a symbolic link or an empty directory that differs. A size is None on the side that lacks the entry."""

    path: str
    change: How
    kind: str  # "file", "symlink", "directory" or "other"; "unread": it may stand for several, and its sizes are estimates
    size_bytes: int | None
    size_before_bytes: int | None


class _Pair(NamedTuple):
    path: str
    old: Ref | None
    new: Ref | None

    @property
    def size_bytes(self) -> int:
        return max(each.tsize or 0 for each in (self.old, self.new) if each)


class _Side:
    """Reads one tree's nodes, and counts the cost."""

    def __init__(self, tree: Tree | None) -> None:
        self._tree = tree
        self.cost_bytes = 0

    async def nodes(self, refs: Sequence[Ref | None]) -> list[Node | None]:
        wanted = {ref.cid: ref for ref in refs if ref and _known(ref) is None}
        blocks = await self._tree.fetch([*wanted.values()]) if wanted and self._tree else []
        for ref, block in zip(wanted.values(), blocks, strict=True):
            self.cost_bytes += max(BLOCK_COST_BYTES_MIN, min(ref.tsize or 0, len(block) + NEIGHBOUR_BYTES))
        parsed = {cid: parse_node(cid, block) for cid, block in zip(wanted, blocks, strict=True)}
        return [None if ref is None else parsed.get(ref.cid) or _known(ref) for ref in refs]

    async def digest(self, file: Ref) -> bytes:
        assert self._tree is not None
        digest = hashlib.sha256()
        async with aclosing(drive(read_file(file, 0, None, READ_WINDOW), self._tree.fetch)) as events:
            async for event in events:
                if isinstance(event, Data):
                    digest.update(event.data)
                    self.cost_bytes += len(event.data)
        return digest.digest()


async def tree_changes(
    old: Tree | None, new: Tree | None, path: str = "", *, read_bytes_max: int | None = None
) -> AsyncGenerator[Change]:
    """Yield the differences in no fixed order, with `path` before their paths. None is a tree without entries.

    After about `read_bytes_max`, the remaining entries are reported as "unread". The largest are read first, because they are
    the most likely to be directories.

    Raises:
        FormatError, LimitError: a tree is malformed or endless. Whatever a tree's `fetch` raises.
    """
    sides = _Side(old), _Side(new)
    serial = count()
    waiting: list[tuple[int, int, _Pair]] = []

    def add(pair: _Pair) -> None:
        if (pair.old and pair.old.cid) != (pair.new and pair.new.cid):
            if (number := next(serial)) > ENTRIES_MAX:
                raise LimitError(f"these versions differ in more than {ENTRIES_MAX:,} entries")
            heapq.heappush(waiting, (-pair.size_bytes, number, pair))

    add(_Pair(path, old and old.ref, new and new.ref))
    while waiting and (read_bytes_max is None or sum(side.cost_bytes for side in sides) < read_bytes_max):
        pairs = _batch(waiting)
        olds, news = await gather_all([sides[0].nodes([p.old for p in pairs]), sides[1].nodes([p.new for p in pairs])])
        for pair, before, after in zip(pairs, olds, news, strict=True):
            for change in _own_changes(pair, before, after):
                is_unclear = change.change == "changed" and _differ_in_layout(before, after)
                yield await _by_bytes(sides, pair, change, read_bytes_max) if is_unclear else change
            was, now = await _entries(sides, pair, before, after)
            for name in dict.fromkeys([*was, *now]):
                add(_Pair(f"{pair.path}/{platforms.fsdecode(name)}".removeprefix("/"), was.get(name), now.get(name)))
    for _, _, pair in waiting:
        yield _from_links(pair)


async def describe(tree: Tree) -> tuple[str, int]:
    """The kind and size of a tree's root. A directory's size is that of its entries' blocks."""
    (node,) = await _Side(tree).nodes([tree.ref])
    assert node is not None
    return _kind(node), _size(node)


async def shard_entries(shard: Tree) -> dict[bytes, Ref]:
    """All entries in and below one sub-shard of a directory."""
    side = _Side(shard)
    (node,) = await side.nodes([shard.ref])
    if not isinstance(node, ShardNode):
        raise FormatError("a sub-shard is not a shard of the same directory")
    return (await _entries((side, side), _Pair("", None, shard.ref), None, node))[1]


async def root_entries(directory: Tree) -> tuple[dict[bytes, Ref], list[Ref]]:
    """The entries in a directory's own block, and its sub-shards."""
    (node,), entries = await _Side(directory).nodes([directory.ref]), dict[bytes, Ref]()
    return entries, _take(directory.ref, node, entries)


def _batch(waiting: list[tuple[int, int, _Pair]]) -> list[_Pair]:
    pairs, size_bytes = list[_Pair](), 0
    while waiting and len(pairs) < BATCH_REQUESTS and size_bytes < BATCH_BYTES:
        pairs.append(pair := heapq.heappop(waiting)[-1])
        size_bytes += sum(min(ref.tsize or 0, CHUNK_BYTES) for ref in (pair.old, pair.new) if ref and _known(ref) is None)
    return pairs


def _known(ref: Ref) -> Node | None:
    """The node, if its link says enough. A raw block's bytes are left out."""
    if (block := b"" if ref.cid == EMPTY_BLOCK else inline_block(ref.cid)) is not None:
        return parse_node(ref.cid, block)
    if (what := why_unreadable(ref.cid)) is not None:
        return OtherNode(what)
    return FileNode(ref.tsize, b"", (), ()) if codec_of(ref.cid) == RAW and ref.tsize else None


def _own_changes(pair: _Pair, before: Node | None, after: Node | None) -> Iterator[Change]:
    """A directory that has entries is reported through them."""
    if pair.old and pair.new and before and after and _kind(before) == _kind(after):
        if _kind(after) != "directory":
            how: How = "metadata" if _data(pair.old, before) == _data(pair.new, after) else "changed"
            yield Change(pair.path, how, _kind(after), _size(after), _size(before))
        return
    if before and not (_kind(before) == "directory" and _has_links(before)):
        yield Change(pair.path, "removed", _kind(before), None, _size(before))
    if after and not (_kind(after) == "directory" and _has_links(after)):
        yield Change(pair.path, "added", _kind(after), _size(after), None)


def _differ_in_layout(before: Node | None, after: Node | None) -> bool:
    """A large file with a date or mode shares no block with the same file without one."""
    if not (isinstance(before, FileNode) and isinstance(after, FileNode)):
        return False
    return before.filesize == after.filesize and (before.metadata == NO_METADATA) != (after.metadata == NO_METADATA)


async def _by_bytes(sides: tuple[_Side, _Side], pair: _Pair, change: Change, read_bytes_max: int | None) -> Change:
    assert pair.old and pair.new
    if read_bytes_max is not None and sum(side.cost_bytes for side in sides) + 2 * pair.size_bytes > read_bytes_max:
        return replace(change, kind="unread")
    old, new = await gather_all([sides[0].digest(pair.old), sides[1].digest(pair.new)])
    return replace(change, change="metadata") if old == new else change


def _from_links(pair: _Pair) -> Change:
    how: How = "added" if pair.old is None else "removed" if pair.new is None else "changed"
    is_file = all(isinstance(_known(ref), FileNode) for ref in (pair.old, pair.new) if ref)
    new_bytes, old_bytes = (None if ref is None else ref.tsize or 0 for ref in (pair.new, pair.old))
    return Change(pair.path, how, "file" if is_file else "unread", new_bytes, old_bytes)


async def _entries(
    sides: tuple[_Side, _Side], pair: _Pair, before: Node | None, after: Node | None
) -> tuple[dict[bytes, Ref], dict[bytes, Ref]]:
    """The entries on each side, without those in shards that both have."""
    was, now = dict[bytes, Ref](), dict[bytes, Ref]()
    old_shards, new_shards = _take(pair.old, before, was), _take(pair.new, after, now)
    for _ in range(HASH_BITS):
        shared = {ref.cid for ref in old_shards} & {ref.cid for ref in new_shards}
        old_shards, new_shards = (
            [*{ref.cid: ref for ref in each if ref.cid not in shared}.values()] for each in (old_shards, new_shards)
        )
        if not (old_shards or new_shards):
            return was, now
        old_shards, new_shards = await gather_all([_below(sides[0], old_shards, was), _below(sides[1], new_shards, now)])
    raise FormatError("a sharded directory is deeper than its hash")


async def _below(side: _Side, shards: Sequence[Ref], entries: dict[bytes, Ref]) -> list[Ref]:
    deeper: list[Ref] = []
    for at in range(0, len(shards), BATCH_REQUESTS):
        refs = shards[at : at + BATCH_REQUESTS]
        for ref, node in zip(refs, await side.nodes(refs), strict=True):
            if not isinstance(node, ShardNode):
                raise FormatError("a sub-shard is not a shard of the same directory")
            deeper += _take(ref, node, entries)
    return deeper


def _take(ref: Ref | None, node: Node | None, entries: dict[bytes, Ref]) -> list[Ref]:
    """Add a directory node's entries, and return its sub-shards."""
    if ref is None or not isinstance(node, DirectoryNode | ShardNode):
        return []
    names = node.names if isinstance(node, ShardNode) else [link.name or b"" for link in node.links]
    children = list(zip(names, child_refs(ref.start, node.links), strict=True))
    entries.update(each for each in children if each[0])
    return [child for name, child in children if not name]


def _has_links(node: Node) -> bool:
    return isinstance(node, DirectoryNode | ShardNode) and bool(node.links)


def _kind(node: Node) -> str:
    return {FileNode: "file", SymlinkNode: "symlink", OtherNode: "other"}.get(type(node), "directory")


def _size(node: Node) -> int:
    match node:
        case FileNode():
            return node.filesize
        case SymlinkNode():
            return len(node.target)
        case DirectoryNode() | ShardNode():
            return sum(link.tsize or 0 for link in node.links)
    return 0


def _data(ref: Ref, node: Node) -> object:
    """Equal for entries that differ only in their date or mode."""
    if isinstance(node, FileNode) and codec_of(ref.cid) != RAW:
        inline = cid_of(node.inline, RAW)
        return (inline, *(link.cid for link in node.links)) if node.links else inline
    return node.target if isinstance(node, SymlinkNode) else ref.cid
