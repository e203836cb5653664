"""Walks a DAG from other software in the order in which DDS stores blocks: post-order, with positions (block.py).

Finds the DAG's blocks, their positions and its totals. A repeated subtree is walked once but counted each time. Blocks that are
malformed as UnixFS are kept like any other. The walk is iterative, so the call stack does not limit its depth.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import add
from typing import Final, NamedTuple, Protocol

from dds.content.block import Block
from dds.content.builder import Sink
from dds.content.dag_links import block_links, is_json, optional_links
from dds.content.nodes import DirectoryNode, FileNode, ShardNode, SymlinkNode, parse_node
from dds.primitives.cid import CID, DAG_CBOR, RAW, codec_of
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import DAG_JSON_NAME, codec_name, inline_block, kept_cid

MISSING_NAMED_MAX: Final = 1000
_SIZE_MAX: Final = (1 << 63) - 1  # a few blocks with repeated links can overflow any size


class Sums(NamedTuple):
    """Totals of a block and everything below it, including repeats."""

    tsize: int = 0
    content_bytes: int = 0
    files: int = 0
    directories: int = 0
    symlinks: int = 0

    def plus(self, other: Sums) -> Sums:
        added = Sums(*map(add, self, other, strict=True))
        return added if max(added) <= _SIZE_MAX else Sums(*(min(each, _SIZE_MAX) for each in added))


NOTHING: Final = Sums()


class Blocks(Protocol):
    """A source of blocks, by the CIDs under which DDS stores them."""

    def read(self, cid: CID) -> bytes | None: ...

    def length(self, cid: CID) -> int | None: ...


@dataclass(slots=True)
class ForeignDag:
    """One walk and its results.

    `missing` has the first dangling links in their original form, and `missing_count` counts all of them. `external` has the
    optional links without a block. `blocks` and `unique_bytes` count distinct blocks.
    """

    source: Blocks
    missing: list[bytes] = field(default_factory=list)
    missing_count: int = 0
    external: set[bytes] = field(default_factory=set)
    blocks: int = 0
    unique_bytes: int = 0
    _done: dict[bytes, Sums] = field(default_factory=dict)
    leaves: dict[CID, int] = field(default_factory=dict, kw_only=True)  # treated like raw blocks, with their file's bytes

    def run(self, root: bytes, sink: Sink | None = None) -> Sums:
        """Pass every block with its position to `sink`; without a sink, raw blocks are not read.

        Raises:
            FormatError: a block is invalid for its codec. Errors of the source and `sink` propagate.
        """
        stack = [_Open(root, None, iter((root,)), 0)]
        while True:
            part = stack[-1]
            link = next(part.links, None)
            if link is None:
                stack.pop()
                if not stack:
                    return part.below
                self._close(part, sink)
                stack[-1].below = stack[-1].below.plus(self._done[part.cid])
                continue
            if link in part.optional and not self._has(link):
                self.external.add(link)
                continue
            if link not in self._done:
                opened = self._open(link, min(part.begins + part.below.tsize, _SIZE_MAX), sink)
                if opened is not None:
                    stack.append(opened)
                    continue
            part.below = part.below.plus(self._done[link])

    def cids(self) -> set[CID]:
        """The blocks that the walk visited."""
        return {kept for kept in map(kept_cid, self._done) if kept is not None and self.source.length(kept) is not None}

    def _has(self, link: bytes) -> bool:
        kept = kept_cid(link)
        return (inline_block(CID(link)) if kept is None else self.source.length(kept)) is not None

    def _open(self, link: bytes, begins: int, sink: Sink | None) -> _Open | None:
        """Start on a new block; None if it is a leaf or missing, and so already done."""
        kept = kept_cid(link)
        if kept is not None and (codec_of(kept) == RAW or kept in self.leaves):
            length = self.source.length(kept)
            if length is None:
                self._miss(link)
                return None
            if sink is not None:
                self._hand_on(kept, self._read(kept), begins, sink)
            else:
                self._count(length)
            self._done[link] = Sums(length, self.leaves.get(kept, length), 1)
            return None
        block = inline_block(CID(link)) if kept is None else self.source.read(kept)
        if block is None:
            self._miss(link)
            return None
        return _Open(link, kept, iter(block_links(link, block)), begins, optional=optional_links(link, block))

    def _close(self, part: _Open, sink: Sink | None) -> None:
        """Finish a block after all its children. It is read again, since it was not kept in memory."""
        if part.kept is None:
            held = inline_block(CID(part.cid))
            assert held is not None
            self._done[part.cid] = _sums(CID(part.cid), held, part.below)
            return
        block = self._read(part.kept)
        if sink is not None:
            self._hand_on(part.kept, block, min(part.begins + part.below.tsize, _SIZE_MAX), sink)
        else:
            self._count(len(block))
        self._done[part.cid] = _sums(part.kept, block, part.below)

    def _read(self, kept: CID) -> bytes:
        block = self.source.read(kept)
        assert block is not None, "it was there before"
        return block

    def _hand_on(self, kept: CID, block: bytes, position: int, sink: Sink) -> None:
        self._count(len(block))
        sink(Block(kept, block), position)

    def _count(self, length: int) -> None:
        self.blocks += 1
        self.unique_bytes += length

    def _miss(self, link: bytes) -> None:
        self._done[link] = NOTHING
        self.missing_count += 1
        if len(self.missing) < MISSING_NAMED_MAX:
            self.missing.append(link)


@dataclass(slots=True)
class _Open:
    """A block whose links are being followed."""

    cid: bytes
    kept: CID | None  # None for an inline (identity) CID
    links: Iterator[bytes]
    begins: int  # position of the first block below it
    below: Sums = NOTHING
    optional: frozenset[bytes] = frozenset()  # its optional links


def _sums(cid: CID, block: bytes, below: Sums) -> Sums:
    tsize = min(below.tsize + len(block), _SIZE_MAX)
    try:
        node = parse_node(cid, block)
    except FormatError:
        node = None
    match node:
        case FileNode(filesize):
            return Sums(tsize, filesize, 1)
        case SymlinkNode():
            return Sums(tsize, 0, 0, 0, 1)
        case DirectoryNode():
            return below._replace(tsize=tsize, directories=min(below.directories + 1, _SIZE_MAX))
        case ShardNode(names=names):  # a sub-shard is part of the same directory
            return below._replace(tsize=tsize, directories=max(below.directories - names.count(b""), 0) + 1)
        case _:
            return below._replace(tsize=tsize, content_bytes=min(below.content_bytes + len(block), _SIZE_MAX))


def kind_of(cid: CID, block: bytes) -> str:
    """A root's kind as a manifest states it: "file", "directory", "symlink", or else the codec."""
    try:
        node = parse_node(cid, block)
    except FormatError:
        return codec_name(cid)
    match node:
        case FileNode():
            return "file"
        case SymlinkNode():
            return "symlink"
        case DirectoryNode() | ShardNode():
            return "directory"
        case _:
            return DAG_JSON_NAME if codec_of(cid) == DAG_CBOR and is_json(block) else codec_name(cid)
