"""Checks the changes of an edit, and applies them to a version's tree."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import batched, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from dds.client.edits.origins import Origin, Origins
from dds.client.links import Link
from dds.client.read.paths import find_path, split_path
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.write.class_choice import check_exclusions
from dds.client.write.consent import check_readers
from dds.client.write.continuing import NAME_BYTES_MAX
from dds.client.write.public_streams import check_bytes, checked_stream
from dds.client.write.splice import TINY_BYTES_MAX
from dds.client.write.storing import BytesSource
from dds.content.block import Block, Built, Ref, child_refs
from dds.content.builder import Sink
from dds.content.names import check_name, name_text
from dds.content.nodes import DirectoryNode, FileNode, OtherNode, ShardNode, parse_node
from dds.content.tree_editing import Folder, Names, Piece, Source, Subtree, require_sized
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import DDSError, FormatError, InputError, LimitError, NoEntryError, PrivateError, SourceChangedError
from dds.primitives.text import printable
from dds.primitives.units import KIB
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.trees.named_path import readable
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from dds.storage.trees.stopping import check_stopped

DEPTH_MAX: Final = 128  # directories, of a changed path or below it
NODES_AT_ONCE: Final = 32
CHUNK_BYTES_MIN: Final = 64 * KIB  # assumed of a stored file, for the quote of its copy


class Size(NamedTuple):
    files: int = 0
    content_bytes: int = 0
    blocks: int = 0  # at most

    def plus(self, other: Size, sign: int = 1) -> Size:
        return Size(*(one + sign * two for one, two in zip(self, other, strict=True)))


@dataclass(frozen=True, slots=True)
class Edit:
    """Removals come first. A source is bytes, a local file or folder, or stored content."""

    put: Mapping[str, bytes | Path | Link] = field(default_factory=dict)
    remove: Sequence[str] = ()
    erase: bool = False  # the removed paths also leave the earlier versions
    expected: CID | None = None  # the newest version, or empty for none; None: any
    unpublishable: Collection[str] = ()  # the paths whose source has a key that the caller has not named itself


class LocalSource:
    """Bytes or a path, read once for its ContentID. Creating it blocks. Raises as `build_dag`."""

    def __init__(self, build: Callable[[Sink], BuiltTree]) -> None:
        self._build, self._blocks, self._root_block = build, 0, b""
        tree = build(self._count)
        self.root = Ref(tree.root.cid, 0, tree.root.tsize)
        self.size = Size(tree.files, tree.content_bytes, self._blocks)

    def _count(self, block: Block, _position: int) -> None:
        check_stopped()
        self._blocks += 1
        self._root_block = block.data

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        if [*refs] != [self.root]:
            raise InputError("a path lies in a folder that a concurrent edit is storing", hint="repeat the edit")
        return [self._root_block]

    def replay(self, take: Callable[[Block], None]) -> None:
        if self._build(lambda block, _: take(block)).root.cid != self.root.cid:
            raise SourceChangedError("a source changed while it was read", hint="repeat the edit")


@dataclass(slots=True, eq=False)
class Changes:
    """An edit whose paths are valid, and whose local sources have been read."""

    put: dict[Names, LocalSource | Link]
    remove: list[Names]
    may_be_absent: bool = False  # the removed paths

    @property
    def paths(self) -> list[Names]:
        return outermost([*self.put, *self.remove])


class RefusedError(Exception):
    """These changes cannot be made. The other ones of the same version may."""

    def __init__(self, changes: Changes, error: DDSError) -> None:
        self.changes, self.error = changes, error


@dataclass(frozen=True, slots=True)
class Tree:
    root: Built
    pieces: list[Piece]
    size: Size  # its `blocks` mean nothing
    base: Origin | None


def path_text(path: Names) -> str:
    return printable(name_text(b"/".join(path)))


def parse_path(text: str) -> Names:
    """Raises InputError, LimitError."""
    try:
        path = tuple(split_path(text))
        for name in path or (b"",):
            check_name(name)
    except (FormatError, UnicodeError) as error:
        raise InputError(f"invalid path {text[:80]!r}: {error}", hint='use a path in the tree, such as "posts/a.md"') from None
    if len(path) > DEPTH_MAX:
        raise LimitError(f"an edit takes paths of up to {DEPTH_MAX} names")
    return path


def outermost(paths: Iterable[Names]) -> list[Names]:
    given = set(paths)
    return [path for path in sorted(given) if not any(path[:depth] in given for depth in range(len(path)))]


def overlap(paths: Iterable[Names]) -> Names | None:
    """A path that is given twice, or that another one lies below."""
    return next((one for one, two in pairwise(sorted(paths)) if two[: len(one)] == one), None)


async def read_changes(client: ClientSession, edit: Edit, options: PutOptions) -> Changes:
    """Raises InputError, and as a put does for its source."""
    if not (edit.put or edit.remove):
        raise InputError("the edit changes nothing", hint="name paths to put or to remove")
    sources = [(parse_path(text), source) for text, source in edit.put.items()]
    for text, (path, source) in zip(edit.put, sources, strict=True):
        if max(map(len, path)) > NAME_BYTES_MAX:  # no file system could take the tree
            raise InputError(f"a name in {path_text(path)[:80]}... is longer than {NAME_BYTES_MAX} bytes")
        if text.endswith("/") and (isinstance(source, bytes) or (isinstance(source, Path) and os.path.isfile(source))):
            raise InputError(f"{printable(text)} names a folder, but its source is a file", hint="add the file's name to it")
    if twice := overlap(path for path, _ in sources):
        raise InputError(f"{path_text(twice)} collides with another path of this edit")
    if edit.unpublishable and not options.is_private:
        message = f"the source of {printable(min(edit.unpublishable))} is private, and anyone could read it here"
        raise PrivateError(message, hint="to publish it, pass --public (in Python: use Linked with its link)")
    removed = outermost(map(parse_path, edit.remove))
    return Changes({path: await _read(client, path, source, options) for path, source in sources}, removed)


async def _read(client: ClientSession, path: Names, source: bytes | Path | Link, options: PutOptions) -> LocalSource | Link:
    if isinstance(source, Link):
        return source
    if isinstance(source, bytes):
        if not options.is_private:
            check_bytes(os.fsdecode(path[-1]), source, client.network.key)
        build = BytesSource(source).replay
        return LocalSource(build) if len(source) <= TINY_BYTES_MAX else await in_stoppable_thread(LocalSource, build)
    if source.is_relative_to(client.home.spool_dir):  # the copy of a stream or a dict, whose name and mode say nothing
        await checked_stream(client.catalog, client.network.key, source, options)
        how = SourceOptions(hidden=True, is_private=options.is_private)
        return await in_stoppable_thread(LocalSource, partial(build_dag, source, how))
    options = replace(options, hidden=options.is_private, keeps_access=options.is_private)
    await check_exclusions(source, options)
    await in_stoppable_thread(check_readers, client.catalog, source, options)
    if options.private is None and await asyncio.to_thread(client.catalog.care.is_guarded, source.name):
        hint = "to publish it, pass --public (in Python: private=False)"
        raise InputError(f"{printable(source.name)} was private when this home last put it", hint=hint)
    with readable(source) as opened:
        if not isinstance(opened, Path):
            raise InputError(f"{source} is a pipe, and cannot be read twice", hint="write it to a file first")
    return await in_stoppable_thread(LocalSource, partial(build_dag, opened, SourceOptions.of(options)))


async def change_tree(origins: Origins, base: Origin | None, size: Size | None, batch: Sequence[Changes]) -> Tree:
    """Apply changes of which no two overlap. `size`: of `base`, if it is known.

    Raises:
        RefusedError. InputError: `base` is no folder. As a read.
    """
    root = Folder() if base is None else await Folder.of(Subtree(base, base.root))
    if root is None:
        raise InputError("its newest version is one file, and has no paths", hint="put or publish the new file instead")
    size = await measure(root) if size is None else size
    for changes in batch:
        try:
            size = size.plus(await _apply(origins, root, changes))
        except DDSError as error:
            raise RefusedError(changes, error) from None
    return Tree(*await root.build(), size, base)


async def _apply(origins: Origins, root: Folder, changes: Changes) -> Size:
    added = Size()
    for path in changes.remove:
        if (spelled := await root.spelling(path)) and (old := await root.find(spelled)) is not None:
            added = added.plus(await measure(old), -1)
            await root.remove(spelled)
        elif not changes.may_be_absent:
            raise NoEntryError(f"there is no {path_text(path)}, so nothing was changed")
    for path, source in changes.put.items():
        if isinstance(source, LocalSource):
            new = Subtree(source, source.root)
        else:
            origin = await origins.open(source.cid, source.key)
            new = Subtree(origin, await find_path(origin.root, split_path(source.path), origin.fetch))
            require_sized(new.ref)
        added = added.plus(await measure(new))
        if (old := await root.find(path)) is not None:
            if await Folder.of(old) is not None and await Folder.of(new) is None:
                raise InputError(f"{path_text(path)} is a folder", hint="to replace it by a file, also remove it")
            added = added.plus(await measure(old), -1)
        await root.put(path, new)
    return added


async def measure(entry: Subtree | Folder) -> Size:
    """Of stored content it reads only the directories, and the root nodes of large files."""
    if isinstance(entry, Folder):
        size = Size()
        for each in (*entry.entries.values(), *entry.shards.values()):
            size = size.plus(await measure(each))
        return size
    return entry.source.size if isinstance(entry.source, LocalSource) else await measure_stored(entry.source, [entry.ref])


async def measure_stored(source: Source, refs: Sequence[Ref], known: dict[CID, Size] | None = None, depth: int = 0) -> Size:
    """Raises InputError for what is no tree of files, and as a read."""
    known = {} if known is None else known  # a few blocks can describe a tree of any size
    if depth > 2 * DEPTH_MAX:
        raise LimitError(f"an edit links and removes trees of up to {DEPTH_MAX} levels")
    for ref in refs:
        require_sized(ref)
    nodes = {ref.cid: ref for ref in refs if codec_of(ref.cid) != RAW and ref.cid not in known}
    for some in batched(nodes.values(), NODES_AT_ONCE, strict=False):
        for ref, block in zip(some, await source.fetch(some), strict=True):
            node, size = parse_node(ref.cid, block), Size(blocks=1)
            if isinstance(node, OtherNode):
                raise InputError(f"this cannot be part of a folder: it is {node.what}")
            if isinstance(node, FileNode):
                size = Size(1, node.filesize, 1 + len(node.links) + node.filesize // CHUNK_BYTES_MIN)
            elif isinstance(node, DirectoryNode | ShardNode):
                size = size.plus(await measure_stored(source, [*child_refs(ref.start, node.links)], known, depth + 1))
            known[ref.cid] = size
    sizes = [known.get(ref.cid) or Size(1, ref.tsize or 0, 1) for ref in refs]
    return Size(*map(sum, zip(*sizes, strict=True)))
