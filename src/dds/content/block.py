"""Blocks, references to blocks, and positions.

A *position* is a block's offset in the post-order traversal of a DAG (children in link order, then the node), counted in
serialized bytes including repeats. A link's Tsize is the size of everything below it, so positions can be computed top-down: a
subtree that starts at s has its first child's subtree at s, the next at s + Tsize of the first, and so on, and ends at s + its
own Tsize. A manifest is sorted by position, so a range read needs only part of it. If other software wrote a wrong Tsize, the
position is wrong too, and the reader searches for the block. See docs/spec/content-id.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol

from dds.content.dagpb import PBLink
from dds.primitives.cid import CID
from dds.primitives.units import BLOCK_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Block:
    """One node of a DAG. The creator of a Block guarantees that `data` hashes to `cid`.

    `reread` reads the same bytes again from their source, or raises SourceChangedError; such a block needs no copy on disk.
    """

    cid: CID
    data: bytes
    reread: Callable[[], bytes] | None = field(default=None, compare=False)

    @property
    def size_bytes(self) -> int:
        return len(self.data)


class UnreadBlock(Block):
    """A block that is known from an earlier reading. Each use of `data` calls `load`, which may raise SourceChangedError."""

    __slots__ = ("_load", "_size_bytes")
    _load: Callable[[], bytes]
    _size_bytes: int

    def __init__(self, cid: CID, size_bytes: int, load: Callable[[], bytes], *, may_reread: bool = False) -> None:
        assign = object.__setattr__  # it is frozen
        assign(self, "cid", cid)
        assign(self, "_size_bytes", size_bytes)
        assign(self, "_load", load)
        assign(self, "reread", load if may_reread else None)

    @property
    def data(self) -> bytes:
        return self._load()

    @property
    def size_bytes(self) -> int:
        return self._size_bytes


class Leaves(NamedTuple):
    """Consecutive blocks, none empty, that are known from an earlier reading. `load` takes an index, as in `UnreadBlock`."""

    cids: Sequence[CID]
    sizes: Sequence[int]
    load: Callable[[int], bytes]

    def block(self, at: int) -> Block:
        return UnreadBlock(self.cids[at], self.sizes[at], partial(self.load, at))


class Built(NamedTuple):
    """A finished subtree: its root, the size of all its blocks including repeats, and its file size.

    The file size is 0 for directories and symbolic links.
    """

    cid: CID
    tsize: int
    filesize: int


class Ref(NamedTuple):
    """A reference to a subtree to read.

    `start` is the position of its first byte; None if a link above has no Tsize, so that the block can only be found by its
    CID. `bytes_max` is the largest block that the fetcher has room for.
    """

    cid: CID
    start: int | None = 0
    tsize: int | None = None
    bytes_max: int = BLOCK_BYTES_MAX

    @property
    def end(self) -> int | None:
        """The position just after the subtree's root block, which is therefore the last block that starts below `end`."""
        return None if self.start is None or self.tsize is None else self.start + self.tsize


def child_refs(start: int | None, links: tuple[PBLink, ...]) -> Iterator[Ref]:
    """The linked subtrees in order; positions are None after the first link without a Tsize."""
    for link in links:
        yield Ref(link.cid, start, link.tsize)
        start = None if start is None or link.tsize is None else start + link.tsize


class Output(Protocol):
    """Receives the blocks of a builder."""

    def emit(self, data: bytes, codec: int) -> CID:
        """Take the next block of the traversal and return its CID."""
