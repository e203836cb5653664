"""Finds a difference between stored content and its local copy. Dates and modes do not count.

It reads the local files, and of the content its directories and the files whose ContentID leaves a doubt.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Sequence
from contextlib import aclosing, suppress
from pathlib import Path

from dds import platforms
from dds.client.read.dag_host import READ_WINDOW, Fetch, directory_entries, drive
from dds.content.block import Ref
from dds.content.events import Data
from dds.content.nodes import FileNode, SymlinkNode, parse_node
from dds.content.reader import read_file
from dds.primitives.errors import InputError, SourceChangedError
from dds.primitives.text import printable
from dds.storage.trees.part_listing import entries_below
from dds.storage.trees.source import compute_cid
from dds.storage.trees.source_types import SourceOptions


async def first_difference(stored: Ref, fetch: Fetch, root: Path, inner: Sequence[str], options: SourceOptions) -> str:
    """Compare with the path `inner` of the folder `root`, which a put would read with `options`.

    Returns:
        The difference in words, such as "a.jpg has changed"; empty if there is none.
    """
    top = root.joinpath(*inner)
    waiting: list[tuple[Ref, Path]] = [(stored, top)]
    directories: list[tuple[Path, set[bytes]]] = []
    while waiting:
        ref, path = waiting.pop()
        try:
            mode = os.stat(path, follow_symlinks=path == root or options.follow_symlinks).st_mode
            if stat.S_ISDIR(mode) and (entries := await directory_entries(ref, fetch)) is not None:
                directories.append((path, {each.name for each in entries}))
                waiting += [(each.ref, path / platforms.fsdecode(each.name)) for each in entries]
            elif not await _is_same(ref, fetch, path, mode, options):
                return _text(path, top, "has changed")
        except FileNotFoundError:
            return _text(path, top, "was deleted")
        except OSError:
            return _text(path, top, "cannot be read")
    try:
        local = await asyncio.to_thread(entries_below, root, inner, options) if directories else {}
    except InputError:
        return _text(top, top, "cannot be read as a whole")
    for path, names in directories:
        if added := local.get(path, set()) - names:
            return _text(path / platforms.fsdecode(min(added)), top, "is new")
    return ""


def _text(path: Path, top: Path, what: str) -> str:
    return f"{'it' if path == top else printable(path.relative_to(top).as_posix())} {what}"


async def _is_same(ref: Ref, fetch: Fetch, path: Path, mode: int, options: SourceOptions) -> bool:
    with suppress(InputError, SourceChangedError):
        if stat.S_ISREG(mode) and await asyncio.to_thread(compute_cid, path, options) == ref.cid:
            return True
    node = parse_node(ref.cid, (await fetch([ref]))[0])
    if isinstance(node, SymlinkNode):
        return stat.S_ISLNK(mode) and platforms.readlink(os.fsencode(path)) == node.target
    if not (isinstance(node, FileNode) and stat.S_ISREG(mode) and node.filesize == path.stat().st_size):
        return False
    with path.open("rb") as file:
        async with aclosing(drive(read_file(ref, 0, None, READ_WINDOW), fetch)) as events:
            async for event in events:
                if isinstance(event, Data) and await asyncio.to_thread(file.read, len(event.data)) != event.data:
                    return False
    return True
