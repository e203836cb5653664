"""Finds the history that a put of a path continues, refuses an empty source, and records the version. All of it blocks.

Joining a wrong history would share its key and expose its versions to another folder's retention. So in doubt a put starts a
new one, and a backup asks. Source: docs/spec/histories.md, "Finding the history".
"""

from __future__ import annotations

import dataclasses
import os
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dds.client.results import PutOptions, PutResult
from dds.client.write.preserving import warn_of_dropped
from dds.client.write.put_source import listed_name
from dds.primitives.cid import CID
from dds.primitives.errors import InputError
from dds.primitives.text import counted, printable, valid_name
from dds.protocol.histories import History, next_note
from dds.protocol.references import Reference, puts
from dds.protocol.samples import Likeness
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.migration import adopted_note
from dds.storage.client_state.sources import source_of
from dds.storage.trees.emptiness import has_data
from dds.storage.trees.sampling import SampledSource, is_elsewhere
from dds.storage.trees.source_types import SourceOptions
from dds.wire.histories import HISTORY_ID_BYTES, Place, Run, Settings, VersionNote

NAME_BYTES_MAX: Final = 255
NAMESAKES_COMPARED_MAX: Final = 16  # the latest; each may cost a walk of the folder where it was
CHOICES_SHOWN_MAX: Final = 5
ROOT_NAME: Final = "root"  # for the top of a file system or drive, which has no name


@dataclass(slots=True)
class Continuing:
    """What a put is about to do to a history."""

    name: str
    path: str  # as `source_of` spells it
    source: SampledSource
    history: History | None = None  # may consist of removed versions; None: it starts one
    doubted: Sequence[History] = ()  # without `history`: those that it might be
    adopted: list[ContentNote] = field(default_factory=list)  # objects without a history that become its earlier versions
    joined: list[History] = field(default_factory=list)  # histories without samples that become part of it
    notes: list[str] = field(default_factory=list)
    listed: set[CID] = field(default_factory=set)  # the objects that had the name before the put
    by_hand: set[CID] = field(default_factory=set)  # those of them that no version accounts for


def settings_of(options: PutOptions) -> Settings:
    chosen = Settings(**{name: getattr(options, name) for name in Settings.__struct_fields__})
    return replace(chosen, exclude=tuple(map(valid_name, options.exclude)))


def find_history(catalog: Catalog, path: Path, name: str = "", *, is_backup: bool = False) -> Continuing:
    """`name`: the history that the user has named, or its label.

    Raises:
        InputError: `name` is invalid, or does not select one history.
    """
    called = listed_name(path) or ROOT_NAME
    found = Continuing(name or called, source_of(path), SampledSource(path))
    home = catalog.histories.home_id()
    here = [each for each in catalog.histories.from_path(found.path) if _path_in(each, home) == found.path]
    namesakes = catalog.histories.named(found.name)
    if name:
        _check_name(name)
        here = [each for each in here if name in (each.name, each.full_label)]
    else:
        here = [each for each in here if called in (each.name, _called_in(each, home))]
    if len(here) == 1 and (name or len(namesakes) < 2 or _likeness(found, here[0]) == Likeness.SAME):
        found.history = here[0]
    elif name and len(namesakes) == 1:
        found.history = namesakes[0]
    else:
        _compare(found, home, here, namesakes)
    if found.history is None and name and len(namesakes) > 1:
        raise _doubt(found, path, namesakes)
    if found.history is None and is_backup and not (name or namesakes or here):
        _compare(found, home, [], catalog.histories.backups(), is_renamed=True)
    if found.history is not None:
        found.name = found.history.name
        found.source.recall(found.history.newest.note.sample, found.history.newest.note.stamps)
        if _path_in(found.history, home) != found.path and found.history.path:
            where = _place_text(found.history, home)
            found.notes.append(f"continued the history of {printable(found.name)}, last put from {where}")
    is_known = is_backup or bool(here or namesakes) or os.path.isdir(path)  # the first put of a post stays cheap
    named = catalog.called(found.name) if is_known else []
    notes = catalog.histories.notes(each.cid for each in named)
    found.listed = {each.cid for each in named}
    found.by_hand = {each.cid for each in named if all(note.name != found.name for note in notes[each.cid])}
    return found


def _check_name(name: str) -> None:
    is_plain = name == valid_name(name) == printable(name) and not {"/", os.sep} & set(name) and name not in ("-", ".", "..")
    if not is_plain or len(name.encode()) > NAME_BYTES_MAX:
        raise InputError(
            f"{printable(name[:80])} cannot be the name of a history",
            hint=f"choose one that a file could have: no slash, and at most {NAME_BYTES_MAX} bytes",
        )


def _path_in(history: History, home: bytes) -> str:
    place = history.place_of(home)
    return "" if place is None else os.fsdecode(place.path)


def _called_in(history: History, home: bytes) -> str:
    place = history.place_of(home)
    return "" if place is None else place.called


def _place_text(history: History, home: bytes) -> str:
    is_here = not history.places or history.places[0].home == home
    return printable(valid_name(history.path)) + ("" if is_here else " by another home")


