"""Finds the history that a put of a path continues, and refuses an empty source. All of it blocks.

Retention treats each source apart, so the choice of a history removes nothing. But a history shares its key and its options, so
a new source joins one only on request, or if it has much of its data. Source: docs/spec/histories.md, "Finding the history".
"""

from __future__ import annotations

import dataclasses
import os
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from dds import platforms
from dds.client.results import PutOptions
from dds.client.write.preserving import warn_of_dropped
from dds.client.write.put_source import listed_name
from dds.primitives.cid import CID
from dds.primitives.errors import InputError
from dds.primitives.text import printable, valid_name
from dds.protocol.histories import History, Machine, source_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sources import called_name, source_of
from dds.storage.trees.emptiness import has_data
from dds.storage.trees.sampling import SampledSource, is_elsewhere
from dds.storage.trees.source_types import SourceOptions
from dds.wire.histories import Source

NAME_BYTES_MAX: Final = 255
NAMESAKES_COMPARED_MAX: Final = 16  # the latest; each may cost a walk of the folder where it was
CHOICES_SHOWN_MAX: Final = 5


@dataclass(slots=True)
class Continuing:
    """What a put is about to do to a history."""

    name: str
    path: str  # as `source_of` spells it
    machine: Machine
    source: Source
    files: SampledSource
    history: History | None = None  # may consist of removed versions; None: it starts one
    namesakes: Sequence[History] = ()
    adopted: list[ContentNote] = field(default_factory=list)  # objects without a history that become its earlier versions
    joined: list[History] = field(default_factory=list)  # histories without samples that become part of it
    notes: list[str] = field(default_factory=list)
    listed: set[CID] = field(default_factory=set)  # the objects that had the name before the put
    by_hand: set[CID] = field(default_factory=set)  # those of them that no version accounts for

    @property
    def own(self) -> History | None:
        """The versions whose options it repeats: those of its source, or for a new source all."""
        return self.history and (self.history.of_source(self.source) or self.history)


def find_history(catalog: Catalog, path: Path, name: str = "", *, is_backup: bool = False) -> Continuing:
    """`name`: the history that the user has named, or its label.

    Raises:
        InputError: `name` is invalid, or does not select one history.
    """
    if name:
        check_name(name)
    histories, called = catalog.histories, called_name(path)
    found = Continuing(name or called, source_of(path), histories.machine(), histories.source_at(path), SampledSource(path))
    found.namesakes = histories.named(found.name)
    here = [each for each in histories.from_path(found.path, found.name) if _was_last_here(found, each, called, name)]
    here.sort(key=lambda each: each.name != found.name)  # --name may have given this source a second history
    if here or (name and len(found.namesakes) == 1):
        found.history = (here or found.namesakes)[0]
    else:
        found.history = next((each for each in found.namesakes[:NAMESAKES_COMPARED_MAX] if _has_moved(found, each)), None)
    if found.history is None and name and found.namesakes:
        raise InputError(
            f"several histories are called {printable(name)}, so nothing was stored",
            hint=f"to continue one, pass {_choices(found.namesakes)}; to start another, pass --name with a new name",
        )
    if found.history is not None:
        found.name = found.history.name
        if (is_backup or found.history.last_backup) and histories.fork_if_overtaken(found.history, found.source):
            found.machine, found.source = histories.machine(), histories.source_at(path)
    is_known = is_backup or bool(here or found.namesakes) or os.path.isdir(path)  # the first put of a post stays cheap
    named = catalog.called(found.name) if is_known else []
    notes = catalog.histories.notes(each.cid for each in named)
    found.listed = {each.cid for each in named}
    found.by_hand = {each.cid for each in named if all(note.name != found.name for note in notes[each.cid])}
    return found


def check_name(name: str) -> None:
    is_plain = name == valid_name(name) == printable(name) and not {"/", os.sep} & set(name) and name not in ("-", ".", "..")
    if not is_plain or len(name.encode()) > NAME_BYTES_MAX:
        raise InputError(
            f"{printable(name[:80])} cannot be the name of a history",
            hint=f"choose one that a file could have: no slash, and at most {NAME_BYTES_MAX} bytes",
        )


def _was_last_here(found: Continuing, history: History, called: str, name: str) -> bool:
    """Whether this machine, or this home on any machine, has last continued the history from this path."""
    if name and name not in (history.name, history.full_label):
        return False
    last = next((each for each in history.by_source if found.machine.has(each)), None)
    if last is not None and last.id in (found.source.id, found.source.former):
        return True
    place = history.place_of(found.machine.home)
    return place is not None and place.path == os.fsencode(found.path) and bool(name or called in (history.name, place.called))


def _has_moved(found: Continuing, history: History) -> bool:
    """Whether this may be one of the history's sources, perhaps at a new path or on another machine, and not a copy of one."""
    if history.newest.note.is_folder != os.path.isdir(found.path):
        return False
    alike = [own for own in history.by_source.values() if found.files.matches(own.newest.note.sample)]
    return history.of_source(found.source) in alike or (bool(alike) and not any(is_still_there(found, own) for own in alike))


