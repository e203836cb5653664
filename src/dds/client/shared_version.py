"""Says which version of a name a share opens, and stops it if that is not what the user sees on the disk.

A link cannot be taken back from those who have used it, so accepting a price never accepts other content.
Source: docs/manual/private.md, "Sharing one file or folder".
"""

from __future__ import annotations

import asyncio
import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import Final

from dds.client.own_names import Named, NamedVersion, look_up_path, shown, split_name
from dds.client.read.dag_host import Fetch
from dds.client.read.local_difference import first_difference
from dds.client.typed_names import is_word, two_meanings
from dds.content.block import Ref
from dds.primitives.cid import CID
from dds.primitives.errors import InputError
from dds.primitives.text import printable
from dds.primitives.time_span import Span
from dds.protocol.histories import source_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees.source_types import SourceOptions


@dataclass(frozen=True, slots=True)
class Asked:
    """How the user has named what to share."""

    typed: str = ""
    name: str = ""  # what `stored_name` has made of that
    at: Span | None = None
    confirm: Callable[[str], bool] = lambda difference: False  # to share a version that differs from its local copy


UNNAMED: Final = Asked()


@dataclass(frozen=True, slots=True)
class SharedVersion:
    put_ms: int
    time: str  # selects it with --at
    source: str  # the machine and path that it was stored from; empty if that is unknown

    @property
    def text(self) -> str:
        return f"the version of {self.time}" + (f" from {self.source}" if self.source else "")


async def checked_version(catalog: Catalog, asked: Asked, content: CID, part: Ref, fetch: Fetch) -> SharedVersion | None:
    """`part`: what is to be shared of `content`. None for a link or a site.

    Raises:
        InputError: the local copy differs and that is not confirmed, or the name is also that of another local folder.
    """
    if not is_word(asked.name) or not (found := await asyncio.to_thread(look_up_path, catalog, asked.name)):
        return None
    named, inner = found[0], PurePosixPath(found[1].strip("/")).parts
    version = next((each for each in (named.at(asked.at), *named.versions) if each.content == content), None)
    if version is None:
        raise InputError(f"{shown(named.label)} has just changed", hint="try again")
    source = named.source_of(version)
    shared = SharedVersion(version.put_ms, named.time_text(version), "" if source is None else source_text(source))
    root, options = await asyncio.to_thread(_local_root, catalog, named, version), _options(named, version)

    namesake = Path(split_name(asked.typed)[0])
    is_namesake = asked.typed == asked.name and version == named.versions[0] and os.path.exists(namesake.joinpath(*inner))
    if is_namesake and not (root and os.path.samefile(root, namesake)):
        if difference := await first_difference(part, fetch, namesake, inner, options):
            raise two_meanings(catalog, asked.typed, f"which is not stored, and differs from {shared.text}: {difference}")
    elif asked.at is None and root and os.path.lexists(local := root.joinpath(*inner)):
        difference = await first_difference(part, fetch, root, inner, options)
        text = f"{printable(str(local))} differs from {shared.text}: {difference}"
        if difference and not asked.confirm(text):
            raise InputError(
                f"nothing was shared, because {text}",
                hint=f"store it again first; or, to share that version, pass --at {shlex.quote(shared.time)} (in Python: at=)",
            )
    return shared


def _local_root(catalog: Catalog, named: Named, version: NamedVersion) -> Path | None:
    """Where this machine has the version's source, or else another of its history."""
    machine = catalog.histories.machine()
    sources = [named.source_of(version), *(named.history.by_source if named.history and not named.history.source else ())]
    return next(
        (Path(os.fsdecode(each.path)) for each in sources if each and machine.has(each) and os.path.exists(each.path)), None
    )


def _options(named: Named, version: NamedVersion) -> SourceOptions:
    """Those that the version was stored with."""
    if named.history is None:
        return SourceOptions()
    note = named.history.versions[named.versions.index(version)].note
    patterns = tuple(os.fsdecode(each) for file in note.settings.exclude_files for each in file.patterns or ())
    options = replace(SourceOptions.of(note.settings), is_private=True)  # a public version had nothing that this skips
    return replace(options, is_backup=note.retention is not None, file_patterns=patterns)