def _likeness(found: Continuing, history: History) -> Likeness:
    return found.source.likeness(history.newest.note.sample)


def _is_still_there(history: History, home: bytes, path: str) -> bool:
    """Whether this machine still has the history's source, at a path that is not this one."""
    return is_elsewhere(history.newest.note.sample, _path_in(history, home), path)


def _compare(
    found: Continuing, home: bytes, here: Sequence[History], others: Sequence[History], *, is_renamed: bool = False
) -> None:
    """Set `history` or `doubted`. `here`: the histories that this home last continued from this very path."""
    is_folder = os.path.isdir(found.path)
    own = {each.id for each in here}
    rivals = [each for each in others if each.id not in own and each.newest.note.is_folder == is_folder]
    same = [each for each in here if _likeness(found, each) == Likeness.SAME]
    same = [each for each in same if each.name == found.name][:1] or same  # --name has given this folder a second history
    doubted = list(here)
    for each in [] if same else rivals[:NAMESAKES_COMPARED_MAX]:
        likeness = _likeness(found, each)
        is_same_path = any(place.path == os.fsencode(found.path) for place in each.places)
        if likeness == Likeness.NONE and not is_same_path:
            continue
        is_still_there = _is_still_there(each, home, found.path)
        if likeness == Likeness.SAME and not is_still_there:
            same.append(each)
        elif not is_renamed and (likeness == Likeness.SAME or not is_still_there):
            doubted.append(each)
    if len(same) == 1 or (len(here) == 1 and not same):
        found.history = (same or here)[0]
    else:
        found.doubted = same or doubted


def _doubt(found: Continuing, path: Path, histories: Sequence[History]) -> InputError:
    choices = [
        f"--name {printable(shlex.quote(each.label))} ({counted(len(each.versions), 'version')}, from "
        f"{printable(valid_name(each.path)) or 'an unknown path'})"
        for each in histories[:CHOICES_SHOWN_MAX]
    ]
    return InputError(
        f"it is unclear which history {printable(valid_name(str(path)))} belongs to, so nothing was stored",
        hint=f"to continue one, pass {' or '.join(choices)}; to start another, pass --name with a new name",
    )


def begin_version(catalog: Catalog, found: Continuing, path: Path, options: PutOptions) -> PutOptions:
    """Check the source, and return the options for its put.

    Raises:
        InputError: the source is empty, and would follow a version with data; or it is a backup, and its history is in doubt.
    """
    if not options.allow_empty and _follows_data(catalog, found) and _is_empty(found, path, options):
        raise InputError(
            f"there is no data in {printable(valid_name(str(path)))}, so {printable(found.name)} stays as it is",
            hint="check that its disk is mounted, and your exclusions; to store it empty, pass --allow-empty "
            "(in Python: allow_empty=True)",
        )
    if found.doubted and options.retention is not None:
        raise _doubt(found, path, found.doubted)
    if found.doubted:
        other = found.doubted[0]
        found.notes.append(
            f"started a new history; to continue the one from {printable(valid_name(other.path))} instead, "
            f"pass --name {printable(shlex.quote(other.full_label))}"
        )
    last = None if found.history is None else found.history.newest
    warn_of_dropped(catalog, path, options, None if last is None else last.note.settings)
    follows = next((each for each in _earlier(found) if each in found.listed), None)
    options = dataclasses.replace(options, name="", follows=follows)
    if found.name == listed_name(path):
        return options
    return dataclasses.replace(options, name=found.name, ack="all", log=False)  # the daemon and the log take the file's name


def _is_empty(found: Continuing, path: Path, options: PutOptions) -> bool:
    if not options.exclude and found.source.has_plain_data():  # the sample spares a walk
        return False
    return not has_data(path, SourceOptions.of(options))


def _follows_data(catalog: Catalog, found: Continuing) -> bool:
    """An empty folder has no sample to match, so every namesake counts that is not known to be another folder."""
    if found.history is not None:
        last = catalog.histories.get(found.history.id, with_held=True)
        return last is not None and last.newest.note.size_bytes > 0
    home = catalog.histories.home_id()
    was_here = {each.id for each in catalog.histories.from_path(found.path)}
    is_folder = os.path.isdir(found.path)
    namesakes = [each for each in catalog.histories.named(found.name) if each.newest.note.is_folder == is_folder]
    return any(
        each.newest.note.size_bytes and (each.id in was_here or not _is_still_there(each, home, found.path))
        for each in namesakes[:NAMESAKES_COMPARED_MAX]
    ) or (is_folder and any(each.size_bytes for each in without_history(catalog, found.name)))


def without_history(catalog: Catalog, name: str) -> list[ContentNote]:
    """The folders of this name that no history has, the newest first."""

    def is_folder(note: ContentNote) -> bool:
        return (catalog.private_of(note.cid) or note).kind == "directory"

    named = catalog.called(name)
    notes = catalog.histories.notes(each.cid for each in named)
    return [each for each in named if all(note.name != name for note in notes[each.cid]) and is_folder(each)]