def is_still_there(found: Continuing, history: History) -> bool:
    """Whether this machine still has the source of the newest version, at a path that is not this one."""
    note = history.newest.note
    source = history.source_of(note)
    return found.machine.has(source) and is_elsewhere(note.sample, os.fsdecode(source.path), found.path)


def _choices(histories: Sequence[History]) -> str:
    return " or ".join(
        f"--name {printable(shlex.quote(each.full_label))} (from {source_text(each.source_of(each.newest.note))})"
        for each in histories[:CHOICES_SHOWN_MAX]
    )


def begin_version(catalog: Catalog, found: Continuing, path: Path, options: PutOptions) -> PutOptions:
    """Check the source, and return the options for its put.

    Raises:
        InputError: the source is empty, and would follow a version with data.
    """
    if found.own is not None:
        found.files.recall(found.own.newest.note.sample, found.own.newest.note.stamps)
    if not options.allow_empty and _follows_data(catalog, found) and _is_empty(found, path, options):
        raise InputError(
            f"there is no data in {printable(valid_name(str(path)))}, so {printable(found.name)} stays as it is",
            hint="check that its disk is mounted, and your exclusions; to store it empty, pass --allow-empty "
            "(in Python: allow_empty=True)",
        )
    found.notes += _new_source_notes(found, is_backup=options.retention is not None)
    warn_of_dropped(catalog, path, options, None if found.own is None else found.own.newest.note.settings)
    follows = next((each for each in _earlier(found, found.own) if each in found.listed), None)
    keeps_access = options.is_private and options.retention is None and not platforms.IS_WINDOWS  # its modes are made up
    options = dataclasses.replace(options, name="", follows=follows, keeps_access=keeps_access)
    if options.log is None and found.history is not None and found.history.last_backup:
        options = dataclasses.replace(options, log=False)  # the log carries no note, so no other home would see a version
    if found.name == listed_name(path):
        return options
    return dataclasses.replace(options, name=found.name, ack="all", log=False)  # the daemon and the log take the file's name


def _is_empty(found: Continuing, path: Path, options: PutOptions) -> bool:
    if options.retention is None and not options.exclude and found.files.has_plain_data():  # the sample spares a walk
        return False
    return not has_data(path, SourceOptions.of(options))


def _new_source_notes(found: Continuing, *, is_backup: bool) -> list[str]:
    if (history := found.history) is None:
        if found.namesakes and not found.adopted and (is_backup or os.path.isdir(found.path)):
            return [f"started a new history; to continue another of this name instead, pass {_choices(found.namesakes)}"]
    elif history.of_source(found.source) is None and (last := history.source_of(history.newest.note)).path:
        where = source_text(last) + ("" if found.machine.has(last) else " by another home")
        stays = "; the last version from there stays until you remove it" * is_backup
        return [f"continued the history of {printable(found.name)}, last put from {where}{stays}"]
    return []


def _follows_data(catalog: Catalog, found: Continuing) -> bool:
    """An empty folder has no sample to match, so every namesake counts that is not known to be another folder."""
    if found.history is not None:
        last = catalog.histories.get(found.history.id, with_held=True)
        return last is not None and (last.of_source(found.source) or last).newest.note.size_bytes > 0
    is_folder = os.path.isdir(found.path)
    was_here = {each.id for each in catalog.histories.from_path(found.path)}
    namesakes = [each for each in found.namesakes if each.newest.note.is_folder == is_folder and each.newest.note.size_bytes]
    return any(each.id in was_here or not is_still_there(found, each) for each in namesakes[:NAMESAKES_COMPARED_MAX]) or (
        is_folder and any(each.size_bytes for each in without_history(catalog, found.name))
    )


def without_history(catalog: Catalog, name: str) -> list[ContentNote]:
    """The folders of this name that no history has, the newest first."""

    def is_folder(note: ContentNote) -> bool:
        return (catalog.private_of(note.cid) or note).kind == "directory"

    named = catalog.called(name)
    notes = catalog.histories.notes(each.cid for each in named)
    return [each for each in named if all(note.name != name for note in notes[each.cid]) and is_folder(each)]


def _earlier(found: Continuing, history: History | None) -> list[CID]:
    """The objects that are, or will become, its earlier versions; the newest first."""
    histories = [*filter(None, [history]), *found.joined]
    dated = [(note.order_ms, content) for each in histories for content, note in each.versions]
    dated += [(each.put_ms, each.cid) for each in found.adopted]
    return [content for _, content in sorted(dated, reverse=True)]


def kept_key(catalog: Catalog, found: Continuing) -> tuple[bytes, bool]:
    """The salt that the history keeps, or else that of its newest private, unerased version; and whether it is kept."""
    if found.history is not None and found.history.newest.note.kept_salt:
        return found.history.newest.note.kept_salt, True
    for content in _earlier(found, found.history):
        # A stored version whose key was revoked ends the search, or the link of a still older one would open the next.
        is_erased = content not in found.listed and any(each.is_erased for each in catalog.deleted.of(content))
        if not is_erased and (private := catalog.private_of(content)) is not None:
            return private.salt, False
    return b"", False
