"""Changes paths in a directory tree, and builds the nodes above them.

Only the nodes on the way to a changed path are read. The result is the tree that builder.py makes of the same entries, so a
directory becomes sharded, and basic again, at the same size. Source: docs/spec/edits.md, "The tree".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final, NamedTuple, Protocol

from dds.content.block import Block, Built, Ref, child_refs
from dds.content.builder import BASIC_DIRECTORY_BYTES_MAX, DirectoryBuilder, basic_directory_bytes
from dds.content.dagpb import link_bytes
from dds.content.hamt import FANOUT, emit_shard, name_hash, shard_link
from dds.content.names import name_text, spellings
from dds.content.nodes import DirectoryNode, ShardNode, parse_node
from dds.content.unixfs import NO_METADATA, Metadata
from dds.primitives.cid import CID, DAG_PB, cid_of, codec_of
from dds.primitives.errors import FormatError, InputError, LimitError
from dds.primitives.foreign_cid import is_kept

SHARDS_AT_ONCE: Final = 16
SHARD_BYTES_MIN: Final = 2 * link_bytes(1, 0)  # what its entries would take in a basic directory
LEVELS_MAX: Final = 8  # of shards: each takes one byte of a name's hash

Names = tuple[bytes, ...]  # a path


class Source(Protocol):
    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order."""


class Subtree(NamedTuple):
    """An entry or a shard that stays as its source has it."""

    source: Source
    ref: Ref


Piece = Subtree | Block  # of a tree, in post-order


@dataclass(slots=True)
class Folder:
    """A directory that is being changed."""

    metadata: Metadata = NO_METADATA
    entries: dict[bytes, Subtree | Folder] = field(default_factory=dict)
    shards: dict[bytes, Subtree] = field(default_factory=dict)  # not read yet, by the start of their entries' hashes
    read_bytes: int = 0  # what the entries that were read took in a basic directory

    @classmethod
    async def of(cls, entry: Subtree | Folder) -> Folder | None:
        """None if it is no directory. Raises FormatError, and what the source raises."""
        if isinstance(entry, Folder):
            return entry
        if codec_of(entry.ref.cid) != DAG_PB:
            return None
        node = parse_node(entry.ref.cid, (await entry.source.fetch([entry.ref]))[0])
        if not isinstance(node, DirectoryNode | ShardNode):
            return None
        folder = cls(node.metadata)
        folder._take(entry, node, b"")
        return folder

    async def find(self, path: Names) -> Subtree | Folder | None:
        """Raises as `of`."""
        parents = await self._parents(path, create=False)
        return parents[-1].entries.get(path[-1]) if len(parents) == len(path) else None

    async def spelling(self, path: Names) -> Names | None:
        """An existing path that differs at most in its Unicode form; an exact one first. Raises as `of`."""
        found: Names = ()
        for name in path:
            for each in spellings(name):
                if await self.find((*found, each)) is not None:
                    found = (*found, each)
                    break
            else:
                return None
        return found

    async def put(self, path: Names, entry: Subtree) -> None:
        """Raises InputError if the path leads through a file, and as `of`."""
        (await self._parents(path, create=True))[-1].entries[path[-1]] = entry

    async def remove(self, path: Names) -> None:
        """Remove an entry that `find` has found, and the directories that this leaves empty."""
        for folder, name in zip(reversed(await self._parents(path, create=False)), reversed(path), strict=True):
            del folder.entries[name]
            if folder.entries or folder.shards:
                return

    async def build(self) -> tuple[Built, list[Piece]]:
        """Raises LimitError if two names have the same hash, and as `of`."""
        built = {name: await _build(entry) for name, entry in self.entries.items()}
        size = basic_directory_bytes((name, each.tsize) for name, (each, _) in built.items())
        has_shrunk = size - basic_directory_bytes(()) < self.read_bytes
        size += basic_directory_bytes((), self.metadata) - basic_directory_bytes(())
        # A smaller directory stays sharded only if it is still too large for one block. Read until that is known.
        while has_shrunk and self.shards and size + SHARD_BYTES_MIN * len(self.shards) <= BASIC_DIRECTORY_BYTES_MAX:
            await self._read(sorted(self.shards, key=len)[:SHARDS_AT_ONCE])
            for name in self.entries.keys() - built.keys():
                built[name] = await _build(self.entries[name])
                size += link_bytes(len(name), built[name][0].tsize)
        out = _Pieces()
        if self.shards or size > BASIC_DIRECTORY_BYTES_MAX:
            items = [_Item(name_hash(name), name, *each) for name, each in built.items()]
            items += [_Item(start, b"", *await _build(shard)) for start, shard in self.shards.items()]
            return _shard(out, sorted(items, key=lambda each: each.key), 0, self.metadata), out
        builder = DirectoryBuilder(out, built, sharded=False, metadata=self.metadata)
        for name in builder.order:
            out += built[name][1]
            builder.add(name, built[name][0])
        return builder.finish(), out

    async def _parents(self, path: Names, *, create: bool) -> list[Folder]:
        """The directories from this one to that of the last name, as far as they exist."""
        parents = [self]
        for depth, name in enumerate(path):
            folder, key = parents[-1], name_hash(name)
            for level in range(1, LEVELS_MAX):
                if key[:level] in folder.shards:
                    await folder._read([key[:level]])
            if depth == len(path) - 1 or not (create or name in folder.entries):
                break
            if (child := await Folder.of(folder.entries.get(name) or Folder())) is None:
                if not create:
                    break
                raise InputError(f"{name_text(b'/'.join(path[: depth + 1]))!r} is not a folder", hint="also remove it")
            folder.entries[name] = child
            parents.append(child)
        return parents

    async def _read(self, starts: Sequence[bytes]) -> None:
        shards = [self.shards.pop(start) for start in starts]
        blocks = await shards[0].source.fetch([each.ref for each in shards])
        for start, shard, block in zip(starts, shards, blocks, strict=True):
            if not isinstance(node := parse_node(shard.ref.cid, block), ShardNode) or len(start) >= LEVELS_MAX:
                raise FormatError("a sharded directory is malformed")
            self._take(shard, node, start)

    def _take(self, parent: Subtree, node: DirectoryNode | ShardNode, start: bytes) -> None:
        if isinstance(node, ShardNode) and node.fanout != FANOUT:
            raise InputError(f"other software has sharded this directory with fanout {node.fanout}", hint="replace it whole")
        for at, ref in enumerate(child_refs(parent.ref.start, node.links)):
            require_sized(ref)
            name = node.names[at] if isinstance(node, ShardNode) else node.links[at].name or b""
            if isinstance(node, ShardNode) and not name:
                self.shards[start + bytes([node.buckets[at]])] = Subtree(parent.source, ref)
            else:
                self.entries[name] = Subtree(parent.source, ref)
                self.read_bytes += link_bytes(len(name), ref.tsize or 0)


