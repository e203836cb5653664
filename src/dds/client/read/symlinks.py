"""Follows symbolic links inside one object, as a file system does. A link that is absolute or leaves the object dangles."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds import platforms
from dds.client.read.opened import OpenedContent, ReadableContent, open_content, open_ref
from dds.client.read.paths import find_path, split_path
from dds.content.block import Ref
from dds.primitives.errors import NoEntryError

SYMLINKS_FOLLOWED_MAX: Final = 40  # for one path, as on Linux


async def open_following(held: ReadableContent, path: str) -> OpenedContent:
    """Like `open_content`, through symbolic links; the result's `path` has none. A dangling link is returned as itself.

    Raises:
        NoEntryError: the path does not exist. Otherwise as `open_content`.
    """
    try:
        opened = await open_content(held, path)
    except NoEntryError:
        found = await _resolve(held, split_path(path))
        if found is None:
            raise
        return found
    return opened if opened.kind != "symlink" or not path else await _resolve(held, split_path(path)) or opened


async def _resolve(held: ReadableContent, names: Sequence[bytes]) -> OpenedContent | None:
    """Resolve a path. Returns None if it does not exist, leaves the object, or has a loop."""
    todo, followed = list(reversed(names)), 0
    trail: list[tuple[bytes, Ref]] = [(b"", held.root)]  # from the root down, without links
    while todo:
        name = todo.pop()
        if name == b"..":
            trail.pop()
            if not trail:
                return None
        elif name not in (b"", b"."):
            try:
                ref = await find_path(trail[-1][1], [name], held.fetch)
            except NoEntryError:
                return None
            entry = await open_ref(held, ref, "")
            if entry.kind == "symlink":
                followed += 1
                if followed > SYMLINKS_FOLLOWED_MAX or entry.target[:1] in (b"", b"/"):
                    return None
                todo += reversed(entry.target.split(b"/"))
            elif todo and entry.kind != "directory":
                return None
            else:
                trail.append((name, ref))
    return await open_ref(held, trail[-1][1], platforms.fsdecode(b"/".join(name for name, _ in trail[1:])))
