"""Finds what this machine has stored from a local path, or from a folder above it. All of it blocks."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from dds.primitives.text import valid_name
from dds.protocol.histories import History
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sources import source_of, typed_path
from dds.wire.histories import Source


class StoredPath(NamedTuple):
    history: History  # with its removed versions
    source: Source
    inner: tuple[str, ...]  # the path below the source
    is_listed: bool  # the source has a version that is not removed


def stored_paths(catalog: Catalog, path: str) -> list[StoredPath]:
    """The nearest source comes first. The path need not exist."""
    machine = catalog.histories.machine()
    found: dict[tuple[bytes, bytes], StoredPath] = {}
    for root, inner in _roots(Path(typed_path(path))):
        # A source may be a link that has had other targets, and only the targets are indexed.
        linked = catalog.histories.from_path(source_of(root)) if os.path.islink(root) else []
        for history in [*catalog.histories.from_path(str(root), valid_name(root.name)), *linked]:
            for source, own in history.by_source.items():
                if machine.has(source) and os.fsencode(root) in (source.path, _sole_target(own)):
                    listed = catalog.histories.get(history.id)
                    is_listed = listed is not None and listed.of_source(source) is not None
                    found.setdefault((history.id, source.id), StoredPath(history, source, inner, is_listed))
    return [*found.values()]


def _sole_target(own: History) -> bytes:
    """The path without symbolic links, if that was the same for all of a source's versions."""
    paths = {note.places[0].path for _, note in own.versions if note.places}
    return paths.pop() if len(paths) == 1 and len(own.by_source) == 1 else b""


def _roots(typed: Path) -> Iterator[tuple[Path, tuple[str, ...]]]:
    """The paths that a source may have been typed as, each with the way from it to `typed`.

    A folder has a symbolic link and not what lies behind it, so the folders above a link come last.
    """
    way = [typed, *typed.parents]
    count = next((at + 1 for at, each in enumerate(way) if at and os.path.islink(each)), len(way))
    yield from ((root, typed.relative_to(root).parts) for root in way[:count])
    resolved = Path(source_of(typed))
    for path in dict.fromkeys([Path(source_of(typed.parent), typed.name), resolved]):
        if path != typed:
            yield from ((root, path.relative_to(root).parts) for root in (path, *path.parents))
    yield from ((root, typed.relative_to(root).parts) for root in way[count:])