def require_sized(ref: Ref) -> None:
    """Raises InputError for what only other software makes."""
    if ref.end is None or not is_kept(ref.cid):
        raise InputError("this content has links without sizes, or inline blocks", hint="get it, and use the files")


def stretches(pieces: Sequence[Piece]) -> Iterator[Block | tuple[Source, list[Ref]]]:
    """Join the subtrees that follow each other in their source too."""
    source, refs = None, list[Ref]()
    for piece in pieces:
        if source is not None and (isinstance(piece, Block) or piece.source is not source or piece.ref.start != refs[-1].end):
            yield source, refs
            source, refs = None, []
        if isinstance(piece, Block):
            yield piece
        else:
            source = piece.source
            refs.append(piece.ref)
    assert source is None, "a tree ends with its root"


class _Pieces(list[Piece]):
    def emit(self, data: bytes, codec: int) -> CID:
        self.append(block := Block(cid_of(data, codec), data))
        return block.cid


class _Item(NamedTuple):
    key: bytes  # an entry's hash, or its start for a shard that was not read
    name: bytes  # empty for such a shard
    built: Built
    pieces: list[Piece]


async def _build(entry: Subtree | Folder) -> tuple[Built, list[Piece]]:
    return await entry.build() if isinstance(entry, Folder) else (Built(entry.ref.cid, entry.ref.tsize or 0, 0), [entry])


def _shard(out: _Pieces, items: Sequence[_Item], level: int, metadata: Metadata = NO_METADATA) -> Built:
    if level == LEVELS_MAX:
        raise LimitError(f"the names {items[0].name!r} and {items[1].name!r} have the same 64-bit hash: no directory has both")
    links = []
    for bucket, group in groupby(items, lambda each: each.key[level]):
        first, *others = group
        if others or (not first.name and len(first.key) > level + 1):
            links.append(shard_link(bucket, b"", _shard(out, [first, *others], level + 1)))
        else:
            out += first.pieces
            links.append(shard_link(bucket, first.name, first.built))
    return emit_shard(out, links, metadata)