def unsampled(catalog: Catalog, found: Continuing) -> list[History | ContentNote]:
    """The namesakes that may be earlier versions of this folder, but have no sample to say so; the newest first.

    After a history's first put, only those count that have its key or are new, so that unrelated ones are not read every night.
    """
    if not os.path.isdir(found.path):
        return []
    if found.history is not None and (last := found.history.newest.note).sample:
        return [
            each
            for each in without_history(catalog, found.name)
            if each.put_ms > last.last_run_ms or ((key := catalog.private_of(each.cid)) and key.salt == last.kept_salt)
        ]
    home = catalog.histories.home_id()
    histories = [
        each
        for each in catalog.histories.named(found.name)
        if each.newest.note.is_folder and not each.newest.note.sample and not _is_still_there(each, home, found.path)
        if found.history is None or each.id != found.history.id
    ]
    return sorted(
        [*histories, *without_history(catalog, found.name)],
        key=lambda each: -(each.newest.note if isinstance(each, History) else each).put_ms,
    )


def _earlier(found: Continuing) -> list[CID]:
    """The objects that are, or will become, its earlier versions; the newest first."""
    histories = [*filter(None, [found.history]), *found.joined]
    dated = [(note.order_ms, content) for each in histories for content, note in each.versions]
    dated += [(each.put_ms, each.cid) for each in found.adopted]
    return [content for _, content in sorted(dated, reverse=True)]


def kept_key(catalog: Catalog, found: Continuing) -> tuple[bytes, bool]:
    """The salt that the history keeps, or else that of its newest private, unerased version; and whether it is kept."""
    if found.history is not None and found.history.newest.note.kept_salt:
        return found.history.newest.note.kept_salt, True
    for content in _earlier(found):
        # A stored version whose key was revoked ends the search, or the link of a still older one would open the next.
        is_erased = content not in found.listed and any(each.is_erased for each in catalog.deleted.of(content))
        if not is_erased and (private := catalog.private_of(content)) is not None:
            return private.salt, False
    return b"", False


def record_version(
    catalog: Catalog, found: Continuing, path: Path, options: PutOptions, result: PutResult, *, kept_salt: bytes, now_ms: int
) -> bytes:
    """Note a finished put in its history, and return the history's id."""
    home = catalog.histories.home_id()
    history = os.urandom(HISTORY_ID_BYTES) if found.history is None else found.history.id
    called = listed_name(path) or ROOT_NAME
    sample = found.source.sample

    def record() -> None:
        _forget_removed(catalog, found, result.content)
        for each in found.adopted:
            if (reference := _reference(catalog, each.cid, found.name)) is not None:
                catalog.histories.write(
                    each.cid, adopted_note(catalog, each.cid, reference._replace(put_ms=each.put_ms), history)
                )
        for content, note in (version for each in found.joined for version in each.versions):
            catalog.histories.drop(content, note)
            catalog.histories.write(content, replace(note, history=history))
        before = catalog.histories.get(history, with_held=True)
        for content, note in () if before is None else before.versions:
            if note.kept_salt not in (b"", kept_salt):  # or removing this version would bring the former key back
                catalog.histories.write(content, replace(note, kept_salt=b""))
        reference = _reference(catalog, result.content, found.name)
        # A listing shows the reference's time, which must select this version. Not every repeated put renews it.
        last_ms = 0 if before is None else before.newest.note.last_run_ms
        put_ms = reference.put_ms if reference is not None and reference.put_ms > last_ms else now_ms
        note = VersionNote(
            history,
            found.name,
            put_ms,
            runs=(Run(put_ms, _utc_offset_s(put_ms), home),),
            places=(Place(home, os.fsencode(found.path), "" if called == found.name else called),),
            files=result.files,
            size_bytes=result.content_bytes,
            is_folder=result.kind == "directory",
            sample=sample or (b"" if before is None else before.newest.note.sample),  # an empty version identifies nothing
            stamps=found.source.stamps,
            settings=settings_of(options),
            kept_salt=kept_salt,
            retention=options.retention,
            is_retained=options.retention is not None and result.content not in found.by_hand,
        )
        catalog.histories.write(result.content, next_note(before, result.content, note))
        for setting in catalog.care.kept([before.newest.content] if before else []).values():  # `dds renew --keep`
            catalog.care.keep([result.content], setting.term)
        catalog.jobs.forget_choices(found.path)

    catalog.database.batch("recording a version", record)
    return history


def _reference(catalog: Catalog, content: CID, name: str) -> Reference | None:
    return next((each for each in puts(catalog.references(content)) if each.name == name), None)


def _forget_removed(catalog: Catalog, found: Continuing, content: CID) -> None:
    """The put has given a removed object its name again. That must not bring back the versions that it once was."""
    removals = [each.removed_ms for each in catalog.deleted.of(content) if each.entry.name == found.name]
    if removals and content not in found.listed:
        for note in catalog.histories.notes([content])[content]:
            if note.name == found.name and note.last_run_ms <= max(removals):
                catalog.histories.drop(content, note)


def _utc_offset_s(time_ms: int) -> int:
    offset = datetime.fromtimestamp(time_ms // 1000).astimezone().utcoffset()
    return 0 if offset is None else int(offset.total_seconds())
